/**
 * Forwards commands and reads between the processes of one node. They connect over loopback like
 * the nodes of an unreplicated cluster. Clients know only one address, so requests are always
 * forwarded and never redirected.
 */
import { toStoreId } from "../../base/brand.ts";
import type { Effects, Logger, Random } from "../../base/effects.ts";
import { localLevels } from "../../base/feature-level.ts";
import type { Config } from "../../config/config.ts";
import { packageVersion } from "../../platform/package-version.ts";
import type { ShardPlacement } from "../../router/admin/cluster-status.ts";
import { RpcClient } from "../../router/remote/rpc-client.ts";
import type { ClusterView } from "../../router/shard-routes.ts";
import { PeerLink } from "../../shard/replication/peer-link.ts";
import { createTcpTransport } from "../../transport/tcp-transport.ts";
import type { PeerState } from "../../transport/transport.ts";
import { ShardOwners } from "../hash-network.ts";

const host = "127.0.0.1";
/** Inactivity timeout, ms. Longer than between nodes, since the likely cause is a busy machine. */
const silenceMs = 5_000;

/** Authenticates the node's processes to each other. Generated at each start. */
export interface LinkKey {
  /** 32 hex digits each. */
  readonly id: string;
  readonly secret: string;
}

export function createLinkKey(random: Random): LinkKey {
  const bytes = Buffer.alloc(32);
  random.fill(bytes);
  return { id: bytes.toString("hex", 0, 16), secret: bytes.toString("hex", 16) };
}

function placementOf(shard: number, port = 0): ShardPlacement {
  return { shard, nodeId: `shard-${shard}`, raft: `${host}:${port}`, http: "", grpc: "" };
}

export class ProcessLink {
  readonly view: ClusterView;
  private readonly shard: number;
  private readonly transport: ReturnType<typeof createTcpTransport>;
  private readonly calls: RpcClient;
  private readonly owners: ShardOwners;
  private readonly link: PeerLink;

  constructor(effects: Effects, config: Config, shard: number, key: LinkKey) {
    const { timers, random } = effects;
    // These connections are internal, so they are logged at debug level.
    const logger: Logger = Object.create(effects.logger, { info: { value: effects.logger.debug } });
    const transport = createTcpTransport(effects, {
      identity: {
        ...placementOf(shard),
        storeId: toStoreId(shard + 1),
        clusterId: key.id,
        version: packageVersion(),
        levels: localLevels(config.featureLevelMax),
      },
      listen: { host, port: 0 },
      secrets: () => [key.secret],
      idleMs: silenceMs,
    });
    const placements = Array.from({ length: config.storage.numShards }, (_, i) => placementOf(i));
    this.shard = shard;
    this.transport = transport;
    this.calls = new RpcClient({ transport, timers, random });
    this.owners = new ShardOwners({ transport, calls: this.calls, logger }, placements, shard);
    this.link = new PeerLink({ transport, timers });
    this.link.setNode(this.owners);
    this.view = this.owners.view(true, toStoreId(shard + 1));
  }

  /** Whether all requests forwarded by this process have completed. */
  get isIdle(): boolean {
    return this.calls.waiting === 0;
  }

  peers(): readonly PeerState[] {
    return this.transport.peers();
  }

  /** Starts listening and returns the port. */
  async listen(): Promise<number> {
    await this.transport.start(this.link);
    return this.transport.port;
  }

  /** Resolves when all other processes are connected. `ports` lists all processes by shard. */
  connect(ports: readonly number[]): Promise<void> {
    const others = ports.map((port, i) => placementOf(i, port)).toSpliced(this.shard, 1);
    return new Promise((resolve) => {
      const stop = this.owners.onPeers(() => {
        if (others.some(({ shard }) => this.view.leaderOf(shard) === null)) return;
        stop();
        resolve();
      });
      this.transport.setPeers(others);
    });
  }

  stop(): Promise<void> {
    this.calls.stop();
    return this.transport.close();
  }
}
