/** The clock of the node that receives a request has no effect on a schedule. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { createClock } from "../../../../../src/common/platform/system.ts";
import { ScheduleService } from "../../../../../src/server/features/schedules/service.ts";
import { ShardClient } from "../../../../../src/server/router/shard-client.ts";
import { recordsOf } from "../../../engine/queue/ops.ts";
import { Shards } from "../../router/shards.ts";
import { calendar } from "./harness.ts";

const yearMs = 366 * 86_400_000;

for (const skewMs of [-10 * yearMs, 10 * yearMs]) {
  test(`a node whose clock is ${skewMs < 0 ? "behind" : "ahead"} uses the leader's`, async (t) => {
    const node = new Shards();
    await node.open(1);
    t.after(() => node.close());
    const clock = { ...createClock(), wallMs: () => Date.now() + skewMs };
    const shards = new ShardClient(node.router);
    const service = new ScheduleService({ shards, calendar, clock });
    const record = recordsOf([{ payload: "p", max: 3, delayMs: 0, runAtMs: 0 }]);
    const policies = { overlap: "allow", missed: "all", missedMs: 0, maxRuns: 0 } as const;
    const schedule = { name: "s", queue: "q", priority: 0, record, spreadMs: 0, ...policies };
    const assertNear = (ms: number) => assert.ok(Math.abs(ms - Date.now()) <= yearMs, `${ms}`);

    for (const cron of ["@yearly", "@monthly"]) {
      await service.set("t", { ...schedule, when: { cron } });
      assertNear((await service.get("t", "s")).nextMs);
    }
    await service.change("t", "s", "pause");
    await service.change("t", "s", "resume");
    assertNear((await service.get("t", "s")).nextMs);
    assertNear((await service.run("t", "s", null)).atMs);

    const backfill = async (times: number[], toMs = Date.now()) =>
      service.backfill(await service.get("t", "s"), times, "allow", toMs);
    const future = { code: "invalid_argument", message: "to: must not be in the future" };
    await assert.rejects(backfill([1000], Date.now() + yearMs), future);
    await assert.rejects(backfill([], Date.now() + yearMs), future);
    assert.deepEqual(await backfill([]), []);

    // A backfill is idempotent only as long as the schedule exists.
    const first = await backfill([1000]);
    assert.deepEqual(await backfill([1000]), first);
    await service.change("t", "s", "delete");
    await service.set("t", { ...schedule, when: { cron: "@monthly" } });
    assert.notEqual((await backfill([1000]))[0]?.taskId, first[0]?.taskId);
  });
}
