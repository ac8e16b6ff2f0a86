/** A cluster of real nodes on loopback that can be started, killed, paused and partitioned. */

import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { FaultProxy } from "../fault-proxy.ts";
import { NodeGateway } from "../node-gateway.ts";
import {
  type Env,
  freePort,
  freePorts,
  launchServer,
  type Ports,
  type Server,
  untilReady,
} from "../process.ts";

export interface ClusterSetup {
  readonly nodes?: number;
  readonly shards?: number;
  readonly env?: Env;
  /** Additional environment of one node. */
  readonly envOf?: (id: string) => Env;
  /** Entry point of another build. */
  readonly script?: string;
  /** Whether every connection between nodes goes through its own proxy. */
  readonly proxies?: boolean;
  /** Runs one unreplicated shard per node instead of Raft. */
  readonly hashed?: boolean;
  /** Called before the first node starts, when all have their settings. */
  readonly before?: (nodes: readonly ClusterNode[]) => Promise<void>;
}

export interface GroupStatus {
  readonly shard: number;
  readonly isLeader: boolean;
  readonly leaderId: string;
  readonly term: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly voters: readonly string[];
  readonly learners: readonly string[];
  readonly featureLevel: number;
}

const timeoutMs = 60_000;
const pollMsMax = 100;
/** How long `describe` waits for a node, which may be paused, and how much of its log it shows. */
const describeMs = 3_000;
const describedLines = 20;

function raftEnv(i: number, port: number, peers: readonly string[]): Env {
  return {
    RAFT_ENABLED: "true",
    RAFT_SELF_ID: `n${i + 1}`,
    RAFT_BOOTSTRAP: String(i === 0),
    RAFT_BIND_ADDR: `127.0.0.1:${port}`,
    RAFT_PEERS: peers.join(),
  };
}

function hashedEnv(i: number, nodes: readonly string[]): Env {
  return {
    CLUSTER_ENABLED: "true",
    CLUSTER_SELF_ID: `n${i + 1}`,
    CLUSTER_NODES: nodes.join(),
  };
}

export class ClusterNode {
  readonly id: string;
  readonly ports: Ports;
  readonly raftPort: number;
  readonly path: string;
  server: Server | null = null;
  private readonly env: Env;
  /** The entry point; undefined means this build. */
  private readonly script: string | undefined;

  constructor(
    id: string,
    allocations: { readonly ports: Ports; readonly raftPort: number; readonly path: string },
    env: Env,
    script?: string,
  ) {
    this.id = id;
    this.ports = allocations.ports;
    this.raftPort = allocations.raftPort;
    this.path = allocations.path;
    this.env = env;
    this.script = script;
  }

  get url(): string {
    return `http://127.0.0.1:${this.ports.http}`;
  }

  get isUp(): boolean {
    return this.server !== null;
  }

  /** The settings for commands that work on the node's directory. */
  get settings(): Env {
    return { QUORUMQ_DEV: "true", ...this.env, QUORUMQ_STORAGE_PATH: this.path };
  }

  async launch(more: Env = {}): Promise<void> {
    // The backoff after a few lost claims would otherwise outlast a test's wait for the task.
    const env = { BACKOFF_MAX_SECONDS: "5", ...this.env, ...more };
    this.server = await launchServer(this.path, env, this.ports, this.script);
  }

  async start(more: Env = {}): Promise<void> {
    await this.launch(more);
    await this.ready();
  }

  async ready(): Promise<void> {
    if (this.server) await untilReady(this.server);
  }

  /** Waits until the node responds, which it does before it has joined a cluster. */
  async listening(): Promise<void> {
    if (this.server) await untilReady(this.server, "/livez");
  }

  async end(signal: NodeJS.Signals): Promise<number | string> {
    const { server } = this;
    this.server = null;
    if (!server) return 0;
    server.signal(signal);
    return (await server.ended).code;
  }

  kill(): Promise<number | string> {
    return this.end("SIGKILL");
  }

  /** The state of the node's groups. A node with tokens requires one. */
  async groups(token?: string): Promise<readonly GroupStatus[]> {
    const headers = token ? { authorization: `Bearer ${token}` } : {};
    const response = await fetch(`${this.url}/v1/raft/status`, { headers });
    return ((await response.json()) as { readonly groups: readonly GroupStatus[] }).groups;
  }

  /** Deletes the node's data; call it while the node is down. */
  wipe(): void {
    rmSync(this.path, { recursive: true, force: true });
  }

  /** The node's output since its last start. */
  get log(): string {
    return this.server?.output.stdout ?? "";
  }

