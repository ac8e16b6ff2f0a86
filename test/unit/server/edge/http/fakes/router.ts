/**
 * A fake Router that records every call and returns what the test configures. It has no queue
 * logic; IDs count up from 1.
 */

import { defaultBudget } from "../../../../../../src/common/base/constants/budget.ts";
import { errorCodes, type QueueError } from "../../../../../../src/common/base/errors.ts";
import { FairScheduler } from "../../../../../../src/common/base/fair-scheduler.ts";
import { RequestBudget } from "../../../../../../src/common/base/request-budget.ts";
import { formatTaskId } from "../../../../../../src/common/base/task/id.ts";
import type { ProgressReport } from "../../../../../../src/common/base/task/progress.ts";
import { createClock, createTimers } from "../../../../../../src/common/platform/system.ts";
import type {
  ClaimHandle,
  ClaimOutcome,
  ClaimRequest,
  CreateBatch,
  CreateResults,
  Grant,
  ReadConsistency,
  ResultView,
  Router,
  RouterHealth,
  SettleBatch,
  SettleResults,
  TaskToCreate,
  TaskView,
} from "../../../../../../src/server/router/router.ts";

export const nowMs = Date.UTC(2026, 2, 5, 8, 9, 10, 11);

export interface CreatedItem {
  readonly tenant: string;
  readonly task: TaskToCreate;
  readonly payload: string;
}

export interface SettledItem {
  readonly tenant: string;
  readonly workerId: string;
  readonly kind: "complete" | "fail" | "nack" | "postpone" | "abandon" | "release" | "heartbeat";
  readonly id: string;
  readonly leaseToken: number;
  readonly detail: string | number | null;
  readonly error?: string;
}

/** The result of a created or settled item. */
export interface ItemResult {
  readonly error?: QueueError;
  readonly duplicate?: boolean;
  readonly runAtMs?: number;
  readonly timeMs?: number;
  readonly ending?: number;
}

export class FakeRouter implements Router {
  nodeBudget = defaultBudget;
  isUnderPressure = false;
  readonly isLowOnMemory = () => this.isUnderPressure;
  queueSettings = () => null;
  mayPrefetch = () => true;
  onSettings = () => () => undefined;
  readonly shardCount = 1;
  readonly scheduler = new FairScheduler({ clock: createClock(), timers: createTimers() });
  /** A budget so large that even a busy machine never exhausts it. */
  readonly budget = new RequestBudget(
    { clock: createClock(), timers: createTimers() },
    () => 10_000,
  );
  readonly created: CreatedItem[] = [];
  readonly settled: SettledItem[] = [];
  readonly claims: ClaimRequest[] = [];
  /** The progress reports of heartbeats. */
  readonly notes: ProgressReport[] = [];
  readonly reads: { tenant: string; id: string; consistency: ReadConsistency; waitMs: number }[] =
    [];
  canceledClaims = 0;
  drained = false;

  stubCreate: (item: CreatedItem) => ItemResult = () => ({});
  stubSettle: (item: SettledItem) => ItemResult = () => ({ timeMs: nowMs });
  /** Returning undefined leaves the claim waiting. */
  stubClaim: (request: ClaimRequest) => ClaimOutcome | undefined = () => ({ kind: "empty" });
  stubTask: (tenant: string, id: string) => Promise<TaskView> = (tenant, id) =>
    Promise.resolve(taskView({ tenant, id }));
  stubResult: (task: TaskView, signal: AbortSignal | undefined) => Promise<ResultView | null> =
    () => Promise.resolve(null);
  stubHealth: RouterHealth = { ready: true, reason: "", isLeader: true, shards: [] };
  /** Called when a claim arrives, so that tests need not sleep. */
  onClaim: (done: (outcome: ClaimOutcome) => void) => void = () => undefined;

  onCanceledClaim: () => void = () => undefined;

  private lastId = 0;

