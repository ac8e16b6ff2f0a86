/**
 * Compares elections with the naive model under random bids, term ends, notifications, time jumps,
 * checkpoints and crashes. After each step the results agree, rows match memory, and no candidate
 * is elected during another one's lease.
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { findElection } from "../../../../src/server/features/elections/state.ts";
import { iterations } from "../../../prerequisites.ts";
import { Engine } from "./engine.ts";
import { ElectionModel } from "./model/election.ts";
import type { ElectionOp } from "./ops.ts";

const small = fc.nat({ max: 99 });
const step = fc.record({
  action: fc.nat({ max: 15 }),
  a: small,
  b: small,
  c: small,
  dt: fc.constantFrom(0, 0, 1, 300, 900, 1_000, 2_500, 40_000),
  event: fc.constantFrom("none", "none", "none", "checkpoint", "begin", "crash", "crashLanded"),
});
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

const tenant = "acme";
const pick = <T>(items: readonly T[], n: number): T => items[n % items.length] as T;
const names = ["jobs", "jobs", "jobs", "mail"];
const candidates = ["ann", "bob", "cäsar"];

function toOp({ action, a, b, c }: Step, model: ElectionModel): ElectionOp {
  const election = pick(names, a);
  const held = model.elections.get(`${tenant} ${election}`);
  if (action < 8) {
    const bids = Array.from({ length: 1 + (c % 3) }, (_, i) => ({
      election: pick(names, a + i),
      candidate: pick(candidates, b + i),
      leaseMs: pick([1_000, 1_000, 3_000], c + i),
      value: pick([null, "", "host:1"], b + c),
    }));
    return { kind: "campaign", tenant, bids };
  }
  if (action < 10) {
    return { kind: "resign", tenant, candidacies: [{ election, candidate: pick(candidates, b) }] };
  }
  if (action < 11) return { kind: "depose", tenant, election };
  if (action < 12) return { kind: "endTerms" };
  if (action < 13) return { kind: "anchorTime", term: a + 1, isBreak: b % 2 === 0 };
  if (action < 14) {
    const id = `n${b % 7}`;
    return {
      kind: "notify",
      tenant,
      election,
      channel: "c",
      id,
      payload: "1",
      isEphemeral: c % 3 === 0,
    };
  }
  if (action < 15) {
    const items = [{ number: 1 + (b % 5), error: pick(["", "no"], c) }];
    const token = (held?.token ?? 0) + (c % 5 === 0 ? 1 : 0);
    return { kind: "settleNotifications", tenant, election, token, items };
  }
  return { kind: "retryNotifications", tenant, election };
}

async function runScenario(steps: readonly Step[]): Promise<void> {
  const engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
  const model = new ElectionModel();
  /** Until when each holder may rely on its lease. */
  const relied = new Map<string, { readonly by: string; readonly untilMs: number }>();
  let now = 1_000_000;
  for (const one of steps) {
    now += one.dt;
    const op = toOp(one, model);
    const stamp = (engine.index + 1) * 4096;
    const [outcome] = await engine.run(now, [op]);
    assert.deepEqual(outcome, model.apply(op, now, stamp));
    if (op.kind === "resign") {
      for (const { election, candidate } of op.candidacies) {
        if (relied.get(election)?.by === candidate) relied.delete(election);
      }
    }
    if (op.kind === "campaign" && outcome?.kind === "campaigned") {
      for (const [i, { election, candidate, leaseMs }] of op.bids.entries()) {
        if (outcome.outcomes[i]?.holder !== candidate || outcome.outcomes[i]?.isDeposed) continue;
        const before = relied.get(election);
        const isFree: boolean = !before || before.by === candidate || before.untilMs <= now;
        assert.ok(isFree, `${candidate} is elected while ${before?.by} holds ${election}`);
        const untilMs = Math.max(now + leaseMs, before?.by === candidate ? before.untilMs : 0);
        relied.set(election, { by: candidate, untilMs });
      }
    }
    engine.check();
    if (one.event === "checkpoint") engine.checkpoint();
    else if (one.event === "begin") engine.beginCheckpoint();
    else if (one.event !== "none") await engine.crash(one.event === "crashLanded");
    engine.check();
    for (const name of new Set(names)) {
      const kept = [...(findElection(engine.state, tenant, name)?.notifications.values() ?? [])];
      const shown = kept.map(({ number, id, error }) => [number, id, error] as const);
      assert.deepEqual(
        shown.sort(([x], [y]) => x - y),
        model.notifications(tenant, name),
      );
    }
  }
}

test("elections agree with the model", async () => {
  const numRuns = Number(process.env["QUEUE_RUNS"] ?? iterations(400));
  const any = fc.property(
    fc.array(step, { minLength: 1, maxLength: 40, size: "max" }),
    runScenario,
  );
  await fc.assert(any, { numRuns });
});
