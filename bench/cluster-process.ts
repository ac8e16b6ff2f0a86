/** A local cluster of the build in dist, with one process per node. */

import { randomBytes } from "node:crypto";
import { FaultProxy } from "../test/integration/fault-proxy.ts";
import { NodeGateway } from "../test/integration/node-gateway.ts";
import { freePort } from "./free-port.ts";
import type { Target } from "./load/protocol.ts";
import { sleep } from "./measure/sleep.ts";
import { type NodeOptions, NodeProcess } from "./node-process.ts";

const waitTimeoutMs = 60_000;

interface Ports {
  readonly http: number;
  readonly grpc: number;
  readonly raft: number;
}

/** One node's view of a shard's Raft group. */
export interface Group {
  readonly shard: number;
  readonly isLeader: boolean;
  readonly leaderId: string;
  readonly term: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
}

export interface ClusterOptions extends NodeOptions {
  /** Whether connections between nodes go through proxies, which `cutOff` needs. */
  readonly hasProxies?: boolean;
  /** Whether the cluster is unreplicated: one shard per node, without Raft. */
  readonly isUnreplicated?: boolean;
  /** Returns the settings of one node, which take precedence over `env`. */
  readonly envOf?: (index: number) => NodeOptions["env"];
}

/** Fault-injecting proxies between the nodes, keyed by source and destination node ID. */
class PeerProxies {
  private readonly proxies = new Map<string, FaultProxy>();
  private readonly gateways: NodeGateway[] = [];

  /** Opens a proxy listener for each node and returns the peer list with those addresses. */
  async open(allPorts: readonly Ports[]): Promise<string> {
    const list: string[] = [];
    for (const [i, { raft }] of allPorts.entries()) {
      const id = `n${i + 1}`;
      const gateway = await NodeGateway.open(raft, (dialer) => this.proxyFor(`${dialer}>${id}`));
      this.gateways.push(gateway);
      list.push(`${id}=${gateway.address}`);
    }
    return list.join();
  }

  cutOff(id: string): void {
    for (const [pair, proxy] of this.proxies) {
      if (pair.split(">").includes(id)) proxy.silence("target", "dialer");
    }
  }

  heal(): void {
    for (const proxy of this.proxies.values()) proxy.heal();
  }

  async close(): Promise<void> {
    for (const gateway of this.gateways) await gateway.close();
    for (const proxy of this.proxies.values()) await proxy.close();
  }

  private proxyFor(pair: string): FaultProxy {
    let proxy = this.proxies.get(pair);
    if (proxy === undefined) {
      proxy = new FaultProxy({ host: "127.0.0.1", port: 1 });
      this.proxies.set(pair, proxy);
    }
    return proxy;
  }
}

export class ClusterProcess {
  readonly nodes: readonly NodeProcess[];
  private readonly peerProxies: PeerProxies | null;

  private constructor(nodes: readonly NodeProcess[], peerProxies: PeerProxies | null) {
    this.nodes = nodes;
    this.peerProxies = peerProxies;
  }

  /** Starts the nodes on empty directories and waits until all of them are ready. */
  static async start(options: ClusterOptions, count: number): Promise<ClusterProcess> {
    const allPorts: Ports[] = [];
    for (let i = 0; i < count; i++) {
      allPorts.push({ http: await freePort(), grpc: await freePort(), raft: await freePort() });
    }
    const list = (value: (ports: Ports) => string) =>
      allPorts.map((ports, i) => `n${i + 1}=${value(ports)}`).join();
    const token = options.token ?? randomBytes(24).toString("hex");
    const nodes: NodeProcess[] = [];
    const peerProxies = options.hasProxies ? new PeerProxies() : null;
    const peers =
      peerProxies === null
        ? list(({ raft }) => `127.0.0.1:${raft}`)
        : await peerProxies.open(allPorts);
    for (const [i, ports] of allPorts.entries()) {
      const hashed = {
        CLUSTER_ENABLED: "true",
        CLUSTER_SELF_ID: `n${i + 1}`,
        CLUSTER_NODES: peers,
      };
      const replicated = {
        RAFT_ENABLED: "true",
        RAFT_SELF_ID: `n${i + 1}`,
        RAFT_BOOTSTRAP: String(i === 0),
        RAFT_BIND_ADDR: `127.0.0.1:${ports.raft}`,
        RAFT_PEERS: peers,
        RAFT_PEER_HTTP_ADDRS: list(({ http }) => `http://127.0.0.1:${http}`),
        RAFT_PEER_GRPC_ADDRS: list(({ grpc }) => `127.0.0.1:${grpc}`),
      };
      const mode = options.isUnreplicated ? hashed : replicated;
      const env = { ...mode, QUORUMQ_RAFT_SECRET: token, ...options.env, ...options.envOf?.(i) };
      nodes.push(await NodeProcess.prepare({ ...options, token, env, ports }));
    }
    const cluster = new ClusterProcess(nodes, peerProxies);
    try {
      await Promise.all(nodes.map((node) => node.launch()));
    } catch (error) {
      await cluster.stop();
      throw error;
    }
    return cluster;
  }