  createBatch(tenant: string): CreateBatch {
    const items: (CreatedItem | QueueError)[] = [];
    return {
      get count() {
        return items.length;
      },
      blocks: 1,
      nextPart: () => this.createBatch(tenant),
      add: (task, bytes, from, to) => {
        const payload = Buffer.from(bytes.subarray(from, to)).toString();
        items.push({ tenant, task: { ...task }, payload });
      },
      addRejected: (error) => items.push(error),
      send: (_runId, done) => {
        setImmediate(() => done(this.toCreateResults(items)));
      },
      sendInSlices: (_runId, done) => () => {
        setImmediate(() => done(this.toCreateResults(items)));
        return true;
      },
    };
  }

  claim(request: ClaimRequest, done: (outcome: ClaimOutcome) => void): ClaimHandle {
    this.claims.push(request);
    let isOver = false;
    const response = (outcome: ClaimOutcome) => {
      if (isOver) return;
      isOver = true;
      done(outcome);
    };
    const outcome = this.stubClaim(request);
    setImmediate(() => {
      this.onClaim(response);
      if (outcome !== undefined) response(outcome);
    });
    return {
      cancel: () => {
        if (isOver) return;
        isOver = true;
        this.canceledClaims++;
        this.onCanceledClaim();
      },
    };
  }

  pausedQueues(): readonly string[] {
    return [];
  }

  settleBatch(tenant: string, workerId: string): SettleBatch {
    const items: (SettledItem | QueueError)[] = [];
    const add = (item: Omit<SettledItem, "tenant" | "workerId">) => {
      items.push({ tenant, workerId, ...item });
    };
    const text = (bytes: Uint8Array | null) =>
      bytes === null ? null : Buffer.from(bytes).toString();
    return {
      get count() {
        return items.length;
      },
      nextException: () => undefined,
      nextCost: () => undefined,
      nextProgress: (note) => this.notes.push(note),
      complete: (id, at, leaseToken, result) =>
        add({ kind: "complete", id: formatTaskId(id, at), leaseToken, detail: text(result) }),
      fail: (id, at, leaseToken, error, result) =>
        add({
          kind: "fail",
          id: formatTaskId(id, at),
          leaseToken,
          detail: text(result),
          error: Buffer.from(error).toString(),
        }),
      nack: (id, at, leaseToken, delayMs, reason) =>
        add({ kind: "nack", id: formatTaskId(id, at), leaseToken, detail: delayMs, error: reason }),
      postpone: (id, at, leaseToken, delayMs, error) =>
        add({ kind: "postpone", id: formatTaskId(id, at), leaseToken, detail: delayMs, error }),
      abandon: (id, at, leaseToken) =>
        add({ kind: "abandon", id: formatTaskId(id, at), leaseToken, detail: null }),
      release: (id, at, leaseToken) =>
        add({ kind: "release", id: formatTaskId(id, at), leaseToken, detail: null }),
      heartbeat: (id, at, leaseToken, extendMs) =>
        add({ kind: "heartbeat", id: formatTaskId(id, at), leaseToken, detail: extendMs }),
      addRejected: (error) => items.push(error),
      send: (done) => {
        setImmediate(() => done(this.toSettleResults(items)));
      },
    };
  }

  cancel(tenant: string, id: Uint8Array): Promise<TaskView> {
    return this.stubTask(tenant, formatTaskId(id));
  }

  update(tenant: string, id: Uint8Array): Promise<TaskView> {
    return this.stubTask(tenant, formatTaskId(id));
  }

  task(tenant: string, id: Uint8Array, consistency: ReadConsistency): Promise<TaskView> {
    this.reads.push({ tenant, id: formatTaskId(id), consistency, waitMs: 0 });
    return this.stubTask(tenant, formatTaskId(id));
  }

  async result(
    tenant: string,
    id: Uint8Array,
    options: {
      readonly waitMs: number;
      readonly consistency: ReadConsistency;
      readonly signal?: AbortSignal;
    },
  ) {
    const { waitMs, consistency, signal } = options;
    this.reads.push({ tenant, id: formatTaskId(id), consistency, waitMs });
    const task = await this.stubTask(tenant, formatTaskId(id));
    return { task, result: await this.stubResult(task, signal) };
  }

  health(): RouterHealth {
    return this.stubHealth;
  }

  onCancel(): () => void {
    return () => undefined;
  }

