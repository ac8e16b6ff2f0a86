/**
 * Sends a snapshot to another replica: a copy of the store's files taken between two batches,
 * streamed in chunks while writes continue. Each shard runs one transfer at a time, with a small
 * window of chunks in flight to limit memory on both sides.
 *
 *   idle → sending (offer, then chunks as the receiver acknowledges them) → idle
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import type { GroupCommit } from "../../storage/group-commit.ts";
import type { StoreCopier, StoreCopy } from "../../storage/store-copy.ts";
import type { AppliedPoint } from "../checkpoint.ts";
import type { GroupLink } from "./peer-link.ts";
import { shardFrames } from "./replica-frames.ts";
import { encodeChunk, encodeOffer, type SnapshotResponse } from "./snapshot-frames.ts";

export interface SnapshotSenderDeps extends Pick<Effects, "timers" | "random" | "logger"> {
  readonly link: GroupLink;
  readonly commit: Pick<GroupCommit, "betweenWrites">;
  readonly copier: StoreCopier;
  readonly storePath: string;
  /** Returns the log position of the last durable checkpoint. */
  readonly savedPoint: () => AppliedPoint | null;
  readonly offered: (to: StoreId, bytes: number) => void;
  /** If absent, the rate is unlimited. */
  readonly pacer?: SnapshotPacer | undefined;
  readonly finished: (to: StoreId, ok: boolean) => void;
}

/** A member that does not take its copy of a shard. */
export interface CopyRefusal {
  readonly storeId: StoreId;
  readonly reason: string;
  /** Whether the last attempt failed only after data had been sent. */
  readonly isCostly?: boolean | undefined;
}

export interface SnapshotStatus {
  /** The transfer that its receiver has accepted. */
  readonly transfer?: { readonly sentBytes: number; readonly totalBytes: number } | undefined;
  /** The members to which transfers keep failing. */
  readonly refusals: readonly CopyRefusal[];
  /** Why transfers keep failing on this side. */
  readonly ownError?: string | undefined;
}

/** Limits the rate of all snapshots that a process sends. */
export class SnapshotPacer {
  private readonly deps: Pick<Effects, "clock" | "timers">;
  private readonly rate: () => number;
  /** The monotonic time at which the next chunk may be sent, ms. */
  private nextMs = 0;

  /** @param rate - returns the current limit in bytes per second; 0 means unlimited */
  constructor(deps: SnapshotPacer["deps"], rate: () => number) {
    this.deps = deps;
    this.rate = rate;
  }

  private get bytesPerSecond(): number {
    return this.rate() || Number.POSITIVE_INFINITY;
  }

  /** The size of a chunk, bytes. At a low rate it is small, so that no transfer times out. */
  get chunkBytes(): number {
    return Math.min(constants.snapshotChunkBytes, Math.ceil(this.bytesPerSecond / 4));
  }

  /** Calls back when the rate allows a chunk of this size. */
  schedule(bytes: number, send: () => void): void {
    const now = this.deps.clock.monotonicMs();
    const waitMs = this.nextMs - now;
    this.nextMs = Math.max(now, this.nextMs) + (1000 * bytes) / this.bytesPerSecond;
    if (waitMs < 1) send();
    else this.deps.timers.after(waitMs, send);
  }
}

interface Transfer {
  readonly id: number;
  readonly to: StoreId;
  copy: StoreCopy | null;
  /** The position of the next chunk. */
  file: number;
  at: number;
  sent: number;
  written: number;
  reading: boolean;
  timer: TimerHandle | null;
  isAccepted: boolean;
  sentBytes: number;
  totalBytes: number;
}

/** The side that made a transfer fail. */
type Culprit = "receiver" | "sender";

/** The consecutive failed transfers to one member. */
interface Failures {
  readonly count: number;
  readonly reason: string;
  readonly culprit: Culprit;
  readonly isCostly: boolean;
  isPaused: boolean;
  timer: TimerHandle;
}

export class SnapshotSender {
  private readonly deps: SnapshotSenderDeps;
  private transfer: Transfer | null = null;
  private readonly failures = new Map<StoreId, Failures>();

  constructor(deps: SnapshotSenderDeps) {
    this.deps = deps;
  }

  status(): SnapshotStatus {
    const accepted = this.transfer?.isAccepted ? this.transfer : undefined;
    const lasting = [...this.failures].filter(
      ([to, { count }]) => count >= constants.snapshotAttempts && to !== accepted?.to,
    );
    return {
      transfer: accepted && { sentBytes: accepted.sentBytes, totalBytes: accepted.totalBytes },
      refusals: lasting.flatMap(([storeId, { reason, culprit, isCostly }]) =>
        culprit === "receiver" ? { storeId, reason, isCostly } : [],
      ),
      ownError: lasting.find(([, { culprit }]) => culprit === "sender")?.[1].reason,
    };
  }

  /** Starts a transfer. Returns false if another one is in progress, or after repeated failures. */
  send(to: StoreId): boolean {
    const failures = this.failures.get(to);
    if (this.transfer || failures?.isPaused) return false;
    failures?.timer.cancel();
    const { random, commit } = this.deps;
    const id = Math.floor(random.unit() * Number.MAX_SAFE_INTEGER);
    const transfer: Transfer = {
      id,
      to,
      copy: null,
      file: 0,
      at: 0,
      sent: 0,
      written: 0,
      reading: false,
      timer: null,
      isAccepted: false,
      sentBytes: 0,
      totalBytes: 0,
    };
    this.transfer = transfer;
    this.resetTimeout(transfer, constants.snapshotIdleMs);
    commit.betweenWrites(() => {
      this.offer(transfer);
      return transfer.copy?.captured;
    });
    return true;
  }

