/**
 * Receives a snapshot from the leader. The files are written to a new generation next to the
 * current store, every record is verified, and the log is reset to start at the snapshot's index.
 * Only then does the replica switch to the new store.
 *
 *   idle → receiving (chunks in order) → verifying → installed, or discarded and idle again
 */

import type { StoreId } from "../../../common/base/brand.ts";
import { encodeWith } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import type { StoreCopier, StoreInstall } from "../../storage/store-copy.ts";
import type { AppliedPoint } from "../checkpoint.ts";
import type { GroupLink } from "./peer-link.ts";
import { shardFrames } from "./replica-frames.ts";
import {
  type SnapshotChunk,
  type SnapshotOffer,
  type SnapshotResponse,
  snapshotResponseCodec,
} from "./snapshot-frames.ts";

export interface SnapshotReceiverDeps extends Pick<Effects, "timers" | "logger"> {
  readonly link: GroupLink;
  readonly copier: StoreCopier;
  /** Returns the path of the next generation. */
  readonly nextPath: () => string;
  /** Returns the reason for rejecting an offer, or "" to accept it. */
  readonly rejection: (from: StoreId, point: AppliedPoint, bytes: number) => string;
  /** Returns whether the log already contains this entry, which makes the snapshot redundant. */
  readonly hasEntry: (point: AppliedPoint) => boolean;
  /**
   * Opens, verifies, prepares and closes the received store.
   * @throws StorageError, or the signal's reason once the snapshot is no longer needed
   */
  readonly prepare: (path: string, point: AppliedPoint, signal: AbortSignal) => Promise<void>;
  /** Restarts the replica from the received store. */
  readonly switchStore: (point: AppliedPoint) => void;
}

interface Transfer {
  readonly id: number;
  readonly from: StoreId;
  readonly offer: SnapshotOffer;
  readonly path: string;
  readonly install: StoreInstall;
  file: number;
  at: number;
  chunks: number;
  /** The tail of the chain that serializes writes. */
  writing: Promise<void>;
  timer: TimerHandle | null;
  /** Aborts the verification of a discarded transfer. */
  readonly verification: AbortController;
}

export class SnapshotReceiver {
  private readonly deps: SnapshotReceiverDeps;
  private transfer: Transfer | null = null;
  /** The removal of a discarded transfer. The next one uses the same path and must wait for it. */
  private cleanup: Promise<void> | null = null;
  /** The offer that waits for `cleanup`. */
  private waiting: SnapshotOffer | null = null;
  private stopped = false;

  constructor(deps: SnapshotReceiverDeps) {
    this.deps = deps;
  }

  onOffer(from: StoreId, offer: SnapshotOffer): void {
    const { deps } = this;
    const { point, files, transfer: id } = offer;
    if (this.stopped) return;
    if (deps.hasEntry(point)) {
      this.respond(from, id, "done", 0, "the log already has this entry");
      return;
    }
    let bytes = 0;
    for (const file of files) bytes += file.bytes;
    const rejection = deps.rejection(from, point, bytes);
    if (rejection !== "") {
      this.respond(from, id, "rejected", 0, rejection);
      return;
    }
    // The previous sender may be elected again and must not keep waiting for its old transfer.
    if (this.transfer) this.reject(this.transfer, "superseded by another snapshot");
    if (this.cleanup) {
      this.waiting = offer;
      void this.cleanup.then(() => {
        if (this.waiting === offer) this.onOffer(from, offer);
      });
      return;
    }
    this.waiting = null;
    const path = deps.nextPath();
    deps.logger.info("receiving a snapshot from the leader", { from, index: point.index, bytes });
    const transfer: Transfer = {
      id,
      from,
      offer,
      path,
      install: deps.copier.install(path),
      file: 0,
      at: 0,
      chunks: 0,
      writing: Promise.resolve(),
      timer: null,
      verification: new AbortController(),
    };
    this.transfer = transfer;
    this.resetTimeout(transfer);
    this.skipCompleteFiles(transfer);
    this.respond(from, id, "progress", 0, "");
  }

