/**
 * Black-box checks on the history that clients observed. Records the acknowledged creates, grants
 * and settles of each task and checks the invariants between them. Responses may arrive out of
 * order; lease tokens give the true order.
 */
import { must } from "../violation.ts";

interface Granted {
  readonly token: number;
  readonly attempt: number;
  /** Leader time of the claim, ms. */
  readonly claimedMs: number;
  readonly untilMs: number;
}

export interface TaskHistory {
  readonly id: string;
  readonly marker: string;
  /** Ordered by lease token. */
  readonly grants: Granted[];
  /** The create was acknowledged. */
  created: boolean;
  /**
   * Token of the settle that finished the task; `MAX_SAFE_INTEGER` if it was canceled; null if no
   * client saw it finish.
   */
  finishedBy: number | null;
}

export interface ObservedGrant {
  readonly id: string;
  readonly payload: string;
  readonly token: number;
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly claimedMs: number;
  readonly untilMs: number;
}

export class History {
  /** Whether a retry may requeue failed tasks and reset their attempts. */
  private readonly mayRetry: boolean;
  readonly tasks = new Map<string, TaskHistory>();
  /** Id of each payload that was sent; "" = not yet known. */
  private readonly sent = new Map<string, string>();
  /** Payloads of creates that definitely failed. */
  private readonly rejected = new Set<string>();
  /** The claim that got each lease token, by shard and token. */
  private readonly tokens = new Map<string, string>();
  /** Leases that a client tried to settle or extend, as "id token", or "id" for any lease. */
  private readonly touched = new Set<string>();
  /** Tasks for which an abandon was sent: an abandon reduces the attempts by one. */
  private readonly abandoned = new Set<string>();

  constructor(mayRetry: boolean) {
    this.mayRetry = mayRetry;
  }

  willCreate(payload: string): void {
    if (!this.sent.has(payload)) this.sent.set(payload, "");
  }

  createRejected(payload: string): void {
    must(this.sent.get(payload) === "", "a rejected create leaves no task", payload);
    this.rejected.add(payload);
  }

  created(id: string, payload: string): void {
    this.historyOf(id, payload).created = true;
  }

  /** Returns the history of a task that appeared in a response, creating it if necessary. */
  private historyOf(id: string, payload: string): TaskHistory {
    const known = this.sent.get(payload);
    must(known !== undefined, "a task has a payload that was sent", id, payload.slice(0, 40));
    must(known === "" || known === id, "one task per create", payload.slice(0, 40), known, id);
    must(!this.rejected.has(payload), "a rejected create leaves no task", payload.slice(0, 40));
    this.sent.set(payload, id);
    let task = this.tasks.get(id);
    if (!task) {
      const marker = payload;
      task = { id, marker, grants: [], created: false, finishedBy: null };
      this.tasks.set(id, task);
    }
    must(task.marker === payload, "the payload is unchanged", id, payload.slice(0, 40));
    return task;
  }

  /** Records the token of a claim response, whether or not the claim is durable yet. */
  tokenSeen(shard: number, token: number, claim: string): void {
    const name = `${shard}/${token}`;
    const before = this.tokens.get(name);
    must(before === undefined || before === claim, "lease tokens are unique", name, before, claim);
    this.tokens.set(name, claim);
  }

  granted(observed: ObservedGrant): void {
    const task = this.historyOf(observed.id, observed.payload);
    const { token, attempt, claimedMs, untilMs } = observed;
    must(attempt >= 1 && attempt <= observed.maxAttempts, "attempts", observed.id, attempt);
    const { finishedBy } = task;
    must(
      finishedBy === null || token <= finishedBy,
      "a finished task is not delivered",
      observed.id,
      token,
    );
    const at = task.grants.findIndex((other) => other.token >= token);
    must(
      at < 0 || task.grants[at]?.token !== token,
      "a task is granted once per token",
      observed.id,
      token,
    );
    const position = at < 0 ? task.grants.length : at;
    task.grants.splice(position, 0, { token, attempt, claimedMs, untilMs });
    for (let i = Math.max(1, position); i < Math.min(position + 2, task.grants.length); i++) {
      this.checkConsecutive(task, task.grants[i - 1] as Granted, task.grants[i] as Granted);
    }
  }

  private checkConsecutive(task: TaskHistory, before: Granted, after: Granted): void {
    const increases = after.attempt > before.attempt || this.mayRetry;
    const kept = this.abandoned.has(task.id) && after.attempt === before.attempt;
    must(
      increases || kept,
      "each claim increments the attempts",
      task.id,
      before.attempt,
      after.attempt,
    );
    if (this.touched.has(task.id) || this.touched.has(`${task.id} ${before.token}`)) return;
    const exclusive = after.claimedMs >= before.untilMs;
    must(exclusive, "a lease is exclusive", task.id, before.untilMs, after.claimedMs);
  }

  /**
   * Records a settle. Call before sending it.
   * @returns whether a newer token is known, in which case the node must reject the settle
   */
  willSettle(id: string, token: number, returnsTask: boolean): boolean {
    this.touched.add(token === 0 ? id : `${id} ${token}`);
    if (returnsTask) this.abandoned.add(id);
    const grants = this.tasks.get(id)?.grants ?? [];
    return token > 0 && grants.some((grant) => grant.token > token);
  }

  /**
   * Records that an acknowledged settle finished the task.
   * @param isDone - whether the task completed; otherwise a retry may follow
   */
  finished(id: string, token: number, isDone: boolean): void {
    const task = this.tasks.get(id);
    if (!task || (!isDone && this.mayRetry)) return;
    must(
      task.finishedBy === null || task.finishedBy === token,
      "a task finishes once",
      id,
      task.finishedBy,
    );
    task.finishedBy = token;
    const later = task.grants.find((grant) => grant.token > token);
    must(later === undefined, "a finished task is not delivered", id, later?.token);
  }

  /** Records a cancel, which may end the task's lease early. Call before sending it. */
  willCancel(id: string): void {
    this.touched.add(id);
  }

  canceled(id: string): void {
    const task = this.tasks.get(id);
    if (task && !this.mayRetry) task.finishedBy ??= Number.MAX_SAFE_INTEGER;
  }
}