  private offer(transfer: Transfer): void {
    if (this.transfer !== transfer) return;
    const { copier, storePath, link, savedPoint, logger } = this.deps;
    const point = savedPoint();
    if (!point) {
      this.finish(false, "no checkpoint yet");
      return;
    }
    let copy: StoreCopy;
    try {
      copy = copier.copy(storePath);
    } catch (error) {
      // Not fatal: the local store is intact, and the follower gets a later snapshot.
      this.finish(false, String(error), "sender");
      return;
    }
    transfer.copy = copy;
    const { id, to } = transfer;
    let bytes = 0;
    for (const file of copy.files) bytes += file.bytes;
    transfer.totalBytes = bytes;
    logger.info("sending a snapshot", { to, index: point.index, bytes });
    this.deps.offered(to, bytes);
    const offer = encodeOffer({ transfer: id, point, files: copy.files });
    if (!link.sendBulk(to, shardFrames.snapshotOffer, [offer])) this.finish(false, "not connected");
    else this.resetTimeout(transfer, constants.snapshotOfferMs);
  }

  onResponse(from: StoreId, response: SnapshotResponse): void {
    const { transfer } = this;
    if (!transfer || transfer.to !== from || transfer.id !== response.transfer) return;
    if (response.kind !== "progress") {
      this.finish(response.kind === "done", response.reason, "receiver");
      return;
    }
    transfer.isAccepted = true;
    transfer.written = Math.max(transfer.written, response.chunks);
    this.resetTimeout(transfer, constants.snapshotIdleMs);
    this.sendMore(transfer);
  }

  private sendMore(transfer: Transfer): void {
    const { copy } = transfer;
    if (!copy || transfer.reading || transfer !== this.transfer) return;
    if (transfer.sent - transfer.written >= constants.snapshotChunksInFlight) return;
    let file = copy.files[transfer.file];
    while (file && transfer.at >= file.bytes) {
      transfer.file++;
      transfer.at = 0;
      file = copy.files[transfer.file];
    }
    if (!file) return;
    transfer.reading = true;
    const { pacer } = this.deps;
    copy
      .read(file, transfer.at, pacer?.chunkBytes ?? constants.snapshotChunkBytes)
      .then((bytes) => {
        if (pacer) pacer.schedule(bytes.length, () => this.sendChunk(transfer, bytes));
        else this.sendChunk(transfer, bytes);
      })
      .catch((error: unknown) => {
        if (this.transfer === transfer) this.finish(false, String(error), "sender");
      });
  }

  private sendChunk(transfer: Transfer, bytes: Buffer): void {
    transfer.reading = false;
    if (this.transfer !== transfer) return;
    const { id, to, file, at } = transfer;
    const parts = encodeChunk({ transfer: id, file, at, bytes });
    if (!this.deps.link.sendBulk(to, shardFrames.snapshotChunk, parts)) {
      // The channel is full or the peer has disconnected. The in-flight chunks will show which.
      this.deps.link.whenBulkBelow(to, constants.snapshotChunkBytes, () => this.sendMore(transfer));
      return;
    }
    transfer.at += bytes.length;
    transfer.sentBytes += bytes.length;
    transfer.sent++;
    this.sendMore(transfer);
  }

  /** Aborts the transfer if it makes no progress within `timeoutMs`. */
  private resetTimeout(transfer: Transfer, timeoutMs: number): void {
    transfer.timer?.cancel();
    transfer.timer = this.deps.timers.after(timeoutMs, () => {
      if (this.transfer === transfer) this.finish(false, "the receiver timed out", "receiver");
    });
  }

  peerDisconnected(storeId: StoreId): void {
    if (this.transfer?.to === storeId) this.finish(false, "the peer disconnected");
  }

  /** @param culprit - absent if a failure says nothing about the next attempt */
  private finish(ok: boolean, reason: string, culprit?: Culprit): void {
    const { transfer } = this;
    if (!transfer) return;
    this.transfer = null;
    transfer.timer?.cancel();
    transfer.copy?.close();
    const { to } = transfer;
    if (ok) this.deps.logger.info("snapshot sent", { to });
    else this.deps.logger.warn("snapshot transfer failed", { to, reason });
    if (!ok && culprit) this.recordFailure(transfer, reason, culprit);
    else this.failures.delete(to);
    this.deps.finished(to, ok);
  }

  private recordFailure({ to, sentBytes }: Transfer, reason: string, culprit: Culprit): void {
    const { timers } = this.deps;
    const { snapshotAttempts, snapshotRetryMs } = constants;
    const count = (this.failures.get(to)?.count ?? 0) + 1;
    const timer = timers.after(snapshotRetryMs, () => {
      failures.isPaused = false;
      failures.timer = timers.after(2 * snapshotRetryMs, () => this.failures.delete(to));
    });
    const isPaused = count >= snapshotAttempts;
    const failures = { count, reason, culprit, isCostly: sentBytes > 0, isPaused, timer };
    this.failures.set(to, failures);
  }

  stop(): void {
    for (const { timer } of this.failures.values()) timer.cancel();
    this.transfer?.timer?.cancel();
    this.transfer?.copy?.close();
    this.transfer = null;
  }
}
