/** The time on which a majority of the voters' wall clocks agrees. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { StoreId } from "../../../../src/common/base/brand.ts";
import { WallClocks } from "../../../../src/engine/shard/wall-clocks.ts";

const [now, hour] = [1_800_000_000_000, 3_600_000];
const voters = [1, 2, 3] as StoreId[];

/** @param errors - by how many hours the clock of each reporting voter is ahead, the local one first */
function observe(...errors: number[]) {
  const time = { monotonicMs: 0 };
  const [own, ...peers] = errors.map((hours, i) => {
    const clock = { monotonicMs: () => time.monotonicMs, wallMs: () => now + hours * hour };
    return new WallClocks(clock, voters[i] as StoreId);
  }) as [WallClocks, ...WallClocks[]];
  for (const [i, peer] of peers.entries()) own.record(voters[i + 1] as StoreId, peer.reading());
  const hours = () => {
    const agreed = own.agreed(voters);
    return agreed && [agreed.earliestMs, agreed.latestMs].map((ms) => (ms - now) / hour);
  };
  return { own, time, hours };
}

test("one wrong clock of three is outvoted, even the leader's own", () => {
  assert.deepEqual(observe(24, 0, 0).hours(), [0, 0]);
  assert.deepEqual(observe(-24, 0, 0).hours(), [0, 0]);
  assert.deepEqual(observe(0, 24, 0).hours(), [0, 0]);
});

test("two clocks of three that differ leave every time between them open", () => {
  assert.deepEqual(observe(24, 0).hours(), [0, 24]);
});

test("a minority, or readings that have aged, decide nothing", () => {
  assert.equal(observe(0).hours(), null);
  const { time, hours } = observe(0, 0, 0);
  time.monotonicMs = 6_000;
  assert.equal(hours(), null);
});
