/** Measures the offset of each peer's wall clock from this node's. */
import { ByteReader, ByteWriter } from "../../common/base/bytes.ts";
import type { Clock } from "../../common/base/effects.ts";
import type { PeerState } from "../../engine/transport/transport.ts";
import type { PeerRequest, RpcCallback } from "../router/remote/rpc-client.ts";

/**
 * Slower responses are ignored, because the peer may have read its clock at any time in between.
 */
const roundTripMsMax = 500;
/** The shortest interval between the polls of `aheadOf`, ms. */
const refreshMs = 250;

export interface PeerClocksDeps {
  readonly clock: Clock;
  readonly peers: () => readonly PeerState[];
  /** Requests the wall clock of a connected peer. */
  readonly request: (to: PeerState["storeId"], callback: RpcCallback) => void;
}

export class PeerClocks {
  private readonly deps: PeerClocksDeps;
  private readonly offsets = new Map<string, number>();
  private refreshAtMs = Number.NEGATIVE_INFINITY;

  constructor(deps: PeerClocksDeps) {
    this.deps = deps;
  }

  /** How far each peer's clock is ahead of this node's, ms, by node id. */
  get ahead(): ReadonlyMap<string, number> {
    return this.offsets;
  }

  /** Returns `ahead` for these nodes, with null where it is unknown, and polls for later calls. */
  aheadOf(nodeIds: readonly string[]): readonly (number | null)[] {
    const nowMs = this.deps.clock.monotonicMs();
    if (nodeIds.length > 0 && nowMs >= this.refreshAtMs) {
      this.refreshAtMs = nowMs + refreshMs;
      this.poll();
    }
    return nodeIds.map((nodeId) => this.offsets.get(nodeId) ?? null);
  }

  /** Polls all connected peers and forgets disconnected ones. */
  poll(): void {
    const connected = this.deps.peers().filter((peer) => peer.connected);
    const names = new Set(connected.map(({ nodeId }) => nodeId));
    for (const name of this.offsets.keys()) if (!names.has(name)) this.offsets.delete(name);
    for (const { nodeId, storeId } of connected) this.measure(nodeId, storeId);
  }

  private measure(nodeId: string, storeId: PeerState["storeId"]): void {
    const { clock } = this.deps;
    const fromMs = clock.monotonicMs();
    this.deps.request(storeId, {
      done: (body) => {
        const tookMs = clock.monotonicMs() - fromMs;
        if (tookMs > roundTripMsMax || body.length < 8) return;
        const theirMs = new ByteReader(body).u64();
        this.offsets.set(nodeId, theirMs + tookMs / 2 - clock.wallMs());
      },
      // The next round measures again.
      failed: () => undefined,
    });
  }
}

/** Replies to a peer's request for this node's wall clock. */
export function replyWithClock(clock: Clock, request: PeerRequest): void {
  const out = new ByteWriter(8);
  out.u64(Math.round(clock.wallMs()));
  request.reply([out.finish()]);
}
