/**
 * Random operations. A step is a few numbers, which become an operation that fits the model's
 * current tasks. So most operations find a task, and a shrunk sequence stays meaningful.
 */

import * as fc from "fast-check";
import type { LimitSettings } from "../../../../src/common/base/limit-rules.ts";
import { backoffPolicies } from "../../../../src/common/base/task/backoff-policies.ts";
import { encodeProgressReport } from "../../../../src/common/base/task/progress.ts";
import type { QueueSettings } from "../../../../src/common/base/task/queue-settings.ts";
import type { Settings } from "../../../../src/engine/queue/command.ts";
import { isKeyedBlock, taskState } from "../../../../src/engine/queue/state/block.ts";
import { encodeException } from "../../../../src/engine/queue/state/task-exceptions.ts";
import { missedRules, overlaps } from "../../../../src/server/features/schedules/state.ts";
import type { Model } from "./model/model.ts";
import type { ModelTask } from "./model/task.ts";
import {
  blockKeyOf,
  type GroupSpec,
  type Op,
  recordsOf,
  type SettleItem,
  type SettleOp,
  type TaskName,
  type TaskSpec,
} from "./ops.ts";

/** Events between the operations, in the store and the process. */
export type Event = "none" | "begin" | "land" | "checkpoint" | "race" | "crash" | "crashLanded";

export interface Step {
  readonly action: number;
  readonly a: number;
  readonly b: number;
  readonly c: number;
  readonly d: number;
  readonly dt: number;
  readonly event: Event;
  /** Whether the step belongs to the same log entry as the step before. */
  readonly joined: boolean;
}

const small = fc.nat({ max: 255 });
const events: readonly Event[] = [
  "none",
  "none",
  "none",
  "none",
  "begin",
  "land",
  "checkpoint",
  "race",
  "crash",
  "crashLanded",
];

export const steps = (length: number): fc.Arbitrary<Step[]> =>
  fc.array(
    fc.record({
      action: fc.nat({ max: 45 }),
      a: small,
      b: small,
      c: small,
      d: small,
      dt: fc.constantFrom(0, 0, 0, -700, 1, 10, 300, 1000, 2500, 9000, 70_000),
      event: fc.constantFrom(...events),
      joined: fc.boolean(),
    }),
    { minLength: 1, maxLength: length, size: "max" },
  );

/**
 * Changes a step so that more steps create keyed tasks, and blocks stay open for many of them. The
 * few long pauses are long enough for an erasure.
 */
export function withOpenBlocks(step: Step): Step {
  const { a, b, c, d } = step;
  const action = step.action > 35 && d % 2 === 0 ? 0 : step.action;
  const dt = (a + d) % 16 === 15 ? 2 * step.dt : 1 + (Math.abs(step.dt) % 11);
  return { ...step, action, dt, c: action < 9 && b % 8 !== 7 ? c - (c % 5) : c };
}

/** Changes a step so that more steps claim, settle, expire and change priorities. */
export function withMoreLeases(step: Step): Step {
  const { action, c, d } = step;
  if (action === 32 && d % 2 === 0) return { ...step, c: c | 7 };
  return action > 35 && action < 40 ? { ...step, action: pick([9, 18, 18, 28], d) } : step;
}

/** Makes every claim a prefetch, and most settles releases, marks and heartbeats. */
export function withPrefetch(op: Op): Op {
  if (op.kind === "claim") return { ...op, freeSlots: op.freeSlots ?? 1 };
  if (op.kind !== "settle") return op;
  const items = op.items.map((item) => {
    const replacement = prefetchOps[item.op];
    return replacement ? { ...item, op: replacement, ms: 0, result: null, error: "" } : item;
  });
  return { ...op, items };
}

const prefetchOps: { readonly [K in SettleOp]?: SettleOp } = {
  complete: "release",
  abandon: "release",
};

const tenants = ["acme", "bolt"];
const queueNames = ["mail", "pdf", "sms"];
const workers = ["w1", "w2", "w3"];
const breakers: readonly QueueSettings[] = [
  {},
  { breakerFailures: 2, breakerSeconds: 1 },
  {},
  { keyBreakerFailures: 1, breakerSeconds: 0.4 },
  { breakerFailures: 1, keyBreakerFailures: 3 },
];
const texts = ["", "a", "bb", '{"ok":true}', "x".repeat(400)];

