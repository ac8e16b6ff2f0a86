/**
 * Prevents two clusters from serving under one configuration.
 *
 * A restored or recovered node, like a former standalone node, founds a cluster of which it is the
 * only voter. Raft lets it lead alone, even while the other nodes in `raft.peers` still run the
 * cluster that it came from. Until its cluster has other voters, this node therefore serves
 * only if:
 * 1. a majority of the configured nodes is connected and in its cluster; or else
 * 2. it has dialed every configured node, none is running in another cluster, and either a majority
 *    is connected, or the others refuse connections and were not last seen in another cluster.
 * Once it serves, only a node of another cluster stops it; losing contact does not.
 *
 * Nodes with other voters are never suspended: Raft's quorum already covers them, and a stray node
 * must not stop a healthy cluster.
 */
import type { Logger } from "../../common/base/effects.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { ClusterFile, SoleBootstrap } from "../../engine/storage/cluster-file.ts";
import type { NodeAddress, Transport } from "../../engine/transport/transport.ts";

export interface SplitBrainDeps {
  readonly nodeId: string;
  /** raft.peers without this node. */
  readonly peers: readonly NodeAddress[];
  readonly transport: Pick<Transport, "contacts" | "peers">;
  readonly shards: readonly (Pick<Shard, "group"> | null)[];
  readonly logger: Logger;
  /** Returns null until the node has joined a cluster. */
  readonly file: () => ClusterFile | null;
  /** Replaces the cluster file durably. */
  readonly save: (file: ClusterFile) => void;
  /** Returns the node ids of the other members. */
  readonly members: () => readonly string[];
  /** Returns whether some shard has moved off this node, which proves that others have joined. */
  readonly isSpread?: () => boolean;
}

export class SplitBrainGuard {
  private readonly deps: SplitBrainDeps;
  /** The last result of `suspension`; null before the first. */
  private reason: string | null = null;

  constructor(deps: SplitBrainDeps) {
    this.deps = deps;
  }

  /** Returns the configured nodes that this node still expects. They may join at any time. */
  awaited(): readonly NodeAddress[] {
    const soleBootstrap = this.deps.file()?.soleBootstrap;
    return soleBootstrap
      ? this.deps.peers.filter(({ nodeId }) => !soleBootstrap.joined.includes(nodeId))
      : [];
  }

  /** Returns the node ids of the future voters: this node's members and the nodes that it awaits. */
  joiners(): readonly string[] {
    if (!this.deps.file()?.soleBootstrap) return [];
    return [...new Set([...this.awaited().map(({ nodeId }) => nodeId), ...this.deps.members()])];
  }

  /** Records new members, so that this node does not expect them again after their removal. */
  membersChanged(): void {
    const joined = this.deps.file()?.soleBootstrap?.joined;
    if (joined) this.record("joined", [...new Set([...joined, ...this.deps.members()])]);
  }

  /** Returns why this node must not serve, with the next step; "" if it may. */
  suspension(): string {
    const soleBootstrap = this.deps.file()?.soleBootstrap;
    const reason = soleBootstrap && this.isOnlyVoter() ? this.checkPeers(soleBootstrap) : "";
    if (reason !== "" && reason !== this.reason && this.foreign().length > 0) {
      this.deps.logger.error(reason);
    }
    this.reason = reason;
    return reason;
  }

  /** Returns the listed nodes that are running in another cluster. */
  foreign(): readonly string[] {
    const contacts = [...this.deps.transport.contacts()];
    return contacts.flatMap(([name, contact]) => (contact === "foreign" ? name : [])).sort();
  }

  warnings(): HealthWarning[] {
    const { nodeId } = this.deps;
    const reason = this.suspension();
    if (reason !== "") {
      return [{ kind: "foreign_cluster", about: nodeId, text: `node ${nodeId}: ${reason}` }];
    }
    return this.foreign().map((about) => {
      const text = `nodes ${nodeId} and ${about} belong to different clusters, as after a restore: stop the nodes whose data you do not want, empty their data directories, and start them with --rejoin`;
      return { kind: "foreign_cluster", about, text };
    });
  }

  /** Returns whether this node alone is the quorum of some shard, and none has left it. */
  isOnlyVoter(): boolean {
    if (this.deps.isSpread?.()) return false;
    return this.deps.shards.some(
      (shard) => (shard?.group.reportedMembers().voters.length ?? 1) <= 1,
    );
  }

  private checkPeers(soleBootstrap: SoleBootstrap): string {
    const { transport, file } = this.deps;
    const members = this.deps.members();
    const names = this.deps.peers
      .map(({ nodeId }) => nodeId)
      .filter((name) => members.includes(name) || !soleBootstrap.joined.includes(name));
    const isMajority = (others: readonly unknown[]) => 2 * (others.length + 1) > names.length + 1;
    const contacts = transport.contacts();
    const connected = transport.peers().filter((p) => p.connected && names.includes(p.nodeId));
    const away = names.filter((name) => !connected.some(({ nodeId }) => nodeId === name));
    const foreign = away.filter((name) => contacts.get(name) === "foreign");
    // A node that stops may return with the same data, so it stays suspect, also across restarts.
    const suspects = away.filter((n) => foreign.includes(n) || soleBootstrap.foreign.includes(n));
    this.record("foreign", suspects);

    if (isMajority(connected.filter(({ clusterId }) => clusterId === file()?.clusterId))) return "";
    if (foreign.length > 0) return foreignReason(foreign);
    if (this.reason === "") return "";
    const pending = away.filter((name) => !contacts.has(name));
    if (pending.length > 0) return unknownReason(pending);
    const unknown = away.filter((name) => contacts.get(name) !== "down" || suspects.includes(name));
    return unknown.length === 0 || isMajority(connected) ? "" : unknownReason(unknown);
  }

  private record(field: keyof SoleBootstrap, names: readonly string[]): void {
    const file = this.deps.file();
    if (!file?.soleBootstrap || file.soleBootstrap[field].join() === names.join()) return;
    this.deps.save({ ...file, soleBootstrap: { ...file.soleBootstrap, [field]: names } });
  }
}

function foreignReason(names: readonly string[]): string {
  const list = names.join(", ");
  return `not serving, because nodes in raft.peers belong to another cluster (${list}), as after a restore: to join them, stop this node, empty its data directory and start it with --rejoin; to keep this node's data instead, do that to ${list}`;
}

function unknownReason(names: readonly string[]): string {
  return `not serving, because nodes in raft.peers do not respond and may belong to another cluster (${names.join(", ")}): start them with empty data directories and --rejoin, or remove them from raft.peers if they are gone`;
}
