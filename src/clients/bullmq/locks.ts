/** BullMQ's locks, which are leases. A lock's token is known to the server as a part of the worker id. */

import type { QueueTaskRecord, TransactionResultRecord } from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { type Connection, unchanged } from "./connection.ts";
import { errorOfResult, jobErrors } from "./errors.ts";
import { jobIdOf, lockHolderOf, referenceOf, valueKeys } from "./job-codec.ts";

/** A leased job, and the proof of its lease. */
export interface Lock {
  readonly task: QueueTaskRecord;
  readonly workerId: string;
  readonly leaseToken?: string;
  /** Set only under a fake clock. */
  processedOn?: number;
}

/** A job that this backend has claimed. */
export interface HeldJob extends Lock {
  readonly leaseToken: string;
  /** When the claim's response arrived, in monotonic ms. */
  readonly claimedMs: number;
  /** BullMQ's token; undefined until the worker takes the job. */
  token: string | undefined;
}

/** The token with which BullMQ skips the check of a lock. */
export const anyToken = "0";

export function proofOf({ leaseToken, workerId }: Lock) {
  return leaseToken === undefined ? { workerId } : { leaseToken };
}

export function errorOfLock(
  result: TransactionResultRecord,
  jobId: string,
  command: string,
): Error {
  if (result.code === "not_found") return jobErrors.missing(jobId, command);
  if (result.code !== "lease_lost") return errorOfResult(result);
  return (result.state === "leased" ? jobErrors.lockMismatch : jobErrors.unlocked)(jobId, command);
}

export class Locks {
  private readonly connection: Connection;
  private readonly held = new Map<string, HeldJob>();
  /** The position in the event log up to which expired leases were looked for. */
  private stalledCursor: string | undefined;

  constructor(connection: Connection) {
    this.connection = connection;
  }

  get size(): number {
    return this.held.size;
  }

  add(task: QueueTaskRecord, workerId: string, leaseToken: string, claimedMs: number): HeldJob {
    // Jobs that another process settles stay here. Any job can also be found by reading it.
    if (this.held.size === constants.bullmqHeldJobs) {
      this.held.delete(this.held.keys().next().value as string);
    }
    const held = { task, workerId, leaseToken, claimedMs, token: undefined };
    this.held.set(jobIdOf(task), held);
    return held;
  }

  delete(jobId: string): void {
    this.held.delete(jobId);
  }

  /** Returns the lock without a request, if this backend has claimed the job under this token. */
  own(jobId: string, token: string): Lock | undefined {
    const held = this.held.get(jobId);
    return held?.token === token ? held : undefined;
  }

  /** Returns the lock of a job that any process may have claimed. @throws BullMQ's errors */
  async find(jobId: string, token: string, command: string): Promise<Lock> {
    const task = await this.connection.readTask(jobId);
    if (task === null) throw jobErrors.missing(jobId, command);
    const { workerId = "" } = task;
    if (task.state !== "leased") {
      throw token === anyToken
        ? jobErrors.notInState(jobId, command, "active")
        : jobErrors.unlocked(jobId, command);
    }
    // The slots of a worker share a holder, so only this map tells their tokens apart.
    const held = this.held.get(jobId);
    const isOtherSlot = held?.workerId === workerId && held.token !== token;
    const isHolder = !isOtherSlot && workerId.endsWith(`/${lockHolderOf(`${token}`)}`);
    if (token !== anyToken && !isHolder) throw jobErrors.lockMismatch(jobId, command);
    return { task, workerId };
  }

  /** @returns whether the token still held the lock */
  async extend(jobId: string, token: string, leaseSeconds: number): Promise<boolean> {
    const lock = this.own(jobId, token) ?? (await this.find(jobId, token, "").catch(unlessLost));
    if (lock === undefined || token === anyToken) return false;
    const extend = { op: "extend", ...referenceOf(jobId), ...proofOf(lock), leaseSeconds } as const;
    const result = await this.connection.session.transact({ operations: [extend] });
    if (result.code === "lease_lost" || result.code === "not_found") return false;
    if (result.code !== undefined) throw errorOfResult(result);
    return true;
  }

  /**
   * Returns the jobs whose locks have expired, and which no worker has reported yet. The server has
   * already returned them to the queue.
   */
  async takeStalled(): Promise<string[]> {
    const { connection } = this;
    const key = valueKeys.stalledCursor;
    const reported = await connection.readValue(key);
    const after = laterCursor(this.stalledCursor ?? "0", reported?.value ?? "0");
    const query = { after, operation: "leaseExpiry" };
    const { events, cursor } = await connection.query("readEventLog", query);
    if (events.length > 0) {
      const put = { op: "put", key, value: cursor } as const;
      const conditions = [unchanged(key, reported)];
      if (!(await connection.attempt({ conditions, operations: [put] }))) return [];
    }
    this.stalledCursor = cursor;
    return events.map(({ taskId, externalId }) => jobIdOf({ id: taskId, externalId }));
  }
}

function unlessLost(error: unknown): undefined {
  if (typeof (error as { readonly code?: unknown }).code === "number") return undefined;
  throw error;
}

function laterCursor(one: string, other: string): string {
  return one.localeCompare(other, "en", { numeric: true }) < 0 ? other : one;
}
