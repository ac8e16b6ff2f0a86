/** Runs the cluster of a chaos run, and carries out the steps of its plan. */
import { renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { present } from "../../../src/common/base/assert.ts";
import { parseTaskId, shardOfTask } from "../../../src/common/base/task/id.ts";
import { libfaketime } from "../../prerequisites.ts";
import { Cluster, type ClusterNode, type GroupStatus } from "../cluster/cluster.ts";
import { healAll, part, silence } from "../cluster/network.ts";
import { type Env, runQuorumq, type Server } from "../process.ts";
import type { Span } from "./history.ts";
import { describeStep, type Fault, placedNodes, type Step } from "./plan.ts";
import type { Recorder } from "./recorder.ts";

const settings: Env = {
  // Fewer heartbeats than by default, so that several runs can share a small machine.
  RAFT_HEARTBEAT_MS: "100",
  RAFT_ELECTION_MS: "600",
  BACKOFF_POLICY: "fixed",
  BACKOFF_BASE_SECONDS: "0",
};
/** How long a clock stays wrong after the other faults of its step have ended, ms. */
const clockLingerMs = 1_000;
/** The time in which a node notices its new offset, ms. Two clocks must not be wrong at once. */
const clockReadMs = 1_500;

export interface NemesisSetup {
  readonly recorder: Recorder;
  /** For the clock files, the backup and the logs. */
  readonly folder: string;
  readonly routing: "forward" | "redirect";
  /** If present, six shards with this many replicas are spread over `placedNodes` nodes. */
  readonly replicas?: number | undefined;
}

function settingsOf({ routing, replicas }: NemesisSetup): Env {
  const placement = replicas ? { QUORUMQ_REPLICAS: String(replicas) } : {};
  return { ...settings, ...placement, QUORUMQ_ROUTING: routing };
}

function shardCountOf(replicas: number | undefined): number {
  return replicas ? 6 : 4;
}

/** Returns the body of a response that is a success or `not_found`, and otherwise null. */
async function get<Body = object>({ url }: ClusterNode, path: string): Promise<Body | null> {
  try {
    const response = await fetch(`${url}/v1${path}`, { signal: AbortSignal.timeout(5_000) });
    const body = (await response.json()) as Body;
    return response.ok || response.status === 404 ? body : null;
  } catch {
    return null;
  }
}

/** Sets the offset of a node's wall clock, which libfaketime reads once per second. */
function setClock(folder: string, node: string, seconds: number): void {
  const file = join(folder, `${node}.clock`);
  writeFileSync(`${file}.next`, `${seconds < 0 ? "" : "+"}${seconds}\n`);
  renameSync(`${file}.next`, file);
}

export class Nemesis {
  readonly cluster: Cluster;
  private readonly setup: NemesisSetup;
  /** Every process that a node has had, in the order of their starts. */
  private readonly servers = new Map<Server, string>();
  /** The node that is meant to hold no shard, and so to be unready. */
  private drained = "";
  private backupSpan: Span = { startMs: 0, endMs: 0 };

  private constructor(cluster: Cluster, setup: NemesisSetup) {
    this.cluster = cluster;
    this.setup = setup;
    for (const node of cluster.nodes) this.watch(node);
  }

  static async start(setup: NemesisSetup): Promise<Nemesis> {
    const { folder, replicas } = setup;
    const envOf = (id: string): Env => {
      setClock(folder, id, 0);
      return {
        LD_PRELOAD: libfaketime.path,
        FAKETIME_TIMESTAMP_FILE: join(folder, `${id}.clock`),
        FAKETIME_CACHE_DURATION: "1",
        FAKETIME_DONT_FAKE_MONOTONIC: "1",
      };
    };
    const size = { shards: shardCountOf(replicas), ...(replicas && { nodes: placedNodes }) };
    const env = settingsOf(setup);
    const cluster = await Cluster.start({ ...size, proxies: true, env, envOf });
    return new Nemesis(cluster, setup);
  }

  /** Carries out a step, and returns when all nodes are ready again. */
  async perform(step: Step): Promise<void> {
    const { recorder } = this.setup;
    const record = { text: describeStep(step), startMs: recorder.now(), endMs: 0 };
    recorder.history.faults.push(record);
    if (step.kind === "faults") await this.inject(step);
    else if (step.kind === "restore") await this.restore(this.cluster.node(step.node), step.order);
    else if (step.kind === "replicas") await this.place({ replicas: step.count });
    else if (step.kind === "restart")
      await this.restart(this.cluster.node(step.node), step.losesDisk);
    else if (step.kind === "add") await this.add(step.node);
    else if (step.kind === "drain" || step.kind === "undrain") {
      this.drained = step.kind === "drain" ? step.node : "";
      await this.place({ [step.kind]: step.node });
    } else await this.backup(this.cluster.node(step.node));
    record.endMs = recorder.now();
  }

  /** Waits until no shard is moving or about to move, and each has its intended margin. */
  async untilSettled(): Promise<void> {
    const { recorder } = this.setup;
    await recorder.eventually("the placement settles", async () => {
      const { body } = await recorder.send<{ isSettled: boolean }>("GET /admin/placement");
      return body?.isSettled === true;
    });
  }

  private async place(change: object): Promise<void> {
    await this.request("POST /admin/placement", change);
  }

  private async add(id: string): Promise<void> {
    const env = { ...settingsOf(this.setup), QUORUMQ_STORAGE_NUM_SHARDS: "6" };
    const node = await this.cluster.prepare(id, env);
    await this.launch(node);
    await this.until("is live", async ({ url }) => (await fetch(`${url}/livez`)).ok);
    await this.request("POST /admin/members", { id, raft: `127.0.0.1:${node.raftPort}` });
    this.setup.recorder.urls = this.cluster.nodes.map(({ url }) => url);
  }

  private async request(route: string, body: object): Promise<void> {
    const { recorder } = this.setup;
    await recorder.eventually(
      route,
      async () => (await recorder.send(route, body)).outcome === "ok",
    );
  }

  /** Kills the nodes, and writes the output of each to a file. */
  async stop(): Promise<void> {
    await this.cluster.stop();
    for (const [{ output, pid }, id] of this.servers) {
      const text = `--- process ${pid}\n${output.stdout}${output.stderr}`;
      writeFileSync(join(this.setup.folder, `${id}.log`), text, { flag: "a" });
    }
  }

  private async inject(step: Step & { readonly kind: "faults" }): Promise<void> {
    const { cluster } = this;
    const { folder } = this.setup;
    const jump = step.faults.find(({ kind }) => kind.startsWith("clock"));
    const seconds = jump?.kind === "clockAhead" ? step.jumpSeconds : -step.jumpSeconds;
    if (jump) setClock(folder, jump.node, seconds);
    for (const fault of step.faults) await this.begin(fault);
    await sleep(step.durationMs);
    await this.stopOneIfPermitted(step.faults);
    for (const node of cluster.nodes) {
      if (node.isUp) node.server?.signal("SIGCONT");
      else await this.launch(node);
    }
    healAll(cluster);
    await this.ready();
    if (!jump) return;
    await sleep(clockLingerMs);
    setClock(folder, jump.node, 0);
    await sleep(clockReadMs);
  }

  private async begin({ kind, node: id }: Fault): Promise<void> {
    const { cluster } = this;
    const node = cluster.node(id);
    // The connections to a node that was added pass no proxy.
    const others = cluster.nodes.slice(0, placedNodes).filter((other) => other !== node);
    if (kind === "kill") await node.kill();
    if (kind === "killAll") await this.killAll();
    if (kind === "pause") node.server?.signal("SIGSTOP");
    if (kind === "isolate") for (const other of others) part(cluster, node, other);
    if (kind === "mute") for (const other of others) silence(cluster, node, other);
    if (kind === "cutLink") part(cluster, ...(others.slice(0, 2) as [ClusterNode, ClusterNode]));
  }

  /** During the faults, kills the first node that the cluster says may stop. */
  private async stopOneIfPermitted(faults: readonly Fault[]): Promise<void> {
    const { cluster } = this;
    const isPaused = (id: string) => faults.some((one) => one.kind === "pause" && one.node === id);
    const running = cluster.up.filter(({ id }) => !isPaused(id));
    // Nobody can know of a broken link between two followers before it has timed out.
    const cut = faults.find(({ kind }) => kind === "cutLink");
    const [one, other] = cluster.nodes.filter(({ id }) => id !== cut?.node);
    if (cut && one && running.includes(one)) {
      await this.setup.recorder.eventually("the broken link is noticed", async () => {
        const view = await get<{ nodes: { id: string; reachable: boolean }[] }>(
          one,
          "/cluster/nodes",
        );
        return view?.nodes.some(({ id, reachable }) => id === other?.id && !reachable) === true;
      });
    }
    const permits = await Promise.all(running.map((node) => this.mayStop(node, running)));
    const node = running[permits.indexOf(true)];
    if (!node) return;
    await node.kill();
    await this.checkAvailable(node);
  }

  /** Returns whether any of the asked nodes says that a node may stop. */
  private async mayStop({ id }: ClusterNode, asked: readonly ClusterNode[]): Promise<boolean> {
    const path = `/admin/members/${id}/may-stop`;
    const checks = await Promise.all(asked.map((node) => get<{ mayStop: boolean }>(node, path)));
    return checks.some((check) => check?.mayStop);
  }

  /** Reads a task of each shard, which takes a leader and a majority, while a node is stopped. */
  private async checkAvailable(stopped: ClusterNode): Promise<void> {
    const { recorder, replicas } = this.setup;
    const tasks = new Map<number, string>();
    const bytes = Buffer.alloc(16);
    for (const { id } of recorder.history.creates) {
      if (id && parseTaskId(id, bytes))
        tasks.set(shardOfTask(bytes, 0, shardCountOf(replicas)), id);
    }
    const startMs = recorder.now();
    const check = ([shard, id]: [number, string]) =>
      recorder.eventually(`shard ${shard} serves after ${stopped.id} was allowed to stop`, () => {
        const read = async (node: ClusterNode) =>
          present(await get(node, `/tasks/${id}`), "a task");
        return Promise.any(this.cluster.up.map(read)).then(Boolean, () => false);
      });
    await Promise.all([...tasks].map(check));
    const text = `permitted stop of ${stopped.id}`;
    recorder.history.faults.push({ text, startMs, endMs: recorder.now() });
  }

  /** Follows the documented rolling upgrade. */
  private async restart(node: ClusterNode, losesDisk: boolean): Promise<void> {
    await this.setup.recorder.eventually(`${node.id} may stop`, () => this.mayStop(node, [node]));
    await node.end("SIGTERM");
    await this.checkAvailable(node);
    if (losesDisk) node.wipe();
    await this.launch(node, losesDisk ? { QUORUMQ_REJOIN: "true" } : {});
    await this.ready();
  }

  private get backupFile(): string {
    return join(this.setup.folder, "backup.tar.gz");
  }

  private async backup(node: ClusterNode): Promise<void> {
    const { recorder } = this.setup;
    // A backup fails if a shard is between two leaders.
    await recorder.eventually("a backup succeeds", async () => {
      const startMs = recorder.now();
      const { code } = await runQuorumq(["backup", this.backupFile, "--url", node.url]);
      this.backupSpan = { startMs, endMs: recorder.now() };
      return code === 0;
    });
  }

  /** Follows the documented procedure after the loss of all disks. The clients keep running. */
  private async restore(first: ClusterNode, order: readonly string[]): Promise<void> {
    const { cluster } = this;
    const { recorder } = this.setup;
    await this.killAll();
    for (const node of cluster.nodes) node.wipe();
    const { code, stderr } = await runQuorumq(["restore", this.backupFile], first.settings);
    if (code !== 0) throw new Error(`the restore exited with ${code}: ${stderr}`);
    recorder.history.restores.push({ backup: this.backupSpan, atMs: recorder.now() });
    for (const id of order) {
      await this.launch(cluster.node(id), id === first.id ? {} : { QUORUMQ_REJOIN: "true" });
      await sleep(500);
    }
    await this.ready();
    await this.untilGroups("has three voters", ({ voters }) => voters.length === order.length);
  }

  private async killAll(): Promise<void> {
    await Promise.all(this.cluster.nodes.map((node) => node.kill()));
  }

  private ready(): Promise<void> {
    return this.until(
      "is ready",
      async ({ id, url }) => (await fetch(`${url}/${id === this.drained ? "livez" : "readyz"}`)).ok,
    );
  }

  private untilGroups(what: string, holds: (group: GroupStatus) => boolean): Promise<void> {
    return this.until(what, async (node) => (await node.groups()).every(holds));
  }

  /** Waits for a condition on each node. @throws after the deadline, or if the node has exited */
  private async until(what: string, holds: (node: ClusterNode) => Promise<boolean>): Promise<void> {
    for (const node of this.cluster.nodes) {
      const isMet = await this.setup.recorder.eventually(
        `${node.id} ${what}`,
        () => !node.isUp || holds(node).catch(() => false),
      );
      if (!isMet || !node.isUp) throw new Error(`the run cannot continue without ${node.id}`);
    }
  }

  private async launch(node: ClusterNode, env: Env = {}): Promise<void> {
    await node.launch(env);
    this.watch(node);
  }

  /** Keeps the output of a node's process, and reports it if it exits by itself. */
  private watch(node: ClusterNode): void {
    const { server, id } = node;
    if (server === null) return;
    this.servers.set(server, id);
    void server.ended.then(({ code, stderr }) => {
      if (node.server !== server) return;
      node.server = null;
      this.setup.recorder.error(`${id} exited with ${code}: ${stderr}`);
    });
  }
}