  drain(): void {
    this.drained = true;
  }

  private toCreateResults(items: readonly (CreatedItem | QueueError)[]): CreateResults {
    const { length } = items;
    const ids = Buffer.alloc(16 * length);
    const errors: (QueueError | undefined)[] = [];
    const results = {
      count: length,
      codes: new Uint8Array(length),
      ids,
      duplicates: new Uint8Array(length),
      outcomes: new Array<"kept" | undefined>(length),
      createdAtMs: new Float64Array(length).fill(nowMs),
      runAtMs: new Float64Array(length),
      error: (i: number) => errors[i],
    };
    for (const [i, item] of items.entries()) {
      if (item instanceof Error) {
        errors[i] = item;
      } else {
        this.created.push(item);
        const response = this.stubCreate(item);
        errors[i] = response.error;
        idBytes(++this.lastId).copy(ids, 16 * i);
        results.duplicates[i] = response.duplicate || item.task.unique ? 1 : 0;
        if (item.task.unique) results.outcomes[i] = "kept";
        results.runAtMs[i] = response.runAtMs ?? 0;
      }
      results.codes[i] = numberOf(errors[i]);
    }
    return results;
  }

  private toSettleResults(items: readonly (SettledItem | QueueError)[]): SettleResults {
    const errors: (QueueError | undefined)[] = [];
    const results = {
      count: items.length,
      codes: new Uint8Array(items.length),
      times: new Float64Array(items.length),
      endings: new Uint8Array(items.length),
      error: (i: number) => errors[i],
    };
    for (const [i, item] of items.entries()) {
      if (item instanceof Error) {
        errors[i] = item;
      } else {
        this.settled.push(item);
        const response = this.stubSettle(item);
        errors[i] = response.error;
        results.times[i] = response.timeMs ?? 0;
        results.endings[i] = response.ending ?? 0;
      }
      results.codes[i] = numberOf(errors[i]);
    }
    return results;
  }
}

function numberOf(error: QueueError | undefined): number {
  return error === undefined ? 0 : errorCodes[error.code].number;
}

/** The n-th id, 16 bytes. */
export function idBytes(n: number): Buffer {
  const id = Buffer.from("018f00000000700080000000000000ff", "hex");
  id.writeUInt16BE(n, 12);
  return id;
}

export function idText(n: number): string {
  return formatTaskId(idBytes(n));
}

export function taskView(more: Partial<TaskView> = {}): TaskView {
  return {
    id: idText(1),
    tenant: "default",
    queue: "mail",
    priority: 0,
    state: "ready",
    failureReason: null,
    attempts: 0,
    maxAttempts: 5,
    payload: Buffer.from('{"to":"a"}'),
    workerId: "",
    leaseToken: 0,
    leaseUntilMs: 0,
    runAtMs: 0,
    createdAtMs: nowMs,
    updatedAtMs: nowMs,
    error: "",
    metadata: null,
    ...more,
  };
}

/** A grant of tasks with these payloads. */
export function granted(workerId: string, payloads: readonly (string | Buffer)[]): ClaimOutcome {
  const parts = payloads.map((payload) => Buffer.from(payload as string));
  const from = new Uint32Array(parts.length);
  const to = new Uint32Array(parts.length);
  let at = 0;
  for (const [i, part] of parts.entries()) {
    from[i] = at;
    at += part.length;
    to[i] = at;
  }
  const grant: Grant = {
    tenant: "default",
    queue: "mail",
    priority: 3,
    workerId,
    leaseToken: 4096,
    leaseUntilMs: nowMs + 300_000,
    createdAtMs: parts.map(() => nowMs),
    updatedAtMs: nowMs,
    count: parts.length,
    ids: Buffer.concat(parts.map((_, i) => idBytes(i + 1))),
    attempts: new Uint16Array(parts.length).fill(1),
    maxAttempts: new Uint16Array(parts.length).fill(5),
    payloads: Buffer.concat(parts),
    payloadFrom: from,
    payloadTo: to,
    metadata: null,
  };
  return { kind: "granted", grants: [grant], count: parts.length };
}
