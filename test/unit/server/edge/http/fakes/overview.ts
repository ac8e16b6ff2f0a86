/** A fake overview with one failing queue and one worker. */

import type { OverviewReader } from "../../../../../../src/server/router/admin/overview.ts";
import type { LoadHistory } from "../../../../../../src/server/router/admin/samples.ts";

const sinceMs = Date.UTC(2026, 0, 2, 3, 4, 5);

export const fakeHistory: LoadHistory = {
  read: (_tenant, queue) => [{ atMs: 1_000, values: [queue === null ? 2 : 1, 2.3456, 3, 4, 0, 0] }],
};

export const fakeOverview: OverviewReader = {
  overview: (tenant) =>
    Promise.resolve({
      problems: [`all of ${tenant} waits`],
      nodes: [],
      leader: "n1",
      groups: [],
      disks: [{ node: "n1", freeBytes: 10, totalBytes: 20 }],
      totals: {
        queues: 2,
        paused: 1,
        ready: 3,
        delayed: 4,
        waiting: 6,
        leased: 5,
        createdPerSecond: 7.5,
        settledPerSecond: 8,
        completed: 0,
        failed: 0,
        canceled: 0,
        completedPerSecond: 0,
        failedPerSecond: 0,
        mostlyFailing: [],
        oldest: { queue: "mail", ready: 3, ageMs: 9 },
        failing: [{ queue: "mail", failedPerMinute: 1.5 }],
        unserved: [{ queue: "mail", ready: 3, ageMs: 60_000 }],
      },
    }),
  workers: (_tenant, _allowed, limit) => {
    const task = { id: "1", queue: "mail", sinceMs, leaseUntilMs: sinceMs + 1000, attempts: 1 };
    const workers = [{ worker: "w1", tasks: 1, oldest: [task] }].slice(0, limit);
    return Promise.resolve({ workers, isAll: false });
  },
};
