/** Checks every response against the outcome that the oracle derives from the durable log. */
import { errorCodes } from "../../../src/common/base/errors.ts";
import { formatTaskId } from "../../../src/common/base/task/id.ts";
import { taskExists } from "../../../src/engine/queue/command.ts";
import { keyedTaskId } from "../../../src/server/router/keyed-ids.ts";
import type {
  CreateResults,
  Grant,
  SettleResults,
  TaskToCreate,
  TaskView,
} from "../../../src/server/router/router.ts";
import type { Grant as LoggedGrant } from "../../unit/engine/queue/ops.ts";
import type { Environment } from "../environment.ts";
import { must } from "../violation.ts";
import { nameOf } from "./log-ops.ts";
import { formatName, type ShardOracle } from "./shard-oracle.ts";

/** Returns whether the code guarantees that the request had no effect. */
export function isRejection(code: number): boolean {
  return rejections.has(code);
}

/** Returns whether the code means that the request may or may not have been logged. */
export function isUnknown(code: number): boolean {
  return code === errorCodes.unknown_outcome.number;
}

const rejections = new Set<number>([
  errorCodes.no_leader.number,
  errorCodes.not_leader.number,
  errorCodes.overloaded.number,
  errorCodes.draining.number,
  errorCodes.insufficient_storage.number,
]);

export interface SentTask {
  readonly payload: string;
  readonly task: TaskToCreate;
}

export interface SentFrame {
  readonly tenant: string;
  readonly items: readonly SentTask[];
  readonly runId: Buffer | null;
}

/** @param sentAt - last known log index of each shard when the frame was sent */
export function checkCreated(
  env: Environment,
  frame: SentFrame,
  results: CreateResults,
  item: number,
  sentAt: readonly number[],
): void {
  const { payload, task } = frame.items[item] as SentTask;
  const code = results.codes[item] as number;
  const wanted = wantedId(frame, task);
  const id = code === 0 ? results.ids.subarray(16 * item, 16 * item + 16) : wanted;
  must(id !== null, "only creates with a key or run id conflict", payload.slice(0, 20), code);
  const name = nameOf(id, 0);
  const oracle = env.oracleOf(id);
  const isWanted = wanted === null || nameOf(wanted, 0).key === name.key;
  must(isWanted, "a task gets the requested id", payload);
  const duplicate = results.duplicates[item] === 1;
  const created = oracle.creates.get(formatName(name)) ?? [];
  const match = created.find(({ index, outcome }) => {
    if (index <= (sentAt[oracle.shard] as number)) return false;
    if (outcome.code === taskExists) {
      const isRepeat = outcome.queue === task.queue && outcome.payload === payload;
      return isRepeat ? code === 0 && duplicate : code === errorCodes.idempotency_conflict.number;
    }
    return (
      outcome.code === code &&
      !duplicate &&
      (code !== 0 || outcome.createdAt === results.createdAtMs[item]) &&
      outcome.runAt === results.runAtMs[item]
    );
  });
  must(
    match !== undefined,
    "a create response matches the log",
    payload.slice(0, 20),
    code,
    duplicate,
  );
  if (code !== 0) return;
  const stored = oracle.payloads.get(formatName(name));
  must(stored === payload, "the payload is unchanged", payload.slice(0, 20));
  env.history.created(formatTaskId(id), payload);
}

/**
 * Returns the id that a task must get, ignoring its offset in the block; null if the server chooses
 * it.
 */
function wantedId(frame: SentFrame, task: TaskToCreate): Buffer | null {
  if (frame.runId) return frame.runId;
  if (task.idempotencyKey === null) return null;
  return keyedTaskId(frame.tenant, task.idempotencyKey);
}

