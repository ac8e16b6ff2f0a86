/** The commands of docs/operations/recovery.md, on real nodes whose disks are destroyed. */
import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { join } from "node:path";
import { afterEach, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import type { RecoveryRecord } from "../../../src/common/api/generated/types.ts";
import { parseTaskId, shardOfTask } from "../../../src/common/base/task/id.ts";
import { Cluster, type ClusterNode } from "../cluster/cluster.ts";
import { untilPlacement, untilSettled } from "../cluster/placement.ts";
import { sendUntilServed } from "../cluster/requests.ts";
import { DocumentBlocks } from "../document-blocks.ts";
import { runCli } from "./run.ts";

const blocks = new DocumentBlocks("src/docs/operations/recovery.md");
let cluster: Cluster;

afterEach(() => cluster?.stop());

const run = (line: string) =>
  runCli(line.split(" "), { env: { QUORUMQ_URL: (cluster.up[0] as ClusterNode).url } });

async function runJson(line: string): Promise<RecoveryRecord> {
  const { code, stdout, stderr } = await run(`${line} --json`);
  assert.equal(code, 0, `${line}: ${stdout}${stderr}`);
  return JSON.parse(stdout) as RecoveryRecord;
}

function example(text: string): string[] {
  const lines = blocks.take("sh", text).trim().split("\n");
  return lines.map((line) => line.replace(/^quorumq /u, ""));
}

function shardOf(id: string, shards: number): number {
  const bytes = Buffer.alloc(16);
  parseTaskId(id, bytes);
  return shardOfTask(bytes, 0, shards);
}

async function isStored(id: string): Promise<boolean> {
  const { status } = await sendUntilServed(`${cluster.up[0]?.url}/v1/tasks/${id}`);
  assert.ok(status === 200 || status === 404, `${id}: ${status}`);
  return status === 200;
}

/** Returns the id of a new task, or null if it was not acknowledged. */
async function create(node: ClusterNode, idempotencyKey: string): Promise<string | null> {
  try {
    const response = await fetch(`${node.url}/v1/tasks`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ queue: "q", payload: 1, idempotencyKey }),
      signal: AbortSignal.timeout(2_000),
    });
    return ((await response.json()) as { id?: string }).id ?? null;
  } catch {
    return null;
  }
}

async function destroy(nodes: readonly ClusterNode[]): Promise<void> {
  await Promise.all(nodes.map((node) => node.kill()));
  for (const node of nodes) node.wipe();
}

