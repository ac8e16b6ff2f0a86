/**
 * R13 of the catalogue of process faults: wall clocks jump, and leases and delays must not follow.
 */
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, test } from "node:test";
import { isNightly, libfaketime, requires } from "../../prerequisites.ts";
import { runCli } from "../cli/run.ts";
import { runQuorumq } from "../process.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";

const day = 86_400;
const jumps = isNightly ? [1, -1, 60, -60, 3_600, -3_600, 30 * day, -30 * day] : [-3_600, 30 * day];
/** How far leader time may run ahead of the monotonic clock, plus the test's polling interval. */
const earlyMs = 60;
/** Delay that a busy machine may add, ms. */
const lateMs = 3_000;
let cluster: Cluster | null = null;
let folder: string;

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), "quorumq-clock-"));
});

afterEach(async () => {
  await cluster?.stop();
  cluster = null;
  rmSync(folder, { recursive: true, force: true });
});

function setClock(nodeId: string, seconds: number): void {
  writeFileSync(join(folder, nodeId), `${seconds >= 0 ? "+" : ""}${seconds}\n`);
}

function clockOf(preload: string, nodeId: string): Record<string, string> {
  setClock(nodeId, 0);
  return {
    LD_PRELOAD: preload,
    FAKETIME_TIMESTAMP_FILE: join(folder, nodeId),
    FAKETIME_NO_CACHE: "1",
    FAKETIME_DONT_FAKE_MONOTONIC: "1",
  };
}

interface Reply {
  readonly status: number;
  readonly body: Readonly<Record<string, unknown>>;
}