function pick<T>(items: readonly T[], n: number): T {
  return items[n % items.length] as T;
}

/** Turns a step into an operation. */
export function toOp(
  step: Step,
  model: Model,
  lastTokens: ReadonlyMap<string, number>,
  offset: number,
): Op {
  const { action, a, b, c, d } = step;
  // One tenant and queue get most operations, so that they affect the same blocks.
  const tenant = tenants[a % 8 === 7 ? 1 : 0] as string;
  const queue = queueNames[b % 4 === 0 ? 1 + (b % 2) : b % 8 === 1 ? 2 : 0] as string;
  if (action < 9) return createOp(step, tenant, queue, model, offset);
  if (action < 18) {
    const queues = [null, [queue], [queue, "mail"], ["mail", "pdf", "nowhere", "mail"]];
    const count = pick([1, 2, 3, 8, 40], c);
    const bytesMax = d % 8 === 0 ? 1500 : 1_000_000;
    const leaseMs = pick([1000, 1001, 5000, 30_000], d);
    const worker = pick(workers, a >> 3);
    const usesDefaultLease = c % 3 === 0;
    const shared = { tenant, queues: pick(queues, b), count, bytesMax, leaseMs, worker };
    const freeSlots = pick([undefined, undefined, count, 1, 0], (a >> 2) + (d >> 3));
    const skippedKeys = a % 4 === 1 ? pick([["ann"], ["bob", "cid"]], d) : undefined;
    const options = { usesDefaultLease, leavesSuspects: d % 3 === 0, freeSlots, skippedKeys };
    return { kind: "claim", ...shared, ...options };
  }
  if (action < 27) return settleOp(step, model, lastTokens);
  if (action < 28) return { kind: "cancel", tenant, ...nameOf(step, model) };
  if (action === 31) return updateOp(step, tenant, model);
  if (action < 32) return { kind: "expire", limit: pick([1, 3, 7, 1000], a) };
  if (action < 33) {
    const ids = a % 2 === 0 ? [] : [nameOf(step, model), nameOf({ ...step, b: c }, model)];
    if (c % 8 === 3 && ids.length > 0) {
      return { kind: "reschedule", tenant, queue, ids, atMs: pick([0, model.now + 700], d) };
    }
    if (c % 8 === 7 && ids.length > 0) {
      return { kind: "setPriority", tenant, queue, ids, priority: pick([9, 0, 5, 3], d) };
    }
    if (c % 4 === 1 && ids.length > 0) {
      const fromMs = Math.max(0, model.now - pick([0, 300, 9000], d));
      const toMs = Math.max(0, model.now - pick([0, 300], b));
      return { kind: "retry", tenant, queue, ids, states: pick([0x1ff, 0x10], a), fromMs, toMs };
    }
    if (c % 2 === 0 && ids.length > 0) {
      return { kind: "retry", tenant, queue, ids, states: pick([0x1ff, 0x1c0, 1 << 6], d) };
    }
    const failed = model.tasks().filter((task) => task.state === taskState.failed);
    const names = failed.map(({ name }) => name);
    const some = [...ids, ...names.slice(0, pick([1, 2, 5, 1000], d))];
    return { kind: "retry", tenant, queue, ids: some, failureReason: pick([0, 0, 1, 2, 3], b) };
  }
  if (action < 34) {
    const ids = [nameOf(step, model), nameOf({ ...step, b: c }, model)];
    return {
      kind: "purge",
      tenant,
      queue,
      ids,
      states: pick([0x1ff, 0x1e0, 0x0a, 1 << 6], d),
      failureReason: pick([0, 0, 0, 1, 2], a),
    };
  }
  if (action < 35 && d % 3 === 0) return { kind: "endPauses" };
  if (action < 35 && d % 3 === 1 && b % 2 === 0) {
    return { kind: "closeQueue", tenant, queue: pick([queue, queue, ""], c), closed: a % 4 === 0 };
  }
  if (action < 35) {
    const forMs = pick([0, 0, 700, 9000], c);
    return { kind: "pause", tenant, queue, paused: a % 3 === 0, ...(forMs > 0 && { forMs }) };
  }
  if (action > 41) return limitOp(step, tenant, model);
  if (action > 39) {
    const names = pick([undefined, ["api"], ["api", "gpu"], ["gpu"]], d);
    const keyWeights = pick([undefined, ["ann=3"], ["ann=0", "cid=2"], undefined], a);
    const limits = { ...(names && { limits: names }), ...(keyWeights && { keyWeights }) };
    const copyTo = pick([undefined, undefined, ["sms"], undefined, ["pdf", "new"]], a + c);
    const own = { ...limits, ...pick(breakers, b + c), ...(copyTo && { copyTo }) };
    const settings = Object.keys(own).length > 0 ? { ...rulesOf(c), ...own } : rulesOf(c);
    return { kind: "setQueue", tenant, queue, settings };
  }
  if (action > 35) return scheduleOp(step, tenant, queue, model);
  if (d % 8 === 2) return { kind: "setWallClock", offsetMs: ((step.a % 9) - 4) * 700 };
  if (d % 4 === 1) return { kind: "dropQueues", ids: [1, 2, 3, 4, 5, 6, 7, 8] };
  return d % 4 === 0 ? { kind: "raiseTokens" } : { kind: "configure", settings: settingsOf(step) };
}

