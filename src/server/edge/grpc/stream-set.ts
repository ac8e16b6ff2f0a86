/** The set of a server's streams: broadcasts, draining, and one shared sweep timer. */

import { status } from "@grpc/grpc-js";
import type { WireNode } from "../../../common/api/protobuf/events.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import type { Lease } from "../../router/admin/lease-holders.ts";
import type { LeaseCancellation, Router } from "../../router/router.ts";
import type { ProducerHandler } from "./producer-stream.ts";
import type { EndStatus } from "./status.ts";
import { WorkerHandler } from "./worker-stream.ts";

export type AnyStream = ProducerHandler | WorkerHandler;

const stopping: EndStatus = { code: status.UNAVAILABLE, details: "the node is stopping" };

interface StreamSetDeps extends Pick<Effects, "clock" | "timers"> {
  readonly router: Pick<Router, "health">;
}

export class StreamSet {
  private readonly streams = new Set<AnyStream>();
  /** Worker streams by tenant and worker id, for cancels. */
  private readonly workers = new Map<string, Set<WorkerHandler>>();
  private readonly deps: StreamSetDeps;
  private timer: TimerHandle | null = null;
  private isDraining = false;
  private whenEmpty: (() => void)[] = [];

  constructor(deps: StreamSetDeps) {
    this.deps = deps;
  }

  /** The status with which new streams are rejected, or null if they are accepted. */
  get rejection(): EndStatus | null {
    return this.isDraining ? stopping : null;
  }

  /** Open streams of each service. */
  get counts(): { readonly producer: number; readonly worker: number } {
    let worker = 0;
    for (const stream of this.streams) if (stream instanceof WorkerHandler) worker++;
    return { producer: this.streams.size - worker, worker };
  }

  add(stream: AnyStream): void {
    this.streams.add(stream);
  }

  delete(stream: AnyStream): void {
    this.streams.delete(stream);
    if (stream instanceof WorkerHandler) this.unindexWorker(stream);
    if (this.streams.size > 0) return;
    for (const resolve of this.whenEmpty) resolve();
    this.whenEmpty = [];
  }

  /** Indexes a worker stream once its tenant and worker id are known. */
  indexWorker(stream: WorkerHandler): void {
    const key = workerKey(stream);
    const set = this.workers.get(key) ?? new Set();
    set.add(stream);
    this.workers.set(key, set);
  }

  holderOf(lease: Lease): WorkerHandler | undefined {
    return [...(this.workers.get(workerKey(lease)) ?? [])].findLast((stream) =>
      stream.holds(lease),
    );
  }

  workersOf(tenant: string): WorkerHandler[] {
    const streams = [...this.workers.values()].flatMap((same) => [...same]);
    return streams.filter((stream) => stream.tenant === tenant && stream.core.isOpen);
  }

  notifyCancel(notice: LeaseCancellation): void {
    for (const stream of this.workers.get(workerKey(notice)) ?? []) stream.notifyCancel(notice);
  }

  recallBuffered(): void {
    for (const stream of this.streams) if (stream instanceof WorkerHandler) stream.recallBuffered();
  }

  sendCluster(nodes: readonly WireNode[]): void {
    for (const stream of this.streams) stream.core.sendCluster(nodes);
  }

  /** Checks every stream once per `grpcSweepMs`, until `close`, and calls `onSweep` each time. */
  startSweeps(onSweep: () => void): void {
    this.timer = this.deps.timers.after(constants.grpcSweepMs, () => {
      const nowMs = this.deps.clock.monotonicMs();
      for (const stream of this.streams) {
        stream.core.check(nowMs);
        if (!(stream instanceof WorkerHandler)) continue;
        stream.notifyPaused();
        // Breakers, new limits and mirrored settings do not reach `Router.onSettings`.
        stream.recallBuffered();
        stream.initialLeases.sweep();
        stream.resumeClaims();
      }
      if (this.isDraining) this.drainStreams();
      onSweep();
      this.startSweeps(onSweep);
    });
  }

  /** Resolves when the last stream has ended. */
  drain(): Promise<void> {
    this.isDraining = true;
    this.drainStreams();
    if (this.streams.size === 0) return Promise.resolve();
    return new Promise((resolve) => this.whenEmpty.push(resolve));
  }

  /**
   * Called on every sweep, because a leadership transfer that failed at first may have succeeded
   * since.
   */
  private drainStreams(): void {
    const { isLeader } = this.deps.router.health();
    for (const stream of this.streams) stream.drain(isLeader);
  }

  close(): void {
    this.isDraining = true;
    this.timer?.cancel();
    this.timer = null;
    for (const stream of this.streams) stream.core.end(stopping);
  }

  private unindexWorker(stream: WorkerHandler): void {
    const key = workerKey(stream);
    const set = this.workers.get(key);
    set?.delete(stream);
    if (set?.size === 0) this.workers.delete(key);
  }
}

function workerKey(of: { readonly tenant: string; readonly workerId: string }): string {
  return `${of.tenant} ${of.workerId}`;
}
