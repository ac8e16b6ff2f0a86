/**
 * Membership changes and operator-requested leadership transfers. All are idempotent, so an
 * interrupted one can be repeated.
 *
 * A membership change edits the placement table, and the controller and the shards' leaders carry it
 * out.
 */

import { type StoreId, toStoreId } from "../../common/base/brand.ts";
import {
  decodeWith,
  encodeWith,
  enumOf,
  field,
  optional,
  recordOf,
} from "../../common/base/codec.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import type { GroupMember } from "../../engine/shard/replication/members.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { NodeAddress, NodeIdentity } from "../../engine/transport/transport.ts";
import type { MembersAdmin, MembershipView } from "../router/admin/members.ts";
import { catchDecodeError } from "../router/remote/remote-shard.ts";
import { type PeerRequest, replyWhenDone } from "../router/remote/rpc-client.ts";
import { rpcKinds } from "../router/remote/rpc-codec.ts";
import { ignoreQueueError } from "../router/shard-client.ts";
import type { ClusterView } from "../router/shard-routes.ts";
import { errorAfterWrite } from "../router/write-tracker.ts";
import type { ClusterMembership } from "./cluster.ts";
import type { PlacementStore } from "./placement/cluster-map.ts";
import {
  addNode,
  editTable,
  removeNode,
  replaceStore,
  shardsAwaiting,
  updateNode,
} from "./placement/edits.ts";
import type { Measurement } from "./placement/margin.ts";
import { checkRemoval } from "./placement/margin-texts.ts";
import { checkNoStopReserved } from "./placement/stop-reservations.ts";
import { formerVotersOf, isListed, isSoleHolder, type PlacementTable } from "./placement/table.ts";

export interface MemberServiceDeps extends Pick<Effects, "clock" | "timers"> {
  readonly cluster: ClusterMembership;
  readonly view: ClusterView;
  /** The nodes that lead. `view` has the addresses of their processes. */
  readonly leaders: Pick<ClusterView, "leaderOf">;
  readonly store: PlacementStore;
  readonly shards: readonly (Shard | null)[];
  readonly measure: () => Promise<Measurement | null>;
}

/**
 * - transfer: the leader of the request's shard transfers its leadership
 * - rejoin: the sender has an empty store and replaces the member with the same node id
 * - takeOver: the same for a hash-routed node that has created or restored the request's shard
 */
interface MemberAction {
  readonly kind: "transfer" | "rejoin" | "takeOver";
  /** The target of a transfer. */
  readonly storeId?: number | undefined;
}

const actionCodec = recordOf<MemberAction>({
  kind: enumOf(["transfer", "rejoin", "takeOver"]),
  storeId: optional(field.u64),
});

const retryMs = 50;
/** The errors that are retried: the leader changed, or another change or the first table is due. */
const transientCodes = ["no_leader", "not_leader", "overloaded", "unknown_outcome"];

export class MemberService implements MembersAdmin {
  private readonly deps: MemberServiceDeps;
  /** Rejoins in progress, by the new store id. */
  private readonly rejoining = new Map<StoreId, Promise<void>>();

  constructor(deps: MemberServiceDeps) {
    this.deps = deps;
  }

  /** Lists the members. With `replicas: all`, a node is a learner until it votes in every shard. */
  membership(): MembershipView {
    const { cluster, shards } = this.deps;
    const { table } = cluster.map;
    const votes = new Map(table?.nodes.map(({ nodeId }) => [nodeId, 0]));
    const members = [cluster.self, ...cluster.members()];
    for (const shard of shards.keys()) {
      const { voters, learners } = this.membersOf(shard);
      for (const id of [...voters, ...learners]) {
        const name = this.nameOf(members, id);
        // A replica that has left its group may remember nodes that have since been removed.
        if (table && !votes.has(name)) continue;
        votes.set(name, (votes.get(name) ?? 0) + (voters.includes(id) ? 1 : 0));
      }
    }
    const needed = !table || table.replicas === "all" ? shards.length : 1;
    const isVoter = (name: string) => (votes.get(name) ?? 0) >= needed;
    const names = [...votes.keys()].sort();
    return { voters: names.filter(isVoter), learners: names.filter((name) => !isVoter(name)) };
  }