  /** All nodes as one target. The load generator finds the leaders. */
  get target(): Target {
    const [first] = this.nodes as [NodeProcess];
    return { ...first.target, grpc: this.nodes.map(({ target }) => target.grpc).join() };
  }

  get running(): readonly NodeProcess[] {
    return this.nodes.filter(({ isRunning }) => isRunning);
  }

  /** Returns the Raft status of a node's shards. */
  async groups(node: NodeProcess): Promise<readonly Group[]> {
    const { groups } = JSON.parse(await node.get("/v1/raft/status")) as { groups: Group[] };
    return groups;
  }

  /**
   * Waits for a shard's leader. If several nodes claim to lead, returns the one with the highest
   * term.
   */
  async leader(shard = 0): Promise<NodeProcess> {
    return this.until("a leader", async () => {
      let best: { readonly node: NodeProcess; readonly term: number } | null = null;
      for (const node of this.running) {
        const group = (await this.groups(node))[shard];
        if (group?.isLeader && group.term > (best?.term ?? 0)) best = { node, term: group.term };
      }
      return best?.node ?? null;
    });
  }

  /**
   * Waits until every shard is led by its preferred node. An even distribution is not enough,
   * because it may still change, and each transfer interrupts writes.
   */
  async balanced(): Promise<void> {
    await this.until("the preferred leaders", async () => {
      const [first] = this.running as [NodeProcess];
      const shards = (await this.groups(first)).map(({ shard }) => shard);
      if (shards.length === 1) return this.leader();
      const leaders = await Promise.all(shards.map((shard) => this.leader(shard)));
      const wanted = shards.map((shard) => this.nodes[shard % this.nodes.length]);
      return leaders.every((leader, i) => leader === wanted[i]) || null;
    });
  }

  /**
   * Returns the highest known term of each shard. An unchanged term means that there was no
   * election.
   */
  async terms(): Promise<readonly number[]> {
    const statuses = await Promise.all(this.running.map((node) => this.groups(node)));
    const [first = []] = statuses;
    return first.map(({ shard }) =>
      Math.max(...statuses.map((groups) => groups[shard]?.term ?? 0)),
    );
  }

  /** Waits until every node has applied all currently committed entries. */
  async settled(): Promise<void> {
    const [first] = this.nodes as [NodeProcess];
    for (const { shard } of await this.groups(first)) {
      const leader = await this.leader(shard);
      const target = (await this.groups(leader))[shard]?.commitIndex ?? 0;
      await this.until("all nodes to catch up", async () => {
        const statuses = await Promise.all(this.running.map((node) => this.groups(node)));
        const applied = statuses.map((groups) => groups[shard]?.appliedIndex ?? 0);
        return applied.every((index) => index >= target) || null;
      });
    }
  }

  /** Partitions the node from the other nodes. Its clients can still reach it. */
  cutOff(node: NodeProcess): void {
    this.peerProxies?.cutOff(`n${this.nodes.indexOf(node) + 1}`);
  }

  heal(): void {
    this.peerProxies?.heal();
  }

  async stop(): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.stop()));
    await this.peerProxies?.close();
  }

  private async until<T>(what: string, poll: () => Promise<T | null>): Promise<T> {
    const until = performance.now() + waitTimeoutMs;
    for (;;) {
      // A node that has just died does not respond.
      const found = await poll().catch(() => null);
      if (found !== null) return found;
      if (performance.now() > until) throw new Error(`timed out waiting for ${what}`);
      await sleep(20);
    }
  }
}
