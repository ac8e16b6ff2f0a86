/** The leader of each shard, and the nodes that this one queries for work. */
import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { homeShardOfKey } from "../../../common/base/task/home-shard.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";

export interface WorkRoutesDeps {
  readonly self: StoreId;
  /** See `RoutesDeps.shards`. */
  readonly shards: readonly (Shard | null)[];
  leaderOf(shard: number): StoreId | undefined;
}

export class WorkRoutes {
  /** The connected peers. */
  readonly peers = new Set<StoreId>();
  /** By shard: its leader, if that is this node or a connected one. */
  leaders: readonly (StoreId | undefined)[] = [];
  /** The shards that this node leads. */
  led: readonly Shard[] = [];
  /** The leaders of the shards that have no local replica. */
  remoteLeaders: readonly StoreId[] = [];
  /** Those of them that report every watched queue: all, unless the cluster is large. */
  direct: readonly StoreId[] = [];
  lacksShards = false;
  isLarge = false;
  private readonly deps: WorkRoutesDeps;
  private version = "";

  constructor(deps: WorkRoutesDeps) {
    this.deps = deps;
  }

  /** Reads the routes again, and returns whether they have changed. */
  update(): boolean {
    const { self, shards, leaderOf } = this.deps;
    const leaders = shards.map((shard, id) => {
      const leader = shard?.leads ? self : leaderOf(id);
      return leader === self || (leader && this.peers.has(leader)) ? leader : undefined;
    });
    this.led = shards.filter((shard): shard is Shard => shard?.leads === true);
    const version = `${leaders} ${shards.map((shard) => shard?.id)}`;
    if (version === this.version) return false;
    this.version = version;
    this.leaders = leaders;
    this.lacksShards = shards.includes(null);
    this.isLarge = new Set(leaders.filter(Boolean)).size > constants.directWatchNodes;
    this.remoteLeaders = [
      ...new Set(leaders.flatMap((one, id) => (one && !shards[id] ? one : []))),
    ];
    this.direct = this.isLarge ? [] : this.remoteLeaders;
    return true;
  }

  /**
   * Returns the directory for a key, if the cluster is large: the leader of the shard to which the
   * key hashes, or of the next one that has a leader.
   */
  directoryOf(key: string): StoreId | undefined {
    const { leaders } = this;
    if (!this.isLarge) return undefined;
    const first = homeShardOfKey(key, leaders.length);
    for (let i = 0; i < leaders.length; i++) {
      const leader = leaders[(first + i) % leaders.length];
      if (leader) return leader;
    }
    return undefined;
  }
}
