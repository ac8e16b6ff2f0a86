import assert from "node:assert/strict";
import { test } from "node:test";
import type { Logger } from "../../../../src/common/base/effects.ts";
import type { SpaceLevel } from "../../../../src/engine/storage/free-space.ts";
import {
  type Eligibility,
  eligibilities,
} from "../../../../src/server/cluster/leader-eligibility.ts";
import { startDiskMonitor } from "../../../../src/server/monitoring/disk-monitor.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";

test("a node with free space again can take over from a full one at once, and is eligible after 10 s", () => {
  const effects = new ManualEffects();
  const seen: Eligibility[] = [];
  let level: SpaceLevel = "no_creates";
  let isImpaired = false;
  startDiskMonitor({
    timers: effects.timers,
    logger: { warn: () => undefined } as unknown as Logger,
    sample: () => ({ level, freeBytes: 0, reserveBytes: 0, totalBytes: 0 }),
    isImpaired: () => isImpaired,
    setEligibility: (condition) => seen.push(condition) > 0,
    setLevel: () => undefined,
  });
  level = "ok";
  for (let i = 0; i < 10; i++) effects.advance(1000);
  isImpaired = true;
  effects.advance(1000);
  const { full, impaired, eligible: fit } = eligibilities;
  assert.deepEqual(seen, [full, ...new Array(9).fill(impaired), fit, impaired]);
});