/** Checks all tasks that one claim returned. */
export function checkGrants(env: Environment, grants: readonly Grant[]): void {
  const counts = new Map<readonly LoggedGrant[], number>();
  for (const grant of grants) {
    const oracle = env.oracleOf(grant.ids);
    const logged = oracle.claims.get(grant.leaseToken) ?? [];
    counts.set(logged, (counts.get(logged) ?? 0) + grant.count);
    for (let i = 0; i < grant.count; i++) {
      const name = nameOf(grant.ids, 16 * i);
      const id = formatTaskId(grant.ids, 16 * i);
      const match = logged.find((one) => one.key === name.key && one.offset === name.offset);
      must(match !== undefined, "a grant matches the log", id, grant.leaseToken);
      const attempt = grant.attempts[i] as number;
      must(match.attempt === attempt, "a grant's attempt matches the log", match.attempt, attempt);
      must(
        match.until + offsetOf(env, grant) === grant.leaseUntilMs,
        "a lease's expiry matches the log",
        match.until,
        grant.leaseUntilMs,
      );
      const createdAt = oracle.createdAt.get(formatName(name));
      must(
        createdAt === grant.createdAtMs[i],
        "a grant has its task's creation time",
        id,
        createdAt,
      );
      const from = grant.payloadFrom[i] as number;
      const payload = grant.payloads.toString("utf8", from, grant.payloadTo[i] as number);
      const stored = oracle.payloads.get(formatName(name));
      must(stored === payload, "the payload is unchanged", id, payload.slice(0, 20));
    }
  }
  for (const [logged, count] of counts) {
    must(
      logged.length === count,
      "a claim response contains every granted task",
      logged.length,
      count,
    );
  }
  for (const grant of grants) recordGrant(env, grant);
}

/** Returns how far the times of a grant are ahead of queue time. */
function offsetOf(env: Environment, { ids, leaseToken }: Grant): number {
  return env.oracleOf(ids).claimOffsets.get(leaseToken) ?? 0;
}

function recordGrant(env: Environment, grant: Grant): void {
  for (let i = 0; i < grant.count; i++) {
    const name = nameOf(grant.ids, 16 * i);
    env.history.granted({
      id: formatTaskId(grant.ids, 16 * i),
      payload: env.oracleOf(grant.ids).payloads.get(formatName(name)) ?? "",
      token: grant.leaseToken,
      attempt: grant.attempts[i] as number,
      maxAttempts: grant.maxAttempts[i] as number,
      claimedMs: grant.updatedAtMs - offsetOf(env, grant),
      untilMs: grant.leaseUntilMs - offsetOf(env, grant),
    });
  }
}

export interface SentSettle {
  readonly tenant: string;
  readonly id: Buffer;
  readonly token: number;
  readonly op: "complete" | "fail" | "nack" | "postpone" | "abandon" | "heartbeat";
  readonly ms: number;
  readonly text: string;
  /** Whether a newer token of the task was already known when the settle was sent. */
  readonly isStale: boolean;
}

/** The part of a batch that belongs to one shard, with the outcome of each task. */
export interface SettledPart {
  readonly items: readonly SentSettle[];
  readonly results: SettleResults;
  /** Batch positions of this shard's tasks, ascending. */
  readonly positions: readonly number[];
}

/** @param workerId - worker id of the batch; no other batch uses the same one */
export function checkSettled(
  env: Environment,
  oracle: ShardOracle,
  workerId: string,
  { items, results, positions }: SettledPart,
): void {
  const logged = oracle.settles.get(workerId)?.outcome;
  must(logged !== undefined, "an acknowledged settle is in the log", workerId);
  positions.forEach((i, index) => {
    const item = items[i] as SentSettle;
    const want = logged.items[index];
    const got = [results.codes[i], results.times[i], results.endings[i]].join(" ");
    must(want !== undefined, "a logged settle contains every item", workerId, i);
    const wanted = [want.code, want.time, want.ending].join(" ");
    must(got === wanted, "a settle response matches the log", workerId, item.op, got, wanted);
    // `not_found` also counts: the task finished and was removed.
    const lost = want.code === errorCodes.lease_lost.number;
    const isRejected = lost || want.code === errorCodes.not_found.number;
    must(!item.isStale || isRejected, "a stale token is rejected", workerId, item.op, want.code);
    if (want.code !== 0) return;
    const finishes = item.op === "complete" || item.op === "fail" || want.ending === 1;
    if (finishes && item.token > 0) {
      env.history.finished(formatTaskId(item.id), item.token, item.op === "complete");
    }
  });
}

/** Formats a task that a client read, like `formatTask`. */
export function formatView(view: TaskView): string {
  const { state, attempts, maxAttempts, workerId, leaseToken, leaseUntilMs, runAtMs } = view;
  const lease = [leaseToken, leaseUntilMs, runAtMs, view.updatedAtMs];
  return [state, attempts, maxAttempts, workerId, ...lease, view.queue, view.priority].join(" ");
}