  /** Returns a shard's members by its local replica, or else by the table, before any move. */
  private membersOf(shard: number) {
    const { cluster, shards } = this.deps;
    const reported = shards[shard]?.group.reportedMembers();
    const assignment = cluster.map.table?.shards[shard];
    if (reported || !assignment) return reported ?? { voters: [], learners: [] };
    return { voters: formerVotersOf(assignment), learners: assignment.learners };
  }

  private nameOf(members: readonly GroupMember[], id: StoreId): string {
    const { self } = this.deps.cluster;
    if (id === self.storeId) return self.nodeId;
    return members.find(({ storeId }) => storeId === id)?.nodeId ?? String(id);
  }

  /** Commits an edit of the table. @param isObsolete - see `retry` */
  private change(
    edit: (table: PlacementTable) => PlacementTable | Promise<PlacementTable>,
    isObsolete?: () => boolean,
  ): Promise<void> {
    const { cluster, store } = this.deps;
    return this.retry(() => editTable(store, cluster.map, edit), isObsolete);
  }

  async add(node: NodeAddress): Promise<MembershipView> {
    const { cluster, clock } = this.deps;
    const sinceMs = clock.monotonicMs();
    // A member that has moved may be needed to elect a leader.
    if (cluster.members().some(({ nodeId }) => nodeId === node.nodeId)) await this.findMember(node);
    await this.syncTable();
    cluster.invite(node);
    try {
      const peer = await this.waitForNode(node, sinceMs);
      const member = this.admit({
        ...peer,
        http: peer.http || node.http,
        grpc: peer.grpc || node.grpc,
      });
      await this.change((table) => addNode(table, member));
      const hasJoined = () => cluster.map.announcementOf(peer.storeId)?.tableVersion;
      await this.waitFor(`${node.nodeId} to join`, () => hasJoined() || null);
    } catch (error) {
      cluster.uninvite(node.nodeId);
      throw error;
    }
    return this.membership();
  }

  async update(nodeId: string, raft: string): Promise<MembershipView> {
    const { self } = this.deps.cluster;
    this.requireMembership();
    const storeId = this.memberNamed(nodeId);
    const node =
      storeId === self.storeId ? { ...self, raft } : await this.findMember({ nodeId, raft });
    if (!this.stores(nodeId).includes(node.storeId)) {
      throw invalidField("id", `${nodeId} runs with another store; start it with --rejoin`);
    }
    if (node.raft !== raft) {
      throw invalidField("raft", `${nodeId} responds at ${node.raft}; move it to ${raft} first`);
    }
    const member = { storeId: node.storeId, nodeId, raft, http: node.http, grpc: node.grpc };
    await this.change((table) => updateNode(table, member));
    return this.membership();
  }

  /** Records in the table the addresses of one node that has moved. Call it periodically. */
  updateStaleNode(): void {
    const { cluster, store } = this.deps;
    const node = cluster.staleNode();
    if (node)
      editTable(store, cluster.map, (table) => updateNode(table, node)).catch(ignoreQueueError);
  }

  /** Waits until a member is connected, trying this address besides the known ones. */
  private findMember(node: Pick<NodeAddress, "nodeId" | "raft">): Promise<NodeIdentity> {
    const { cluster, clock } = this.deps;
    cluster.suggestAddress(node.nodeId, node.raft);
    return this.waitForNode(node, clock.monotonicMs());
  }

  /** Returns a connected node as a member. @throws QueueError invalid_argument if it cannot be one */
  private admit(peer: NodeIdentity): GroupMember {
    const { storeId, nodeId, raft, http, grpc, clusterId } = peer;
    if (clusterId !== "" && clusterId !== this.deps.cluster.clusterId) {
      throw invalidField("id", `${nodeId} belongs to another cluster`);
    }
    this.requireFeatureLevel(peer);
    return { storeId, nodeId, raft, http, grpc };
  }

  /**
   * Waits for a node to connect.
   * @throws QueueError invalid_argument on timeout. With any other code clients would retry, and
   *   the operator would not see the reason.
   */
  private async waitForNode(
    node: Pick<NodeAddress, "nodeId" | "raft">,
    sinceMs: number,
  ): Promise<NodeIdentity> {
    const { cluster } = this.deps;
    try {
      return await this.waitFor("the node to connect", () => cluster.peer(node.nodeId, sinceMs));
    } catch (cause) {
      const seconds = constants.memberActionMs / 1000;
      throw new QueueError(
        "invalid_argument",
        `raft: ${node.nodeId} did not respond at ${node.raft} within ${seconds} s; it must run, have the same secret, and list ${cluster.self.nodeId} in raft.peers`,
        { field: "raft", cause },
      );
    }
  }

