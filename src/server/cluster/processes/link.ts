/**
 * Connects the routers of one node's processes with each other, over loopback. Clients know only one
 * address of the node, so requests are always forwarded and never redirected.
 */
import { type StoreId, toStoreId } from "../../../common/base/brand.ts";
import type { Effects, Random } from "../../../common/base/effects.ts";
import { localLevels } from "../../../common/base/feature-level.ts";
import { packageVersion } from "../../../common/platform/package.ts";
import { PeerLink } from "../../../engine/shard/replication/peer-link.ts";
import { createTcpTransport } from "../../../engine/transport/tcp-transport.ts";
import { type NodeAddress, nodeGroup } from "../../../engine/transport/transport.ts";
import type { Config } from "../../config/config.ts";
import type { ClusterView } from "../../router/shard-routes.ts";
import { nodeIdOf } from "../hash-layout.ts";
import { ProcessPeers, type ProcessPeersDeps, type Siblings } from "./peers.ts";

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

function addressOf(process: number, port = 0): NodeAddress {
  return { nodeId: `process-${process}`, raft: `${host}:${port}`, http: "", grpc: "" };
}

/** On its transport, a process has its number plus one in place of a store id. */
export class ProcessLink implements Siblings {
  readonly process: number;
  private readonly effects: Effects;
  private readonly config: Config;
  private readonly transport: ReturnType<typeof createTcpTransport>;
  private readonly link: PeerLink;
  private peers: ProcessPeers | null = null;
  private onConnected: () => void = () => undefined;

  constructor(effects: Effects, config: Config, process: number, key: LinkKey) {
    this.effects = effects;
    this.config = config;
    this.process = process;
    const identity = {
      ...addressOf(process),
      storeId: toStoreId(process + 1),
      clusterId: key.id,
      version: packageVersion(),
      levels: localLevels(config.featureLevelMax),
    };
    this.transport = createTcpTransport(effects, {
      identity,
      listen: { host, port: 0 },
      secrets: () => [key.secret],
      idleMs: silenceMs,
    });
    this.link = new PeerLink({ transport: this.transport, timers: effects.timers });
  }

  /** Whether all requests forwarded by this process have completed. */
  get isIdle(): boolean {
    return !this.peers?.calls.waiting;
  }

  /** Returns the other processes of this node that are connected. */
  siblings(): ReturnType<ProcessPeers["list"]> {
    return this.peers?.list(true) ?? [];
  }

  /** Creates the router's connections to this node's other processes, and to other nodes. */
  createPeers(self: StoreId, transport: ProcessPeersDeps["transport"]): ProcessPeers {
    const peers = new ProcessPeers({ ...this.effects, self, transport, siblings: this });
    this.peers = peers;
    this.link.setNode({
      frame: (from, type, body) => peers.frame(self, type, body, from - 1),
      peerConnected: ({ storeId }) => {
        peers.connected({ storeId: self }, storeId - 1);
        this.onConnected();
      },
      peerDisconnected: (from) => peers.disconnected(self, from - 1),
      rejected: () => undefined,
    });
    return peers;
  }

  /** Returns the view of a standalone node. @param owners - the process of each shard */
  standaloneView(self: StoreId, owners: readonly number[]): ClusterView {
    const peers = this.createPeers(self, null);
    peers.setOwners(owners);
    const hint = { term: 0, leaderId: nodeIdOf(this.config), leaderHttp: "", leaderGrpc: "" };
    return peers.viewOf(
      { leaderOf: (shard) => ({ storeId: self, hint: { ...hint, shard } }) },
      true,
    );
  }

  send(process: number, type: number, parts: readonly Uint8Array[]): boolean {
    return this.transport.send(toStoreId(process + 1), "bulk", nodeGroup, type, parts);
  }

  /** Starts listening and returns the port. */
  async listen(): Promise<number> {
    await this.transport.start(this.link);
    return this.transport.port;
  }

  /** Resolves when all other processes are connected. `ports` lists all processes by number. */
  connect(ports: readonly number[]): Promise<void> {
    const others = ports.map((port, i) => addressOf(i, port)).toSpliced(this.process, 1);
    return new Promise((resolve) => {
      this.onConnected = () => {
        if (this.siblings().length === others.length) resolve();
      };
      this.transport.setPeers(others);
    });
  }

  stop(): Promise<void> {
    this.peers?.calls.stop();
    return this.transport.close();
  }
}