function updateOp(step: Step, tenant: string, model: Model): Op {
  const { key, offset } = nameOf(step, model);
  // The model does not know the records of scheduled tasks.
  const isOpaque = model.tasks().some(({ block, spec }) => block.key === key && spec.size);
  const text = pick([null, ...texts, "y".repeat(1100)], step.c);
  return {
    kind: "updateTask",
    tenant: isOpaque ? "nobody" : tenant,
    blockKey: key,
    offset,
    payload: text === null ? null : Buffer.from(text),
    attributes: pick([null, '{"a":1}', '{"b":{"c":[2]},"a":null}', '{"b":null}'], step.a >> 3),
  };
}

function limitOp({ action, a, b, c, d }: Step, tenant: string, model: Model): Op {
  const name = pick(["api", "gpu"], b);
  const shared = model.limits.shareOf(`${tenant} ${name}`);
  if (shared && action !== 44) {
    const id = d % 8 === 7 ? shared.id - 1 : shared.id;
    const version = shared.version + pick([1, 1, 5, 0], a);
    return { kind: "setAllocation", tenant, name, id, version, tasks: c % 4, permits: a % 5 };
  }
  const rule = pick<LimitSettings>(
    [
      { concurrency: 2 },
      { concurrency: 0 },
      { rate: 3 },
      { rate: 4, periodSeconds: 2, burst: 2 },
      { concurrency: 5, rate: 10, burst: 3 },
    ],
    c,
  );
  if (action === 42 && a % 4 === 3) return { kind: "stopSaving", tenant, name, keys: ["", "ann"] };
  if (action === 42) return { kind: "openLimits" };
  if (action === 43) {
    const key = pick(["ann", "bob"], a);
    const forMs = pick([0, 500, 3000], d);
    return { kind: "setLimitKey", tenant, name, key, rule: d % 4 === 3 ? null : rule, forMs };
  }
  const settings = pick<LimitSettings | null>([rule, { perKey: rule }, null], a);
  return {
    kind: "setLimit",
    tenant,
    name,
    settings: d % 5 === 4 ? { ...rule, perKey: rule } : settings,
    ...(a % 4 === 1 && { shards: 2, id: pick([0, 7], c) }),
  };
}