test("five nodes lose any two: shards with a majority serve, the others are recovered, and only what is reported is lost", async (t) => {
  const env = { QUORUMQ_REPLICAS: "3", QUORUMQ_PLACEMENT_REPAIR_SECONDS: "10" };
  cluster = await Cluster.start({ nodes: 5, shards: 12, env });
  const { shards } = await untilSettled(cluster);
  const left = [...cluster.nodes];
  const gone = [0, 1].flatMap(() => left.splice(randomInt(left.length), 1));
  const aliveOf = (voters: readonly string[]) =>
    voters.filter((id) => left.some((n) => n.id === id));
  const lost = shards.flatMap(({ shard, voters }) =>
    2 * aliveOf(voters).length > voters.length ? [] : shard,
  );
  t.diagnostic(`${gone.map(({ id }) => id).join(" and ")} are destroyed with shards [${lost}]`);

  const writes: { readonly id: string; readonly shard: number; readonly ackedMs: number }[] = [];
  let isOver = false;
  cluster.onStop(() => {
    isOver = true;
  });
  const producers = left.map(async (node) => {
    for (let i = 0; !isOver; i++) {
      const id = await create(node, `${node.id}-${i}`);
      if (id) writes.push({ id, shard: shardOf(id, 12), ackedMs: Date.now() });
      await pause(50);
    }
  });
  const untilWritten = (what: string, wanted: readonly number[]) => {
    const from = writes.length;
    const isWritten = (shard: number) => writes.slice(from).some((one) => one.shard === shard);
    return cluster.until(what, async () => wanted.every(isWritten) || null);
  };
  const all = shards.map(({ shard }) => shard);
  const kept = all.filter((shard) => !lost.includes(shard));
  await untilWritten("all shards serve", all);
  await destroy(gone);
  const destroyedMs = Date.now();

  await untilWritten("the shards with a majority serve", kept);
  const isWhole = ({ voters }: { voters: readonly string[] }) =>
    voters.length === 3 && aliveOf(voters).length === 3;
  await untilPlacement(
    cluster,
    "they return to three copies",
    (now) =>
      now.moves.length === 0 && now.shards.every((one) => lost.includes(one.shard) || isWhole(one)),
  );
  await untilWritten("they still serve", kept);

  assert.equal((await run("placement recover")).code, 64);
  assert.match((await run("placement recover --shards 0 --yes")).stderr, /shard 0 has a leader/u);
  const [dryRun = "", recover = "", wait = ""] = example("--dry-run");
  const planned = await runJson(dryRun);
  assert.deepEqual(
    planned.shards.map(({ shard, state, source }) => [shard, state, source]),
    lost.map((shard) => [shard, "planned", "replica"]),
  );
  const recovered = await run(recover);
  t.diagnostic(recovered.stdout);
  assert.equal(recovered.code, 0, recovered.stderr);
  for (const { completeUntil } of planned.shards)
    assert.ok(recovered.stdout.includes(`writes after ${completeUntil}`), recovered.stdout);
  assert.match(cluster.up[0]?.log ?? "", /"action":"recover".*"acceptLoss":true/u);
  await runJson(wait);
  await untilWritten("all shards serve again", all);
  await untilSettled(cluster, (now) => now.shards.every(isWhole));

  isOver = true;
  await Promise.all(producers);
  for (const { id, shard, ackedMs } of writes) {
    const since = planned.shards.find((one) => one.shard === shard)?.completeUntil;
    const mayBeLost = since && ackedMs >= Date.parse(since) && ackedMs <= destroyedMs;
    assert.ok(mayBeLost || (await isStored(id)), `${id} of shard ${shard} is lost`);
  }
});

test("two of three nodes without replicas are lost, and a node with two processes recovers their shards from a backup", async () => {
  const envOf = (id: string) => ({ QUORUMQ_PROCESSES: id === "n2" ? "2" : "1" });
  cluster = await Cluster.start({ shards: 4, env: { QUORUMQ_REPLICAS: "1" }, envOf });
  const { shards } = await untilSettled(cluster);
  const survivor = cluster.node("n2");
  const ids: string[] = [];
  let attempts = 0;
  await cluster.until("every shard has a task", async () => {
    const id = await create(survivor, `key-${attempts++}`);
    if (id) ids.push(id);
    return new Set(ids.map((one) => shardOf(one, 4))).size === 4 || null;
  });
  const path = join(cluster.root, "tasks.tar.gz");
  assert.equal((await run(`backup ${path}`)).code, 0);
  await destroy(cluster.nodes.filter((node) => node !== survivor));
  const lost = shards.filter(({ voters }) => !voters.includes("n2")).map(({ shard }) => shard);
  assert.ok(lost.includes(0));
  await untilPlacement(cluster, "the shards have no leader", (now) =>
    lost.every((shard) => now.shards[shard]?.leader === ""),
  );

  assert.match((await run("placement recover --yes")).stderr, /no copy of shard 0.* is left/u);
  assert.match((await run("placement recover --backup /none --yes")).stderr, /backup: \/none/u);
  const [recover = ""] = example("--backup");
  const report = await runJson(recover.replace("/backup/tasks.tar.gz", path));
  assert.deepEqual(
    report.shards.map(({ shard, state, source }) => [shard, state, source]),
    lost.map((shard) => [shard, "recovered", "backup"]),
  );
  await survivor.kill();
  await survivor.start();
  for (const id of ids) assert.ok(await isStored(id), id);
});

test("every example has run", () => assert.deepEqual(blocks.left(), []));
