/** Finds each shard's leader: by the local replica if there is one, and else by announcements. */
import type { StoreId } from "../../common/base/brand.ts";
import type { GroupMember } from "../../engine/shard/replication/members.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { NodeIdentity } from "../../engine/transport/transport.ts";
import type { RemoteLeader } from "../router/shard-routes.ts";
import { type ClusterMap, leadersOf } from "./placement/cluster-map.ts";

export interface ShardLeadersDeps {
  /** This node, if its other processes may lead shards. */
  readonly self?: GroupMember;
  /** The local replicas, by shard number. */
  readonly shards: readonly (Shard | null)[];
  readonly map: Pick<ClusterMap, "table" | "announcementOf">;
  /** The connected peers, whose addresses are newer than the recorded ones after a move. */
  readonly connected: ReadonlyMap<StoreId, NodeIdentity>;
}

export class ShardLeaders {
  private readonly deps: ShardLeadersDeps;
  /** By shard, the connected peer that announces the highest term. */
  private announced: (RemoteLeader | undefined)[] = [];
  /** The routes at the last `update`, serialized. */
  private routes = "";

  constructor(deps: ShardLeadersDeps) {
    this.deps = deps;
  }

  /** Like `ClusterView.leaderOf`, but it names a node and not one of its processes. */
  leaderOf(shard: number): RemoteLeader | null {
    const announced = this.announced[shard] ?? null;
    const group = this.deps.shards[shard]?.group;
    // A replica that has left its group does not learn of later terms.
    if (!group || (announced && announced.hint.term > group.term)) return announced;
    const { leaderId, selfId, members, term } = group;
    if (leaderId === 0 || leaderId === selfId) return null;
    const member = members.find(({ storeId }) => storeId === leaderId);
    return member ? leaderAt(this.deps.connected.get(leaderId) ?? member, shard, term) : null;
  }

  /** Call it when the map, the local replicas or their leaders change. Returns whether a route did. */
  update(): boolean {
    this.announced = this.collect();
    const routes = this.deps.shards
      .map((replica, shard) => `${replica?.leads} ${this.leaderOf(shard)?.storeId}`)
      .join();
    if (routes === this.routes) return false;
    this.routes = routes;
    return true;
  }

  private collect(): (RemoteLeader | undefined)[] {
    const { map, connected, shards, self } = this.deps;
    const { table } = map;
    const leaders = new Array<RemoteLeader | undefined>(shards.length);
    if (!table) return leaders;
    for (const { shard, term } of (self && map.announcementOf(self.storeId)?.led) ?? []) {
      if (self && !shards[shard]) leaders[shard] = leaderAt(self, shard, term);
    }
    for (const [shard, { storeId, term }] of leadersOf(table, map, connected.values())) {
      const peer = connected.get(storeId) as NodeIdentity;
      if (term > (leaders[shard]?.hint.term ?? -1)) leaders[shard] = leaderAt(peer, shard, term);
    }
    return leaders;
  }
}

function leaderAt(node: GroupMember, shard: number, term: number): RemoteLeader {
  const { storeId, nodeId: leaderId, http: leaderHttp, grpc: leaderGrpc } = node;
  return { storeId, hint: { shard, term, leaderId, leaderHttp, leaderGrpc } };
}