  /** @throws QueueError invalid_argument if the node cannot read the cluster's feature level */
  private requireFeatureLevel({ nodeId, levels }: NodeIdentity): void {
    const all = this.deps.shards.map((shard) => shard?.stats().featureLevel ?? 0);
    const level = Math.max(...all);
    if (levels.reads >= level) return;
    throw invalidField(
      "id",
      `${nodeId} runs an older release: it reads feature level ${levels.reads}, and the cluster writes at ${level}; start it with the release that the others run`,
    );
  }

  async remove(nodeId: string, force = false): Promise<MembershipView> {
    const isSelf = nodeId === this.deps.cluster.self.nodeId;
    const isMember = isSelf
      ? await this.checkMembership()
      : await this.syncTable().then(() => true);
    if (!isMember || this.stores(nodeId).length === 0)
      throw new QueueError("not_found", `no member ${nodeId}`);
    const { cluster, measure, clock } = this.deps;
    const isNamed = ({ nodes }: PlacementTable) => nodes.some((node) => node.nodeId === nodeId);
    // After this node's own removal, its peers may disconnect before they reply.
    const isSelfRemoved = () => isSelf && cluster.isRemoved;
    await this.change(async (table) => {
      const next = isNamed(table) ? removeNode(table, nodeId, cluster.map) : table;
      if (force) return next;
      checkRemoval(table, next, cluster.map);
      await checkNoStopReserved(table, nodeId, measure, clock);
      return next;
    }, isSelfRemoved);
    await this.waitFor(`the replicas of ${nodeId} to move; the removal continues`, () => {
      const { table } = cluster.map;
      const isLeft = table?.nodes.some(
        (node) => node.nodeId === nodeId && shardsAwaiting(table, node, cluster.map).length === 0,
      );
      return !isLeft || isSelfRemoved() || null;
    });
    // The local replicas may not have applied the removal yet, and a removed node's never will.
    const { voters, learners } = this.membership();
    const others = (names: readonly string[]) => names.filter((name) => name !== nodeId);
    return { voters: others(voters), learners: others(learners) };
  }

  /**
   * Returns whether this node is a member. On a removed node the read barrier may never resolve.
   */
  private checkMembership(): Promise<boolean> {
    let isCurrent: true | null = null;
    let failure: unknown = null;
    this.syncTable().then(
      () => {
        isCurrent = true;
      },
      (error: unknown) => {
        failure = error;
      },
    );
    return this.waitFor("a leader to respond", () => {
      if (this.deps.cluster.isRemoved) return false;
      if (failure !== null) throw failure;
      return isCurrent;
    });
  }

  /** Returns the store ids of the members with this node id: one, except during a replacement. */
  private stores(nodeId: string): readonly StoreId[] {
    const { cluster } = this.deps;
    const { table, version } = cluster.map;
    const all = table && version > 0 ? table.nodes : [cluster.self, ...cluster.members()];
    return all.filter((member) => member.nodeId === nodeId).map(({ storeId }) => storeId);
  }

  /**
   * Replaces a member's old store with its new, empty one. One edit does both, so that the node is
   * a member at all times: it holds back the feature level, and its peers keep accepting its
   * connections, over which it repeats an interrupted request.
   */
  private async replaceStore(from: StoreId, ownShard: number | undefined): Promise<void> {
    await this.syncTable();
    const node = this.deps.cluster.peerOf(from);
    if (!node) throw new QueueError("no_leader", "the node is not connected");
    const stores = this.stores(node.nodeId);
    // A recovery that has given up the listed store knows nothing of one that replaced it meanwhile.
    const fenced = this.deps.cluster.map.table?.fenced?.map(({ storeId }) => storeId) ?? [];
    const isSuccessor =
      stores.length > 0 && stores.every((id) => fenced.includes(id)) && !fenced.includes(from);
    const isKnown = stores.includes(from) || isSuccessor;
    if (node.clusterId !== "" && !isKnown && ownShard === undefined) {
      throw invalidField(
        "id",
        `${node.nodeId} was removed, and can rejoin only with an empty store`,
      );
    }
    const member = this.admit(node);
    await this.change((table) => {
      if (isListed(table, from)) return table;
      if (ownShard !== undefined && !isSoleHolder(table, ownShard, node.nodeId)) {
        throw invalidField("id", `other nodes than ${node.nodeId} hold shard ${ownShard}`);
      }
      return replaceStore(table, member, ownShard);
    });
  }