async function post(node: ClusterNode, path: string, body: unknown): Promise<Reply> {
  const response = await fetch(`${node.url}/v1${path}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(30_000),
  });
  const text = await response.text();
  return { status: response.status, body: text === "" ? {} : JSON.parse(text) };
}

async function claim(leader: ClusterNode, queue: string, leaseSeconds: number): Promise<number> {
  for (;;) {
    const claimed = await post(leader, "/tasks/claim", {
      queues: [queue],
      waitSeconds: 20,
      leaseSeconds,
    });
    if (claimed.status === 200) return performance.now();
    assert.equal(claimed.status, 204, JSON.stringify(claimed.body));
  }
}

/** Runs a delay and a lease of two seconds while the clocks of these nodes jump. */
async function overJump(
  leader: ClusterNode,
  nodes: readonly ClusterNode[],
  seconds: number,
): Promise<void> {
  const queue = `q${seconds}.${nodes.map(({ id }) => id).join("")}`;
  const lent = `${queue}.lent`;
  await post(leader, "/tasks", { queue: lent, payload: 1 });
  // The lease starts between these two timestamps.
  const askedMs = performance.now();
  const leasedMs = await claim(leader, lent, 2);
  const madeMs = performance.now();
  const made = await post(leader, "/tasks", { queue, payload: 1, delaySeconds: 2 });
  assert.equal(made.status, 202, JSON.stringify(made.body));
  for (const { id } of nodes) setClock(id, seconds);
  const [readyMs, againMs] = await Promise.all([claim(leader, queue, 60), claim(leader, lent, 60)]);
  for (const { id } of nodes) setClock(id, 0);
  for (const [what, max, least] of [
    ["delay", readyMs - madeMs, readyMs - madeMs],
    ["lease", againMs - askedMs, againMs - leasedMs],
  ] as const) {
    const text = `${what} of 2 s over a jump of ${seconds} s took ${Math.round(least)} to ${Math.round(max)} ms`;
    assert.ok(max >= 2_000 - earlyMs && least < 2_000 + lateMs, text);
  }
}

for (const whose of isNightly ? ["the leader", "a follower", "all nodes"] : ["all nodes"]) {
  test(
    `R13: after a jump of the wall clock of ${whose} nothing is early or late`,
    requires(libfaketime),
    async () => {
      cluster = await Cluster.start({
        envOf: (id) => clockOf(libfaketime.path, id),
        // a task is ready at once after its lease expires
        env: { BACKOFF_POLICY: "fixed", BACKOFF_BASE_SECONDS: "0" },
      });
      const leader = await cluster.leader();
      const [follower] = await cluster.followers();
      assert.ok(follower);
      const nodes = {
        "the leader": [leader],
        "a follower": [follower],
        "all nodes": cluster.nodes,
      };
      const term = await cluster.term();
      for (const seconds of jumps) {
        await overJump(leader, nodes[whose as keyof typeof nodes], seconds);
      }
      assert.equal(await cluster.term(), term, "the jump causes no election");
      for (const node of cluster.nodes) assert.ok(await node.groups());
    },
  );
}

test(
  "R13: a new leader with a wrong wall clock continues the time of the previous one",
  requires(libfaketime),
  async () => {
    cluster = await Cluster.start({ envOf: (id) => clockOf(libfaketime.path, id) });
    const first = await cluster.leader();
    for (const { id } of await cluster.followers()) setClock(id, 30 * day);
    await post(first, "/tasks", { queue: "held", payload: 1 });
    await claim(first, "held", 60);
    const made = await post(first, "/tasks", { queue: "later", payload: 1, delaySeconds: 60 });
    await first.kill();
    const leader = await cluster.leader();
    assert.notEqual(leader, first);
    for (const queue of ["held", "later"]) {
      const early: Reply = await cluster.until("a response", async () => {
        const response = await post(leader, "/tasks/claim", { queues: [queue], waitSeconds: 1 });
        return response.status === 503 ? null : response;
      });
      assert.equal(early.status, 204, JSON.stringify(early.body));
    }
    const read = await fetch(`${leader.url}/v1/tasks/${String(made.body["id"])}`);
    assert.equal(((await read.json()) as { readonly state: string }).state, "delayed");
  },
);

/** Creates a task that is due in an hour, and checks its times against the test's clock. */
async function assertRightTime(via: ClusterNode): Promise<void> {
  const runAt = new Date(Date.now() + 3_600_000).toISOString();
  const { body } = await (cluster as Cluster).until("a task", async () => {
    const made = await post(via, "/tasks", { queue: "later", payload: 1, runAt });
    return made.status === 202 ? made : null;
  });
  assert.deepEqual([body["state"], body["runAt"]], ["delayed", runAt]);
  assert.ok(Math.abs(Date.parse(String(body["createdAt"])) - Date.now()) < 600_000);
}

test(
  "a cluster outvotes a wrong clock at its bootstrap, and follows a correction of all clocks",
  requires(libfaketime),
  async () => {
    const envOf = (id: string) => {
      const env = clockOf(libfaketime.path, id);
      if (id === "n1") setClock(id, day);
      return env;
    };
    const started = await Cluster.start({ shards: 2, envOf, env: { QUORUMQ_ROUTING: "forward" } });
    cluster = started;
    const { nodes } = started;
    const via = nodes[1] as ClusterNode;
    await assertRightTime(via);

    const restartWith = async (seconds: number) => {
      await Promise.all(nodes.map((node) => node.kill()));
      for (const { id } of nodes) setClock(id, seconds);
      await Promise.all(nodes.map((node) => node.start()));
      await Promise.all([started.leader(0), started.leader(1)]);
    };
    await restartWith(day);
    const warnsOfSetBack = async () => {
      const { stdout } = await runCli(["status"], { env: { QUORUMQ_URL: via.url } });
      return stdout.includes("quorumq clock repair");
    };
    await started.until("a write", async () => {
      return (await post(via, "/tasks", { queue: "q", payload: 1 })).status === 202 || null;
    });
    await restartWith(0);
    await assertRightTime(via);
    await started.until("the warning", async () => (await warnsOfSetBack()) || null);
    await started.until("the repair", async () => {
      const { code } = await runCli(["clock", "repair"], { env: { QUORUMQ_URL: via.url } });
      return code === 0 || null;
    });
    await started.until("the end of the warning", async () => !(await warnsOfSetBack()) || null);
  },
);

test(
  "one wrong clock affects neither a backup nor a restore on its node",
  requires(libfaketime),
  async () => {
    const envOf = (id: string) => {
      const env = clockOf(libfaketime.path, id);
      if (id === "n1") setClock(id, 2 * day);
      return env;
    };
    const env = { QUORUMQ_REJOIN: "true", QUORUMQ_ROUTING: "forward" };
    const started = await Cluster.start({ envOf, env });
    cluster = started;
    const [n1, n2, n3] = started.nodes as [ClusterNode, ClusterNode, ClusterNode];
    const { body } = await started.until("a task", async () => {
      const made = await post(n2, "/tasks", { queue: "q", payload: 1, delaySeconds: day });
      return made.status === 202 ? made : null;
    });
    const file = join(folder, "backup.tar.gz");
    assert.equal((await runQuorumq(["backup", file, "--url", n1.url])).code, 0);
    await Promise.all(started.nodes.map((node) => node.kill()));
    for (const node of started.nodes) node.wipe();

    const right = await runQuorumq(["restore", file], n2.settings);
    assert.equal(right.code, 0, right.stderr);
    assert.doesNotMatch(right.stderr, /--min-token/);
    n2.wipe();
    const wrong = await runQuorumq(["restore", file], { ...n1.settings, ...envOf("n1") });
    await Promise.all([n2.launch(), n3.launch()]);
    for (const { url } of [n2, n3]) {
      await started.until("an empty node", () => fetch(`${url}/readyz`).catch(() => null));
    }
    await n1.start();
    await assertRightTime(n1);
    const read = await fetch(`${n1.url}/v1/tasks/${String(body["id"])}`);
    assert.equal(((await read.json()) as { readonly state: string }).state, "delayed");
    assert.match(wrong.stdout, /clock reads .*, (48 h|2 d) after the backup's last write/);
  },
);
