/** Records the history of three real nodes under kills, pauses and partitions. */
import { appendFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Dice } from "../chaos/plan.ts";
import { Recorder } from "../chaos/recorder.ts";
import { Cluster, type ClusterNode } from "../cluster/cluster.ts";
import { healAll, part, silence } from "../cluster/network.ts";
import { Clients, type Operation } from "./clients.ts";

export const allFaults = ["kill", "killAll", "pause", "isolate", "mute", "cutLink"] as const;
type Fault = (typeof allFaults)[number];

export interface Setup {
  /** Determines the faults and the routing, but not their timing relative to the requests. */
  readonly seed: number;
  /** Faults follow each other for this long, and until each kind has occurred. */
  readonly seconds: number;
  readonly faults: readonly Fault[];
  /** For the nodes' logs. */
  readonly folder: string;
  /** Entry point of another build. */
  readonly script?: string;
}

export interface Recording {
  readonly history: readonly Operation[];
  readonly faults: readonly Fault[];
  /** By shard, how often another node was seen to lead it. */
  readonly leaderChanges: readonly number[];
  /** Unexpected responses, nodes that exited, and waits that timed out. */
  readonly errors: readonly string[];
}

interface Leadership {
  readonly term: number;
  readonly leader: string;
  readonly changes: number;
}

const shards = 4;
const settings = {
  RAFT_HEARTBEAT_MS: "150",
  RAFT_ELECTION_MS: "1000",
  BACKOFF_POLICY: "fixed",
  BACKOFF_BASE_SECONDS: "0",
};
/** The time before and after each fault, ms. */
const calmMs = 2_000;
const leaderPollMs = 250;

export async function record(setup: Setup): Promise<Recording> {
  const { seed, folder, script } = setup;
  const recorder = new Recorder(new Dice(seed));
  const clients = new Clients(recorder, new Dice(seed + 1));
  const env = { ...settings, QUORUMQ_ROUTING: seed % 2 === 0 ? "forward" : "redirect" };
  const cluster = await Cluster.start({ shards, proxies: true, env, ...(script && { script }) });
  const watch = (node: ClusterNode) => {
    const { id, server } = node;
    void server?.ended.then(({ code, stdout, stderr }) => {
      appendFileSync(join(folder, `${id}.log`), stdout + stderr);
      if (node.server === server) recorder.error(`${id} exited with ${code}: ${stderr}`);
    });
  };
  for (const node of cluster.nodes) watch(node);
  const urls = cluster.nodes.map(({ url }) => url);
  const faults: Fault[] = [];
  const done = new AbortController();
  const load = clients.run(urls, done.signal);
  const leaders: Leadership[] = [];
  const watching = watchLeaders(cluster, leaders, done.signal);
  try {
    const dice = new Dice(seed);
    const kinds = dice.shuffle(setup.faults);
    const endMs = performance.now() + setup.seconds * 1000;
    const inject = async (kind: Fault, shard: number) => {
      await begin(cluster, kind, await cluster.leader(shard));
      await sleep(dice.between(3_000, 5_000));
      faults.push(kind);
      healAll(cluster);
      for (const node of cluster.up) node.server?.signal("SIGCONT");
      for (const node of cluster.nodes.filter(({ isUp }) => !isUp)) {
        await node.launch();
        watch(node);
      }
      await Promise.all(cluster.nodes.map((node) => node.ready()));
      await sleep(calmMs);
    };
    await sleep(calmMs);
    for (let i = 0; i < kinds.length || performance.now() < endMs; i++) {
      await inject(kinds[i] ?? dice.pick(kinds), i % shards);
    }
    // A leader survives a cut link, and can be elected again after all nodes were killed.
    for (let shard = 0; shard < shards; shard++) {
      if (!leaders[shard]?.changes) await inject("isolate", shard);
    }
    done.abort();
    await load;
    await clients.readAll(urls);
  } catch (error) {
    // A faulty build may stop on an assertion. Its history until then is still judged.
    recorder.error(String(error));
  } finally {
    done.abort();
    await cluster.stop();
    await Promise.all([load, watching]);
  }
  const { errors } = recorder.history;
  const leaderChanges = Array.from(leaders, (shard) => shard?.changes ?? 0);
  return { history: clients.history, faults, leaderChanges, errors };
}

/** Begins a fault of a shard's leader. The kinds are those of the chaos test. */
async function begin(cluster: Cluster, kind: Fault, leader: ClusterNode): Promise<void> {
  const others = cluster.nodes.filter((node) => node !== leader);
  if (kind === "kill") await leader.kill();
  if (kind === "killAll") await Promise.all(cluster.nodes.map((node) => node.kill()));
  if (kind === "pause") leader.server?.signal("SIGSTOP");
  if (kind === "isolate") for (const other of others) part(cluster, leader, other);
  if (kind === "mute") for (const other of others) silence(cluster, leader, other);
  if (kind === "cutLink") part(cluster, leader, others[0] as ClusterNode);
}

/** Keeps `seen`, which is indexed by shard, up to date until the signal aborts. */
async function watchLeaders(cluster: Cluster, seen: Leadership[], signal: AbortSignal) {
  const watchers = cluster.nodes.map(async (node) => {
    while (!signal.aborted) {
      for (const { shard, term, isLeader } of (await node.groups().catch(() => null)) ?? []) {
        const last = seen[shard] ?? { term: 0, leader: node.id, changes: 0 };
        if (!isLeader || term <= last.term) continue;
        const changes = last.changes + Number(last.leader !== node.id);
        seen[shard] = { term, leader: node.id, changes };
      }
      await sleep(leaderPollMs);
    }
  });
  await Promise.all(watchers);
}