  /** Starts a rejoin, or returns the one in progress for this store. */
  private rejoin(from: StoreId, ownShard: number | undefined): Promise<void> {
    const running = this.rejoining.get(from);
    if (running) return running;
    const done = this.replaceStore(from, ownShard).finally(() => this.rejoining.delete(from));
    this.rejoining.set(from, done);
    return done;
  }

  async transfer(shard: number | null, to: string | null): Promise<MembershipView> {
    const { shards } = this.deps;
    this.requireMembership();
    const target = to === null ? null : this.memberNamed(to);
    const all = [...shards.keys()];
    const voted = all.filter((id) => {
      const { voters } = this.membersOf(id);
      return target === null ? voters.length > 1 : voters.includes(target);
    });
    // If no shard qualifies, the first one gives the reason.
    const shardIds = shard !== null ? [shard] : voted.length > 0 ? voted : all;
    for (const shardId of shardIds) {
      if (shardId >= shards.length) {
        throw invalidField("shard", `must be below ${shards.length}`);
      }
      const next = target ?? this.nextLeader(shardId);
      if (next === null)
        throw new QueueError("not_found", "no other voter to transfer leadership to");
      if (this.leaderOf(shardId) === next) continue;
      const before = this.termOf(shardId);
      await this.retry(() => this.requestTransfer(shardId, next));
      await this.waitFor("the target to become leader", () =>
        this.hasTakenOver(shardId, next, before),
      );
    }
    return this.membership();
  }

  private termOf(shardId: number): number {
    const { shards, view } = this.deps;
    return shards[shardId]?.group.term ?? view.leaderOf(shardId)?.hint.term ?? 0;
  }

  /**
   * Returns true once `target` leads, and null while the outcome is open.
   * @throws QueueError timeout if another node was elected after term `since`
   */
  private hasTakenOver(shardId: number, target: StoreId, since: number): true | null {
    const leader = this.leaderOf(shardId);
    if (leader === target) return true;
    if (leader === null || this.termOf(shardId) <= since) return null;
    const members = this.deps.cluster.members();
    const [name, other] = [target, leader].map((id) => this.nameOf(members, id));
    throw new QueueError("timeout", `${name} did not take over; ${other} leads shard ${shardId}`);
  }

  /** Waits until this node's member list is current. */
  private async syncTable(): Promise<void> {
    const { cluster, store } = this.deps;
    this.requireMembership();
    const table = await store.read();
    if (table) cluster.map.adopt(table);
  }

  /** Throws on a node outside the cluster, which would otherwise report an empty member list. */
  private requireMembership(): void {
    const { cluster } = this.deps;
    if (cluster.clusterId === "") {
      throw new QueueError("no_leader", "this node does not belong to the cluster yet");
    }
    if (cluster.isRemoved) {
      throw new QueueError("no_leader", "this node was removed from the cluster");
    }
  }

  private memberNamed(nodeId: string): StoreId {
    const [storeId] = this.stores(nodeId);
    if (storeId === undefined) throw new QueueError("not_found", `no member ${nodeId}`);
    return storeId;
  }

  private leaderOf(shardId: number): StoreId | null {
    const { shards, leaders } = this.deps;
    return shards[shardId]?.group.leaderId || (leaders.leaderOf(shardId)?.storeId ?? null);
  }

  /** Returns a connected voter other than the shard's leader. */
  private nextLeader(shardId: number): StoreId | null {
    const { cluster } = this.deps;
    const { voters } =
      this.deps.shards[shardId]?.group.status().membership ?? this.membersOf(shardId);
    const leader = this.leaderOf(shardId);
    const candidates = voters.filter(
      (id) => id !== leader && (id === cluster.self.storeId || cluster.isConnected(id)),
    );
    return candidates[0] ?? null;
  }