/** Times are small numbers, since how the leader chooses them is not tested here. */
function scheduleOp(step: Step, tenant: string, queue: string, model: Model): Op {
  const { action, a, b, c, d } = step;
  const name = pick(["nightly", "hourly"], b);
  if (action === 36) {
    const record = recordsOf([
      { payload: pick(texts, d), max: pick([1, 3], c), delayMs: 0, runAtMs: 0 },
    ]);
    const [when, maxRuns] = [pick(["{}", "{} "], a), pick([0, 0, 4], c)];
    const how = { overlap: pick(overlaps, c), missed: pick(missedRules, d), missedMs: 1000 };
    const what = { tenant, name, when, shiftMs: 0, spreadMs: 0, maxRuns, ...how };
    const definition = { ...what, queue, priority: 0, record };
    return { kind: "setSchedule", tenant, definition, fromMs: 1000 + a, schedulesMax: 100 };
  }
  if (action === 37 && d % 2 === 0) {
    const change = pick(["pause", "resume", "resume", "delete"] as const, c);
    return { kind: "changeSchedule", tenant, name, action: change, fromMs: 5000 };
  }
  if (action === 37) {
    const request = { overlap: "allow", nowMs: 7000 + d, toMs: null, backfill: [] } as const;
    return { kind: "requestRuns", tenant, name, ...request };
  }
  const moves = [...model.schedules.all.values()].map((schedule, i) => {
    const { next, revision, definition } = schedule;
    const runs = Array.from({ length: (c + i) % 4 }, (_, n) => 10_000 + n);
    const expectedMs = d % 8 === 7 ? next + 1 : next;
    const nextMs = pick([1, 20_000, 20_000, 0], a);
    const to = { runs, lastMs: 15_000, nextMs, isMissed: false };
    return { tenant: definition.tenant, name: definition.name, revision, expectedMs, ...to };
  });
  return { kind: "moveSchedules", wallMs: 30_000, rules: "2026f", moves };
}

function createOp(step: Step, tenant: string, queue: string, model: Model, offset: number): Op {
  const n = 200 + 10 * model.created + 2 * offset;
  const group = groupOf(step, queue, model, n);
  if (step.d % 7 !== 0) return { kind: "create", tenant, ...group };
  const second = groupOf({ ...step, c: step.b, d: step.a }, pick(queueNames, step.c), model, n + 1);
  return { kind: "createGroups", tenant, groups: [group, second] };
}

/** @param unused - the number of a block key that no earlier group has */
function groupOf({ a, b, c, d }: Step, queue: string, model: Model, unused: number): GroupSpec {
  const keyed = c % 5 === 0 || c % 5 === 2;
  // There are few keys, so that they repeat: as the same create, as a conflict, or after the record
  // was removed.
  const repeated = keyed || c % 5 === 1;
  const count = pick(keyed ? [1, 1, 2, 3] : [1, 2, 3, 5, 5, 5, 12], d);
  const ids = Array.from({ length: count }, (_, i) => blockKeyOf(100 + ((d + i * b) % 23), true));
  const key = keyed ? ids.join("") : blockKeyOf(repeated ? 100 + (d % 6) : unused, false);
  const isRepeatable = repeated && (a > 20 || keyed);
  const tasks: TaskSpec[] = [];
  for (let i = 0; i < count; i++) {
    const timed = (b + i * c) % 6;
    tasks.push({
      payload: pick(texts, a + i),
      max: pick([1, 2, 3], b + i),
      ...(d % 3 === 0 && { fairnessKey: pick(["ann", "", "bob", "ann", "cid"], c + i * a) }),
      delayMs: timed === 0 ? pick([1, 500, 1000, 60_000], a) : 0,
      runAtMs: timed === 1 ? Math.max(1, model.now + pick([-5, 1, 1000, 30_000], a)) : 0,
    });
  }
  // Keyed tasks often have what the last ones of their queue had, so that they can join their block.
  const last = [...model.blocks.values()].findLast(
    (block) => block.queue.name === queue && isKeyedBlock(block.key),
  );
  if (keyed && last && c % 4 !== 0)
    return { queue, priority: last.priority, key, isRepeatable, tasks, rules: last.rules };
  const priority = pick([0, 0, 0, 5, 9], a);
  const fairnessKey = pick([undefined, undefined, "ann", "bob", "cid"], c >> 2);
  const cost = fairnessKey === undefined ? undefined : pick([undefined, undefined, 2, 7], b);
  const rules = { ...rulesOf(a ^ d), ...(fairnessKey && { fairnessKey }), ...(cost && { cost }) };
  return { queue, priority, key, isRepeatable, tasks, rules };
}