  /** Returns the node's view of the placement and its groups, and its last events. */
  async describe(): Promise<string> {
    const get = (path: string) =>
      fetch(`${this.url}/v1${path}`, { signal: AbortSignal.timeout(describeMs) })
        .then((response) => response.text())
        .catch(String);
    const views = await Promise.all([get("/admin/placement"), get("/raft/status")]);
    const events = this.log.split("\n").filter((line) => !line.includes('"requestId"'));
    const lines = [...views, ...events.slice(-describedLines), this.server?.output.stderr];
    return `${this.id}:\n${lines.filter(Boolean).join("\n")}`;
  }

  /** Damages a file of the store that every start reads; call it while the node is down. */
  damage(): void {
    const store = join(this.path, "shard-0", "db-1");
    const manifest = readdirSync(store).find((name) => name.startsWith("MANIFEST")) ?? "";
    const bytes = readFileSync(join(store, manifest));
    bytes[20] = (bytes[20] as number) ^ 0x10;
    writeFileSync(join(store, manifest), bytes);
  }
}

export class Cluster {
  readonly nodes: ClusterNode[] = [];
  readonly root = mkdtempSync("/var/tmp/quorumq-cluster-");
  /**
   * The proxy for each ordered pair of nodes. It carries the connections that the first node dials.
   */
  readonly proxies = new Map<string, FaultProxy>();
  /** By the Raft port of their node. */
  private readonly gateways = new Map<number, NodeGateway>();
  private readonly stopListeners: (() => void)[] = [];

  static async start(setup: ClusterSetup = {}): Promise<Cluster> {
    const cluster = new Cluster();
    const count = setup.nodes ?? 3;
    const allocations = [];
    for (let i = 0; i < count; i++) {
      const path = join(cluster.root, `n${i + 1}`);
      allocations.push({ ports: await freePorts(), raftPort: await freePort(), path });
    }
    try {
      const raft = await cluster.addresses(allocations, setup.proxies === true);
      for (const [i, place] of allocations.entries()) {
        const env = {
          ...(setup.hashed ? hashedEnv(i, raft) : raftEnv(i, place.raftPort, raft)),
          RAFT_PEER_HTTP_ADDRS: allocations
            .map(({ ports }, n) => `n${n + 1}=http://127.0.0.1:${ports.http}`)
            .join(),
          RAFT_PEER_GRPC_ADDRS: allocations
            .map(({ ports }, n) => `n${n + 1}=127.0.0.1:${ports.grpc}`)
            .join(),
          ...(setup.shards && { QUORUMQ_STORAGE_NUM_SHARDS: String(setup.shards) }),
          ...setup.env,
          ...setup.envOf?.(`n${i + 1}`),
        };
        cluster.nodes.push(new ClusterNode(`n${i + 1}`, place, env, setup.script));
      }
      await setup.before?.(cluster.nodes);
      await Promise.all(cluster.nodes.map((node) => node.launch()));
      await Promise.all(cluster.nodes.map((node) => node.ready()));
      if (setup.hashed) await cluster.connected();
    } catch (error) {
      await cluster.stop();
      throw error;
    }
    return cluster;
  }

  /** Waits until each node knows the owners of all shards. It is ready as soon as it serves its own. */
  async connected(): Promise<void> {
    for (const { url } of this.nodes) {
      await this.until("connections", async () => {
        const { nodes } = (await (await fetch(`${url}/v1/cluster/nodes`)).json()) as {
          nodes: { reachable: boolean; shardsLed: number[] }[];
        };
        const owners = nodes.filter(
          ({ reachable, shardsLed }) => reachable && shardsLed.length > 0,
        );
        return owners.length === this.nodes.length || null;
      });
    }
  }

  /**
   * Waits until each of a new cluster's several shards has its preferred leader. Any other leader
   * transfers its shard after five seconds, which fails the requests in flight.
   */
  async balanced(token?: string): Promise<void> {
    const isPreferred = ({ leaderId }: GroupStatus, shard: number) =>
      leaderId === this.nodes[shard % this.nodes.length]?.id;
    for (const node of this.nodes) {
      await this.until("the preferred leaders", async () => {
        const groups = await node.groups(token);
        return (groups.length > 0 && groups.every(isPreferred)) || null;
      });
    }
  }

  /** The address of each node as the others reach it, by name. */
  private async addresses(
    allocations: readonly { readonly raftPort: number }[],
    proxies: boolean,
  ): Promise<string[]> {
    const list: string[] = [];
    for (const [i, { raftPort }] of allocations.entries()) {
      const id = `n${i + 1}`;
      list.push(`${id}=${proxies ? await this.gateway(id, raftPort) : `127.0.0.1:${raftPort}`}`);
    }
    return list;
  }

