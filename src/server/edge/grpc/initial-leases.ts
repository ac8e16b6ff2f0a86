/**
 * Extends the initial leases of a worker stream. A delivery can be lost with its connection or its
 * node, so a worker that sends receipts is granted at most `initialLeaseMs`. Its first heartbeat
 * normally extends that, but a handler that blocks the event loop prevents the heartbeat. The node
 * therefore extends the leases that it knows to have arrived:
 *
 * 1. A frame asks for a receipt, which the worker writes to its socket before it starts a handler.
 * 2. A receipt costs a system call on each side, so a frame that follows the previous one within
 *    `grpcReceiptMs` asks for none. It is presumed to arrive unless the stream closes.
 * 3. Leases that are still held two ticks later are extended. Most tasks are settled by then, and
 *    cost nothing.
 *
 * A worker that prefetches by itself starts a task of its buffer only after the node has confirmed
 * that. The node releases the other tasks if the stream closes, or at the second sweep after their
 * delivery, and confirms no start from then on. Without the confirmation it could not tell a blocked
 * or dead worker from one whose report was lost, and which is running the task. It also releases them
 * if one of them is updated, or if its queue has been paused or limited since the claim.
 */
import type { LeaseTerms } from "../../../common/api/protobuf/task-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import type { Grant } from "../../../common/base/task/grant.ts";
import { leaseSecondsIn } from "../../../common/base/task/metadata.ts";
import { initialLeaseMs } from "../../../common/base/task/provisional-lease.ts";
import type { Router, SettleBatch } from "../../router/router.ts";
import { isLeaseGone, type UnstartedTask } from "./releases.ts";
import type { StreamLeases } from "./stream-leases.ts";

export interface InitialLeaseDeps {
  readonly clock: Clock;
  readonly router: Pick<Router, "queueSettings" | "mayPrefetch">;
  readonly held: StreamLeases;
  newBatch(): SettleBatch;
  release(tasks: readonly UnstartedTask[]): void;
}

/** The lease that a Ready asked for. */
export interface RequestedLease {
  readonly fullMs: number;
  /** Whether `fullMs` is the server's default, which a task's or queue's setting overrides. */
  readonly usesDefaultLease: boolean;
  /** The position in the frame from which the worker reports the starts of tasks, if it does. */
  readonly bufferFrom?: number | undefined;
}

/** The last frame of a worker that reports starts. */
interface BufferedFrame {
  readonly grants: readonly Pick<Grant, "tenant" | "queue" | "ids" | "count" | "leaseToken">[];
  /** The number of tasks at its beginning that may have started. */
  started: number;
  /** Whether a sweep has passed since it was sent. */
  isDue: boolean;
}

interface Extension {
  readonly id: Buffer;
  readonly token: number;
  readonly fullMs: number;
}

/** The receipts that a stream can owe. Further frames keep their initial leases until a heartbeat. */
const pendingReceiptsMax = 1024;

export class InitialLeases {
  /** Whether the worker declared so in its Hello. Otherwise every frame is presumed to arrive. */
  sendsReceipts = false;
  private readonly deps: InitialLeaseDeps;
  /** Frames are numbered from 1. These are the last that was sent, confirmed, and presumed. */
  private sent = 0;
  private confirmed = 0;
  private presumed = 0;
  /** The frames whose receipts have not arrived yet, oldest first. */
  private readonly pendingReceipts: number[] = [];
  private sentAtMs = Number.NEGATIVE_INFINITY;
  /** The last frame that had arrived at the previous tick. */
  private due = 0;
  /** The last frame whose leases need no extension any more. */
  private extended = 0;
  private sweeps = 0;
  private buffered: BufferedFrame | null = null;

  constructor(deps: InitialLeaseDeps) {
    this.deps = deps;
  }

  /** Records the leases of a frame that is about to be sent. */
  deliver(grants: readonly Grant[], requested: RequestedLease): LeaseTerms | undefined {
    const { held, clock } = this.deps;
    const frame = ++this.sent;
    const lengths: number[] = [];
    let hasInitialLease = false;
    for (const grant of grants) {
      // The shard's time, because this node's clock may be wrong.
      const { leaseToken: token, leaseUntilMs: untilMs, updatedAtMs: nowMs } = grant;
      const lengthMs = requested.usesDefaultLease
        ? this.defaultLeaseMs(grant, requested)
        : requested.fullMs;
      if (requested.usesDefaultLease) lengths.push(lengthMs);
      const fullMs = lengthMs > untilMs - nowMs ? lengthMs : 0;
      hasInitialLease ||= fullMs > 0;
      const lease = { token, untilMs, nowMs, fullMs, frame: fullMs > 0 ? frame : 0 };
      for (let i = 0; i < grant.count; i++) {
        held.set(grant.ids, i * 16, lease);
        // The worker's own heartbeat must confirm a last attempt (common/base/task/provisional-lease.ts).
        const isLast = (grant.attempts[i] as number) >= (grant.maxAttempts[i] as number);
        if (isLast) held.extend(grant.ids, i * 16, untilMs);
      }
    }
    if (requested.bufferFrom !== undefined) {
      // Without their payloads, which need not stay in memory.
      const leases = grants.map(({ tenant, queue, ids, count, leaseToken }) => ({
        tenant,
        queue,
        ids,
        count,
        leaseToken,
      }));
      this.buffered = { grants: leases, started: requested.bufferFrom, isDue: false };
    }
    const nowMs = clock.monotonicMs();
    const isBusy = nowMs - this.sentAtMs < constants.grpcReceiptMs;
    this.sentAtMs = nowMs;
    if (hasInitialLease && (isBusy || !this.sendsReceipts)) this.presumed = frame;
    if (!this.sendsReceipts) return undefined;
    const needsReceipt =
      hasInitialLease && !isBusy && this.pendingReceipts.length < pendingReceiptsMax;
    if (needsReceipt) this.pendingReceipts.push(frame);
    return { needsReceipt, fullMs: lengths };
  }