  onChunk(from: StoreId, onChunk: SnapshotChunk): void {
    const { transfer } = this;
    if (!transfer || transfer.from !== from || transfer.id !== onChunk.transfer) {
      // Without a response the sender would wait and could not serve other replicas.
      this.respond(from, onChunk.transfer, "rejected", 0, "no such transfer");
      return;
    }
    const file = transfer.offer.files[transfer.file];
    const { length } = onChunk.bytes;
    // An empty chunk makes no progress but would keep the transfer alive forever.
    const fits = file && length > 0 && onChunk.at + length <= file.bytes;
    if (!fits || onChunk.file !== transfer.file || onChunk.at !== transfer.at) {
      this.reject(transfer, "chunk out of order");
      return;
    }
    transfer.at += onChunk.bytes.length;
    transfer.chunks++;
    const { chunks } = transfer;
    this.resetTimeout(transfer);
    this.skipCompleteFiles(transfer);
    const isLast = transfer.file === transfer.offer.files.length;
    transfer.writing = transfer.writing
      .then(() => transfer.install.write(file, onChunk.bytes))
      .then(() => {
        if (this.transfer !== transfer) return undefined;
        if (isLast) return this.finish(transfer);
        this.respond(from, transfer.id, "progress", chunks, "");
        return undefined;
      })
      .catch((error: unknown) => this.reject(transfer, String(error)));
  }

  /** Advances to the next incomplete file. */
  private skipCompleteFiles(transfer: Transfer): void {
    const { files } = transfer.offer;
    while (transfer.file < files.length && transfer.at === files[transfer.file]?.bytes) {
      transfer.file++;
      transfer.at = 0;
    }
  }

  private async finish(transfer: Transfer): Promise<void> {
    const { deps } = this;
    const { install, path, from, id, offer, verification } = transfer;
    transfer.timer?.cancel();
    await install.finish();
    await deps.prepare(path, offer.point, verification.signal);
    if (this.transfer !== transfer || this.stopped) return;
    this.transfer = null;
    if (deps.hasEntry(offer.point)) install.discard();
    else deps.switchStore(offer.point);
    this.respond(from, id, "done", transfer.chunks, "");
  }

  private resetTimeout(transfer: Transfer): void {
    transfer.timer?.cancel();
    transfer.timer = this.deps.timers.after(constants.snapshotIdleMs, () => {
      if (this.transfer === transfer) this.reject(transfer, "the sender timed out");
    });
  }

  private reject(transfer: Transfer, reason: string): void {
    if (this.transfer !== transfer) return;
    this.discard(reason);
    this.respond(transfer.from, transfer.id, "rejected", transfer.chunks, reason);
  }

  private discard(reason: string): void {
    const { transfer } = this;
    if (!transfer) return;
    this.transfer = null;
    transfer.timer?.cancel();
    transfer.verification.abort();
    this.deps.logger.warn("discarding an incomplete snapshot", { from: transfer.from, reason });
    // Wait for the write or verification step that may be in progress.
    const removal = transfer.writing
      .catch(() => undefined)
      .then(() => transfer.install.discard())
      .finally(() => {
        if (this.cleanup === removal) this.cleanup = null;
      });
    this.cleanup = removal;
  }

  private respond(
    to: StoreId,
    transfer: number,
    kind: SnapshotResponse["kind"],
    chunks: number,
    reason: string,
  ): void {
    const body = encodeWith(snapshotResponseCodec, { transfer, kind, chunks, reason });
    // If the response is lost, the transfer times out.
    this.deps.link.sendBulk(to, shardFrames.snapshotResponse, [body]);
  }

  peerDisconnected(storeId: StoreId): void {
    if (this.transfer?.from === storeId) this.discard("the peer disconnected");
  }

  /** Resolves when no files of a transfer are left on disk. */
  async stop(): Promise<void> {
    this.stopped = true;
    if (this.transfer) this.reject(this.transfer, "the replica is stopping");
    await this.cleanup;
  }
}