  private async gateway(id: string, raftPort: number): Promise<string> {
    const gateway = await NodeGateway.open(raftPort, (dialer) => this.proxyBetween(dialer, id));
    this.gateways.set(raftPort, gateway);
    return gateway.address;
  }

  private proxyBetween(from: string, to: string): FaultProxy {
    const name = `${from}>${to}`;
    let proxy = this.proxies.get(name);
    if (proxy === undefined) {
      proxy = new FaultProxy({ host: "127.0.0.1", port: 1 }, Math.random);
      this.proxies.set(name, proxy);
    }
    return proxy;
  }

  /** Prepares a node with an empty store that lists the members and itself. Does not start it. */
  async prepare(id: string, env: Env = {}): Promise<ClusterNode> {
    const own = { ports: await freePorts(), raftPort: await freePort(), path: join(this.root, id) };
    const known = this.nodes.filter((node) => node.id !== id);
    const list = (value: (node: { readonly ports: Ports; readonly raftPort: number }) => string) =>
      [...known, { id, ...own }].map((node) => `${node.id}=${value(node)}`).join();
    const node = new ClusterNode(id, own, {
      RAFT_ENABLED: "true",
      RAFT_SELF_ID: id,
      RAFT_BIND_ADDR: `127.0.0.1:${own.raftPort}`,
      // A leader records the addresses that it reaches, so the others would learn to avoid the proxies.
      RAFT_PEERS: list(
        ({ raftPort }) => this.gateways.get(raftPort)?.address ?? `127.0.0.1:${raftPort}`,
      ),
      RAFT_PEER_HTTP_ADDRS: list(({ ports }) => `http://127.0.0.1:${ports.http}`),
      RAFT_PEER_GRPC_ADDRS: list(({ ports }) => `127.0.0.1:${ports.grpc}`),
      ...env,
    });
    this.nodes.push(node);
    return node;
  }

  node(id: string): ClusterNode {
    const node = this.nodes.find((one) => one.id === id);
    if (!node) throw new Error(`no node ${id}`);
    return node;
  }

  get up(): readonly ClusterNode[] {
    return this.nodes.filter((node) => node.isUp);
  }

  /** The node that leads a shard; if several claim to, the one with the highest term. */
  async leader(shard = 0): Promise<ClusterNode> {
    const found = await this.until("a leader", async () => {
      let best: { readonly node: ClusterNode; readonly term: number } | null = null;
      for (const node of this.up) {
        const group = (await node.groups().catch(() => []))[shard];
        if (group?.isLeader && (!best || group.term > best.term)) best = { node, term: group.term };
      }
      return best;
    });
    return found.node;
  }

  async followers(shard = 0): Promise<readonly ClusterNode[]> {
    const leader = await this.leader(shard);
    return this.up.filter((node) => node !== leader);
  }

  /** Describes the running nodes, for the message of a failure. */
  async describe(): Promise<string> {
    return (await Promise.all(this.up.map((node) => node.describe()))).join("\n");
  }

  /** Polls until the callback returns a value. @throws after `withinMs` */
  async until<T>(what: string, poll: () => Promise<T | null>, withinMs = timeoutMs): Promise<T> {
    const end = performance.now() + withinMs;
    // Most polls are requests, whose CPU time would prolong a long wait.
    for (let pauseMs = 10; ; pauseMs = Math.min(pauseMs + 2, pollMsMax)) {
      const found = await poll();
      if (found !== null) return found;
      if (performance.now() > end) throw new Error(`${what}: not within ${withinMs} ms`);
      await new Promise((resolve) => setTimeout(resolve, pauseMs));
    }
  }

  /**
   * Sum of the terms of a shard's elections so far: an unchanged sum means that there was no
   * election.
   */
  async term(shard = 0): Promise<number> {
    const terms = await Promise.all(
      this.up.map(async (node) => (await node.groups())[shard]?.term ?? 0),
    );
    return Math.max(...terms);
  }

  /** Registers a listener that runs when the cluster stops, so that its clients can stop too. */
  onStop(listener: () => void): void {
    this.stopListeners.push(listener);
  }

  async stop(): Promise<void> {
    for (const listener of this.stopListeners) listener();
    await Promise.all(this.nodes.map((node) => node.kill()));
    for (const gateway of this.gateways.values()) await gateway.close();
    for (const proxy of this.proxies.values()) await proxy.close();
    rmSync(this.root, { recursive: true, force: true });
  }
}