  /** Returns 0 if the shard has granted the full length, and the worker is not sent it. */
  private defaultLeaseMs({ tenant, queue, metadata }: Grant, { fullMs }: RequestedLease): number {
    if (!this.sendsReceipts && fullMs > initialLeaseMs) return 0;
    const seconds =
      leaseSecondsIn(metadata?.[0]) ?? this.deps.router.queueSettings(tenant, queue)?.leaseSeconds;
    return seconds === undefined ? fullMs : Math.ceil(seconds * 1000);
  }

  /** Confirms the oldest frame that asked for a receipt. Later ones may still be in flight. */
  onReceipt(): void {
    this.confirmed = this.pendingReceipts.shift() ?? this.confirmed;
  }

  /** Returns whether the worker may start the first `count` tasks of the last frame. */
  onStart(count: number): boolean {
    const { buffered } = this;
    if (buffered === null) return false;
    if (!this.mayStart(buffered, count)) {
      this.releaseUnstarted();
      return false;
    }
    buffered.started = Math.max(buffered.started, count);
    return true;
  }

  /** Returns whether the queues of the unstarted tasks before the position `to` still allow a prefetch. */
  private mayStart({ grants, started }: BufferedFrame, to: number): boolean {
    let position = 0;
    let allowed = "";
    for (const { tenant, queue, count } of grants) {
      if (position >= to) break;
      position += count;
      if (position <= started || queue === allowed) continue;
      if (!this.deps.router.mayPrefetch(tenant, queue)) return false;
      allowed = queue;
    }
    return true;
  }

  /** Called when a task of the stream was updated. Releases the buffer if that has its old contents. */
  onUpdate(id: Uint8Array): void {
    if (this.buffered === null) return;
    const { grants, started } = this.buffered;
    const unstarted = grants
      .flatMap(({ ids, count }) =>
        Array.from({ length: count }, (_, i) => ids.subarray(16 * i, 16 * i + 16)),
      )
      .slice(started);
    if (unstarted.some((other) => other.equals(id))) this.releaseUnstarted();
  }

  /**
   * Called when a worker's heartbeat is submitted. An extension after it could shorten the lease.
   * @param extendMs - 0 for the length of the claim
   * @returns the length to submit, because the shard knows only the initial length of the claim
   */
  onHeartbeat(id: Uint8Array, token: number, extendMs: number): number {
    const fullMs = this.deps.held.setRenewing(id, token, true);
    return extendMs || fullMs;
  }

  /** Called when a worker's heartbeat has failed, but its lease may still be held. */
  onHeartbeatFailed(id: Uint8Array, token: number): void {
    if (this.deps.held.setRenewing(id, token, false) > 0) this.extended = 0;
  }

  /** Called on every sweep. */
  sweep(): void {
    if (this.buffered?.isDue === false) this.buffered.isDue = true;
    else this.releaseUnstarted();
    if (++this.sweeps % constants.grpcInitialLeaseSweeps !== 0) return;
    this.extend(this.due);
    this.due = Math.max(this.confirmed, this.presumed);
  }

  /** Called when the stream has closed, and its leases remain. */
  onClosed(): void {
    this.releaseUnstarted();
    this.extend(this.confirmed);
  }

  private releaseUnstarted(): void {
    const { buffered } = this;
    if (buffered === null) return;
    this.buffered = null;
    const { held, release } = this.deps;
    const unstarted: UnstartedTask[] = [];
    let position = 0;
    for (const { ids, count, leaseToken } of buffered.grants) {
      for (let at = 0; at < count * 16; at += 16) {
        if (position++ < buffered.started || held.token(ids, at) !== leaseToken) continue;
        unstarted.push({ ids, at, token: leaseToken });
        held.delete(ids, at);
      }
    }
    release(unstarted);
  }

  /** Extends the initial leases of the frames up to this one. */
  private extend(frame: number): void {
    if (frame <= this.extended) return;
    this.extended = frame;
    const all: Extension[] = [];
    this.deps.held.forEachInitialLease(frame, (id, token, fullMs) =>
      all.push({ id, token, fullMs }),
    );
    for (let at = 0; at < all.length; at += constants.sliceTasks) {
      this.send(all.slice(at, at + constants.sliceTasks));
    }
  }

  private send(extensions: readonly Extension[]): void {
    const { held, newBatch } = this.deps;
    const batch = newBatch();
    for (const { id, token, fullMs } of extensions) batch.heartbeat(id, 0, token, fullMs);
    batch.send(({ codes, times }) => {
      for (const [i, { id, token }] of extensions.entries()) {
        if (held.token(id, 0) !== token) continue;
        if (codes[i] === 0) held.extend(id, 0, times[i] as number);
        else if (isLeaseGone(codes[i] as number)) held.extend(id, 0, held.endMs(id, 0));
        // The next tick tries again.
        else this.extended = 0;
      }
    });
  }
}