/** Returns settings for a queue or a task; null half of the time. */
function rulesOf(n: number): QueueSettings | null {
  return pick<QueueSettings | null>(
    [
      null,
      null,
      { startWithinSeconds: 1 },
      { startWithinSeconds: 2.5, maxCrashes: 1 },
      { maxCrashes: 2, backoffSeconds: 0.1, backoffPolicy: "fixed" },
      { leaseSeconds: 1, backoffMaxSeconds: 0.5 },
      { doneRetentionSeconds: 1, failedRetentionSeconds: 2 },
      null,
      null,
    ],
    n,
  );
}

/** The name of a task, which exists in most cases. */
function nameOf(step: Step, model: Model): TaskName {
  const tasks = model.tasks();
  if (step.b % 16 === 15 || tasks.length === 0) return { key: blockKeyOf(300, false), offset: 0 };
  const { key, offset } = pick(tasks, step.b + step.d).name;
  return { key, offset: step.d % 32 === 31 && key.length === 14 ? offset + 1 : offset };
}

const settleOps: readonly SettleOp[] = [
  "complete",
  "complete",
  "fail",
  "nack",
  "nack",
  "abandon",
  "release",
  "heartbeat",
];

/** ms; -1 = by the retry policy. */
const delays: { readonly [K in SettleOp]?: readonly number[] } = {
  nack: [-1, 0, 0, 700],
  postpone: [0, 300, 1000, 9000],
  heartbeat: [0, 2000],
};

function settleOp(step: Step, model: Model, lastTokens: ReadonlyMap<string, number>): Op {
  const { a, b, c, d } = step;
  const leased = model.tasks().filter((task) => task.state === taskState.leased);
  const items: SettleItem[] = [];
  const worker = pick(workers, d >> 4);
  const isPostponed = a % 8 === 5;
  for (let i = 0; i <= d % 6; i++) {
    const other: TaskName = nameOf({ ...step, b: b + i }, model);
    const held = c % 8 !== 0 && leased.length > 0 ? pick(leased, b + i) : null;
    const name = held?.name ?? other;
    const token = tokenFor(a + i, held, lastTokens.get(`${name.key} ${name.offset}`) ?? 0);
    const op = isPostponed ? "postpone" : pick(settleOps, c + (a % 4 === 0 ? i : 0));
    const result = op === "complete" || op === "fail" ? pick([null, ...texts], b + i) : null;
    const error =
      op === "fail" || op === "nack" || op === "postpone" ? pick(["", "no", "broken"], a + i) : "";
    const ms = pick(delays[op] ?? [0], b);
    items.push({ ...name, op, token, ms, result, error });
  }
  const by = { tenant: tenants[a % 32 === 31 ? 1 : 0] as string, worker, items };
  const costs = items.map((_, i) => pick([0, 1, 3, 9], b + i));
  const exceptions = items.map((_, i) =>
    (b + i) % 4 === 0 ? Buffer.alloc(0) : encodeException({ message: `error ${(a + i) % 3}` }),
  );
  return {
    kind: "settle",
    ...by,
    ...((c % 4 === 1 || c % 8 === 3) && { costs }),
    ...(c % 8 === 3 && { exceptions }),
    ...((c % 4 === 2 || c % 16 === 3) && { reports: items.map(reportOf) }),
  };
}

function reportOf({ offset, ms }: SettleItem, i: number): Buffer {
  const progress = i % 3 === 0 ? { progress: offset / 256, progressText: "some" } : {};
  return encodeProgressReport({ ...progress, log: i % 2 === 0 ? [`line ${ms}`] : [] });
}

function tokenFor(n: number, task: ModelTask | null, last: number): number {
  if (n % 16 === 15) return 0;
  if (n % 16 === 14) return 4097;
  return task ? task.token : last;
}

function settingsOf(step: Step): Settings {
  return {
    backoffPolicy: pick(backoffPolicies, step.a),
    backoffBaseMs: pick([0, 1, 100, 1000], step.b),
    backoffMaxMs: 2000,
    doneRetentionMs: pick([0, 1000, 5000, 3_600_000], step.c),
    failedRetentionMs: pick([1000, 5000, 20_000], step.c),
  };
}
