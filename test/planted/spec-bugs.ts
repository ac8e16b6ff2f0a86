/**
 * Bugs where two rules meet, which this code once had. The executable specification must find each
 * one with random sequences, unless they reach it so rarely that it names a test.
 */
import type { Planted } from "./planted.ts";

const bugs: readonly Planted[] = [
  {
    id: "X1",
    what: "a step stays ready while its predecessor is retried",
    file: "src/server/features/workflows/advance.ts",
    find: "      enqueueTasks(state, operations.recall, block, [offset], never);\n",
    put: "      enqueueTasks(state, operations.recall, block, [], never);\n",
  },
  {
    id: "X2",
    what: "retrying a queue revives a canceled workflow",
    file: "src/server/features/workflows/guard.ts",
    find: 'if (flow.state === "canceled" || flow.state === "expired")',
    put: 'if (flow.state === "expired")',
  },
  {
    id: "X5",
    what: "a canceled costly task keeps the limit closed",
    file: "src/server/features/limits/state.ts",
    find: "return block.key === task.blockKey && block.get(col.SEQ, task.offset) !== task.seq;",
    put: "return block.key === task.blockKey && block.get(col.SEQ, task.offset) < 0;",
  },
  {
    id: "X6",
    what: "a changed rate waits out the old period",
    file: "src/server/features/limits/state.ts",
    find: "pool.window.retime(before, pool.rate, timeMs);",
    put: "pool.window.retime(before, before, timeMs);",
  },
  {
    id: "X7",
    what: "with four shards, a queue without workers keeps permits",
    file: "src/server/features/limits/jobs.ts",
    find: "        ...this.deps.demandOf(tenant, queue.name),\n",
    put: "        waiting: queue.ready,\n        idleMs: 0,\n",
    test: "test/unit/engine/queue/limit-allocation.test.ts",
    testName: "a queue without workers keeps no permits",
  },
  {
    id: "X8",
    what: "a queue that shares a limit takes the permits of a higher priority",
    file: "src/server/router/claims/turns.ts",
    find: "if (wanted <= 0 || this.isIgnored(other, nowMs)) return 0;",
    put: "if (wanted <= 0 || !this.isIgnored(other, nowMs)) return 0;",
    test: "test/unit/server/router/turns.test.ts",
  },
  {
    id: "X9",
    what: "a cancel frees the permit while the handler still runs",
    file: "src/engine/queue/transition.ts",
    find: "    state.revoked.revoke(block, offset);\n",
    put: "",
  },
  {
    id: "X10",
    what: "a timed pause ends an operator's lasting pause",
    file: "src/engine/queue/commands/timed-pause.ts",
    find: "return currentMs === 0 ? 0 : Math.max(currentMs, endMs);",
    put: "return Math.max(currentMs, endMs);",
  },
  {
    id: "X11",
    what: "overriding a key's concurrency removes its rate",
    file: "src/server/features/limits/key-override.ts",
    find: "{ ...perKey, ...overriddenFields(override, perKey) }",
    put: "overriddenFields(override, perKey)",
  },
  {
    id: "X12",
    what: "editing a schedule resets its count of runs",
    file: "src/server/features/schedules/edit.ts",
    find: "  const { when, shiftMs, maxRuns } = schedule.definition;\n",
    put: "  const { when, shiftMs, maxRuns } = schedule.definition;\n  if (when !== old.when) schedule.runCount = 0;\n",
  },
  {
    id: "X13",
    what: "run-now and backfill ignore the schedule's overlap",
    file: "src/server/features/schedules/manual-runs.ts",
    find: "const policy = overlap ?? schedule.definition.overlap;\n    const now =",
    put: 'const policy = overlap ?? "allow";\n    const now =',
  },
  {
    id: "X14",
    what: "the retry of a debounced task runs after the newer one",
    file: "src/engine/queue/transition.ts",
    find: "from === leased &&\n      isQueued(to) &&",
    put: "from === delayed &&\n      isQueued(to) &&",
  },
  {
    id: "X15",
    what: "a copy ignores the maxAttempts of its queue",
    file: "src/engine/queue/commands/create.ts",
    find: "isCopy ? inheritsAttempts : 0)",
    put: "isCopy ? inheritsAttempts & 0 : 0)",
  },
  {
    id: "X16",
    what: "a task that may crash its worker is delivered with its neighbors",
    file: "src/engine/queue/state/ready-walker.ts",
    find: "const isApart = runsAlone || plan.hasSuspect;",
    put: "const isApart = runsAlone && plan.hasSuspect;",
  },
];

export const specBugs: readonly Planted[] = bugs.map((bug) => ({ ...bug, world: "spec" }));
