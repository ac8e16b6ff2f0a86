/** The command line with a cluster: nodes, members, leaders, and a node that is down. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { Cluster, type ClusterNode } from "../cluster/cluster.ts";
import { type CliEnd, runCli } from "./run.ts";

let cluster: Cluster;

before(async () => {
  cluster = await Cluster.start({ shards: 2 });
});

after(() => cluster.stop());

/** Runs a command against the given nodes (default: all). */
function run(
  args: readonly string[],
  nodes: readonly ClusterNode[] = cluster.nodes,
): Promise<CliEnd> {
  const env = {
    QUORUMQ_URL: nodes.map(({ url }) => url).join(),
  };
  return runCli(args, { env });
}

async function runJson<T>(args: readonly string[]): Promise<T> {
  const { code, stdout, stderr } = await run(["--json", ...args]);
  assert.equal(code, 0, `${args.join(" ")}: ${stdout}${stderr}`);
  return JSON.parse(stdout) as T;
}

interface Status {
  readonly ok: boolean;
  readonly nodes: readonly { readonly id: string; readonly shardsLed: readonly number[] }[];
  readonly groups: readonly { readonly leaderId: string }[];
}

test("status shows all nodes and shards with their leaders, through any node", async () => {
  for (const node of cluster.nodes) {
    const { code, stdout, stderr } = await run(["status"], [node]);
    assert.equal(code, 0, `${stdout}${stderr}`);
    for (const { id } of cluster.nodes) assert.match(stdout, new RegExp(`^${id} +yes`, "m"));
  }
  const { nodes, groups } = await runJson<Status>(["status"]);
  assert.deepEqual(nodes.flatMap(({ shardsLed }) => shardsLed).sort(), [0, 1]);
  assert.ok(groups.every(({ leaderId }) => leaderId !== ""));
});

test("every node shows the address and the client of the worker that holds a task", async (t) => {
  const leader = await cluster.leader();
  const http = httpClient(leader.url);
  const post = (path: string, body: object, agent: string) =>
    fetch(`${leader.url}/v1/tasks${path}`, {
      method: "POST",
      headers: { "content-type": "application/json", "user-agent": agent },
      body: JSON.stringify(body),
    });
  const { id } = await http.tasks.enqueue("held", 1, { idempotencyKey: "held" });
  const expect = async (client: RegExp): Promise<void> => {
    for (const { url } of cluster.nodes) {
      const worker = await httpClient(url).tasks.getWorker(id);
      assert.equal(worker?.address, "127.0.0.1");
      assert.match(worker.client, client);
    }
  };
  assert.equal(await http.tasks.getWorker(id), null);
  await post("/claim", { queues: ["held"], workerId: "w", waitSeconds: 5 }, "x".repeat(500));
  await expect(/^x{128}$/u);
  await post(`/${id}/abandon`, { workerId: "w" }, "");
  // The same name, so that only the lease tells the two workers apart.
  const worker = createClient({ grpc: `127.0.0.1:${leader.ports.grpc}` }).createWorker({
    queues: ["held"],
    workerId: "w",
    handler: () => new Promise(() => undefined),
  });
  t.after(() => worker.stop({ graceSeconds: 0 }));
  await Promise.all([new Promise((resolve) => worker.on("started", resolve)), worker.start()]);
  await expect(/^quorumq-js\/\d/u);
  const { stdout } = await run(["task", "get", id]);
  assert.match(stdout, /worker's address:? +127\.0\.0\.1, at node n\d/u);
  assert.match(stdout, /worker's client:? +quorumq-js/u);
});

test("top shows every node's load", async () => {
  const view = await runJson<{ nodes: { id: string; residentBytes: number | null }[] }>([
    "top",
    "-n",
    "1",
    "-i",
    "0.3",
  ]);
  assert.deepEqual(
    view.nodes.map(({ id, residentBytes }) => [id, residentBytes !== null]),
    [
      ["n1", true],
      ["n2", true],
      ["n3", true],
    ],
  );
});

test("a task created through one node is completed through another", async () => {
  const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
  const created = await run(["enqueue", "across", "5"], [first]);
  assert.equal(created.code, 0, created.stderr);
  const worked = await run(["work", "across", "-n", "1", "--exec", "cat"], [second]);
  assert.equal(worked.code, 0, worked.stderr);
  const { code, stdout } = await run(["task", "result", created.stdout.trim()]);
  assert.deepEqual([code, stdout], [0, "5\n"]);
});

test("leader transfer moves every shard to the named node", async () => {
  const members = await runJson<{ voters: string[] }>(["leader", "transfer", "--to", "n3"]);
  assert.deepEqual(members.voters, ["n1", "n2", "n3"]);
  const unknown = await run(["leader", "transfer", "--to", "n9"]);
  assert.notEqual(unknown.code, 0);
});

test("members are listed, added and removed", async () => {
  const { voters, learners } = await runJson<Record<string, string[]>>(["member", "list"]);
  assert.deepEqual([voters, learners], [["n1", "n2", "n3"], []]);
  const fourth = await cluster.prepare("n4", { QUORUMQ_STORAGE_NUM_SHARDS: "2" });
  await fourth.launch();
  const added = await runJson<{ voters: string[]; learners: string[] }>([
    "member",
    "add",
    "n4",
    "--raft",
    `127.0.0.1:${fourth.raftPort}`,
  ]);
  assert.ok([...added.voters, ...added.learners].includes("n4"));
  const removed = await runJson<{ voters: string[]; learners: string[] }>([
    "member",
    "remove",
    "n4",
    "--yes",
  ]);
  assert.ok(![...removed.voters, ...removed.learners].includes("n4"));
  assert.equal((await run(["member", "remove", "n9", "--yes"])).code, 4);
  await fourth.kill();
});

test("with a node down the commands still work, and status names the node with exit code 1", async () => {
  const gone = cluster.nodes[0] as ClusterNode;
  await gone.kill();
  const created = await run(["--timeout", "20", "enqueue", "gone", "1"]);
  assert.equal(created.code, 0, created.stderr);
  const worked = await run(["--timeout", "20", "work", "gone", "-n", "1", "--exec", "cat"]);
  assert.equal(worked.code, 0, worked.stderr);
  const report = await cluster.until("status reports the missing node", async () => {
    const status = await run(["status"]);
    return status.code === 1 ? status : null;
  });
  assert.match(report.stdout, new RegExp(`node ${gone.id} is not reachable`));
  await gone.start();
});
