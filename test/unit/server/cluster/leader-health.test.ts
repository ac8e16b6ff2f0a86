import assert from "node:assert/strict";
import { test } from "node:test";
import type {
  HealthWarning,
  HealthWarningKind,
} from "../../../../src/common/base/health-warning.ts";
import { eligibilities, mayTakeOver } from "../../../../src/server/cluster/leader-eligibility.ts";
import { ineligibilityReason } from "../../../../src/server/cluster/leader-health.ts";

const found = (kind: HealthWarningKind, ...nodes: string[]): HealthWarning[] =>
  nodes.map((about) => ({ kind, about, text: "" }));
const reasonFor = (others: HealthWarning[], cpuUsage = 0.1, own: HealthWarning[] = []) =>
  ineligibilityReason("n1", { own, others, cpuUsage: cpuUsage });

test("a clock counts as wrong when two other nodes report it", () => {
  assert.equal(reasonFor(found("wrong_clock", "n1", "n1")), "wrong_clock");
  assert.equal(reasonFor(found("wrong_clock", "n1", "n2"), 0.1, found("wrong_clock", "n1")), null);
});

test("a CPU-starved node gives up leadership, and a merely busy one does not", () => {
  assert.equal(reasonFor(found("slow_node", "n1", "n1"), 0.08), "slow_node");
  assert.equal(reasonFor(found("slow_node", "n1", "n1"), 0.9), null);
  assert.equal(reasonFor([], 0.01), null);
});

test("only the node's own slow disk makes it ineligible", () => {
  assert.equal(reasonFor([], 1, found("slow_disk", "n1")), "slow_disk");
  assert.equal(reasonFor(found("slow_disk", "n2", "n3")), null);
});

test("an impaired node takes over only from a full one", () => {
  const { full, impaired, eligible: fit } = eligibilities;
  const takers = [full, impaired, fit].map((own) =>
    [full, impaired, fit].filter((other) => mayTakeOver(other, own)),
  );
  assert.deepEqual(takers, [[impaired, fit], [fit], [fit]]);
});
