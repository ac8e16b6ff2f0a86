/**
 * Keeps a restarted node from serving before it has compared its placement table with its peers'.
 * Otherwise:
 * 1. Nodes A and B are down, and a shard is recovered without them.
 * 2. Both start, connect to each other first, and elect a leader of the former group.
 * 3. It acknowledges writes, which they discard a moment later, when the new table arrives.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import type { Transport } from "../../../engine/transport/transport.ts";
import type { ClusterMembership } from "../cluster.ts";

export interface StartupCheckDeps {
  readonly clock: Clock;
  readonly cluster: Pick<ClusterMembership, "members" | "peer" | "map">;
  readonly transport: Pick<Transport, "contacts">;
}

export class StartupCheck {
  private readonly deps: StartupCheckDeps;
  private untilMs = Number.POSITIVE_INFINITY;
  private isDone: boolean;

  /** @param isNew - whether the node starts without data, so that it has nothing outdated */
  constructor(deps: StartupCheckDeps, isNew: boolean) {
    this.deps = deps;
    this.isDone = isNew;
  }

  /** Call it when the node begins to dial. */
  start(): void {
    this.untilMs = this.deps.clock.monotonicMs() + constants.startupCheckMs;
  }

  /** Returns why this node must not serve yet; "" if it may. */
  suspension(): string {
    if (this.isDone) return "";
    const { clock, cluster, transport } = this.deps;
    const contacts = transport.contacts();
    const awaited = cluster.members().filter(({ nodeId }) => {
      const peer = cluster.peer(nodeId);
      if (!peer) return (contacts.get(nodeId) ?? "other") === "other";
      const version = cluster.map.announcementOf(peer.storeId)?.tableVersion ?? Infinity;
      return version > cluster.map.version;
    });
    this.isDone = awaited.length === 0 || clock.monotonicMs() >= this.untilMs;
    const names = awaited.map(({ nodeId }) => nodeId).join(", ");
    return this.isDone ? "" : `starting: waiting for the placement table of ${names}`;
  }
}