  /** Retries for up to `constants.memberActionMs`, or until a failed attempt is obsolete. */
  private async retry(attempt: () => Promise<unknown>, isObsolete?: () => boolean): Promise<void> {
    const { clock, timers } = this.deps;
    const until = clock.monotonicMs() + constants.memberActionMs;
    for (let isInDoubt = false; ;) {
      try {
        await attempt();
        return;
      } catch (error) {
        if (!(error instanceof QueueError) || !transientCodes.includes(error.code)) throw error;
        if (isObsolete?.()) break;
        isInDoubt ||= error.code === "unknown_outcome";
        if (clock.monotonicMs() > until) throw isInDoubt ? errorAfterWrite(error) : error;
      }
      await new Promise<void>((resolve) => timers.after(retryMs, resolve));
    }
    await new Promise<void>((resolve) => timers.after(constants.memberRemovalDelayMs, resolve));
  }

  /** Asks the shard's leader to transfer its leadership. */
  private requestTransfer(shardId: number, target: StoreId): Promise<void> {
    const { shards, view } = this.deps;
    const shard = shards[shardId];
    if (shard?.leads) return this.transferLeadership(shard, target);
    const leader = view.leaderOf(shardId);
    if (!leader) return Promise.reject(new QueueError("no_leader", `shard ${shardId}: no leader`));
    return new Promise((resolve, reject) => {
      view.calls.call(
        leader.storeId,
        { shard: shardId, kind: rpcKinds.admin },
        [encodeMemberAction({ kind: "transfer", storeId: target })],
        catchDecodeError({ done: () => resolve(), failed: reject }),
      );
    });
  }

  /**
   * Transfers leadership to `target` and waits for the outcome. After Raft aborts the transfer, it
   * waits one more election timeout, because the `timeoutNow` message may still arrive.
   * @throws QueueError invalid_argument if the target is unreachable; timeout if it did not take
   *   over
   */
  private async transferLeadership(shard: Shard, target: StoreId): Promise<void> {
    const { cluster, clock, timers } = this.deps;
    const { group } = shard;
    if (!group.status().membership.voters.includes(target)) throw invalidField("to", "not a voter");
    if (target === group.selfId) return;
    const name = this.nameOf(group.members, target);
    const leads = `${cluster.self.nodeId} still leads shard ${shard.id}`;
    if (!cluster.isConnected(target) || group.isInactive(target)) {
      throw invalidField("to", `${name} cannot be reached; ${leads}`);
    }
    group.transferLeadership(target);
    let abortedMs: number | null = null;
    while (shard.leads) {
      if (group.status().transferee !== target) abortedMs ??= clock.monotonicMs();
      if (abortedMs !== null && clock.monotonicMs() - abortedMs >= group.electionMs) {
        throw new QueueError("timeout", `${name} did not take over; ${leads}`);
      }
      await new Promise<void>((resolve) => timers.after(retryMs, resolve));
    }
  }

  /** Handles an action forwarded by another node. */
  handleRequest(request: PeerRequest): void {
    const action = decodeWith(actionCodec, request.body);
    if (action.kind === "rejoin" || action.kind === "takeOver") {
      const ownShard = action.kind === "takeOver" ? request.shard : undefined;
      replyWhenDone(request, this.rejoin(request.from, ownShard));
      return;
    }
    const shard = this.deps.shards[request.shard];
    if (!shard?.leads) {
      request.reject(new QueueError("no_leader", "this replica does not lead"));
      return;
    }
    replyWhenDone(request, this.transferLeadership(shard, toStoreId(action.storeId ?? 0)));
  }

  private async waitFor<T>(what: string, poll: () => T | null): Promise<T> {
    const { clock, timers } = this.deps;
    const until = clock.monotonicMs() + constants.memberActionMs;
    for (;;) {
      const found = poll();
      if (found !== null) return found;
      if (clock.monotonicMs() > until)
        throw new QueueError("timeout", `timed out waiting for ${what}`);
      await new Promise<void>((resolve) => timers.after(retryMs, resolve));
    }
  }
}

function invalidField(field: string, reason: string): QueueError {
  return new QueueError("invalid_argument", `${field}: ${reason}`, { field });
}

export function encodeMemberAction(action: MemberAction): Buffer {
  return encodeWith(actionCodec, action);
}
