/** The commands of docs/operations/placement.md, with a cluster of three replicas per shard. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { PlacementRecord } from "../../../src/clients/typescript/index.ts";
import { Cluster } from "../cluster/cluster.ts";
import { DocumentBlocks } from "../document-blocks.ts";
import { runCli } from "./run.ts";

const env = { QUORUMQ_REPLICAS: "3", QUORUMQ_STORAGE_NUM_SHARDS: "4" };
const blocks = new DocumentBlocks("src/docs/operations/placement.md");
let cluster: Cluster;

before(async () => {
  cluster = await Cluster.start({ env, envOf: (id) => ({ QUORUMQ_ZONE: `zone-${id}` }) });
  await cluster.until("the first table", async () => (await runJson("placement")).version || null);
});

after(() => cluster.stop());

function run(line: string, through = "n2") {
  return runCli(line.split(" "), { env: { QUORUMQ_URL: cluster.node(through).url } });
}

async function runJson(line: string, through?: string): Promise<PlacementRecord> {
  const { code, stdout, stderr } = await run(`${line} --json`, through);
  assert.equal(code, 0, `${line}: ${stdout}${stderr}`);
  return JSON.parse(stdout) as PlacementRecord;
}

/** Runs commands in turn, and returns the output of the last. */
async function runAll(lines: readonly string[]): Promise<PlacementRecord> {
  for (const line of lines.slice(0, -1)) await runJson(line);
  return runJson(lines.at(-1) ?? "");
}

/** Returns the command lines of the page's example that contains the text. */
function example(text: string): string[] {
  return blocks
    .take("sh", text)
    .replace(/^quorumq /gmu, "")
    .trim()
    .split("\n");
}

const replicasOf = ({ nodes }: PlacementRecord) => nodes.map(({ replicas }) => replicas);

test("a change that lowers the fault tolerance needs confirmation, and a dry run changes nothing", async () => {
  const refused = await run("placement set --replicas 1");
  assert.equal(refused.code, 64);
  assert.match(refused.stderr, /loss of 0 nodes instead of 1; confirm with --yes/u);
  assert.equal((await runJson("placement set --replicas 1 --dry-run")).plan.length, 4);
  assert.match((await run("member drain n1")).stderr, /add a node or lower replicas/u);
  const { stdout } = await run("placement --shards");
  assert.match(stdout, /^replicas +3\nstate +settled$/mu);
  assert.match(stdout, /^n1 +zone-n1 +active +4 /mu);
  assert.match(stdout, /^ +3 +n\d +n1 n2 n3 /mu);
});

test("a new node takes the share that the dry run has shown", async () => {
  const fourth = await cluster.prepare("n4", env);
  const [dryRun = "", ...rest] = example("member add").map((line) =>
    line.replace("10.0.0.4:7000", `127.0.0.1:${fourth.raftPort}`),
  );
  assert.equal((await runJson(dryRun)).plan.length, 3);
  await fourth.launch();
  assert.deepEqual(replicasOf(await runAll(rest)), [3, 3, 3, 3]);
  assert.match((await run("status", "n4")).stdout, /^n4 +yes .* active +3$/mu);
});

test("a pause holds back a drain, and the wait says so", async () => {
  await runJson("placement pause", "n4");
  const held = await run("member drain n4 --wait 0");
  assert.equal(held.code, 75);
  assert.match(held.stderr, /3 are planned: run quorumq placement resume/u);
  await runJson("placement resume");
  assert.deepEqual(replicasOf(await runJson("member drain n4", "n4")), [4, 4, 4, 0]);
  await runJson("member drain n4 --cancel", "n4");
  assert.deepEqual(replicasOf(await runJson("placement wait", "n4")), [3, 3, 3, 3]);
});

test("a node can be asked for its own removal, which returns once it holds nothing", async () => {
  assert.deepEqual(replicasOf(await runJson("member remove n1 --yes", "n1")), [4, 4, 4]);
  assert.equal((await run("member remove n1 --yes")).code, 4);
});

test("the last three nodes may stop one at a time, but none may be removed", async () => {
  const dryRun = await run("member may-stop n3 --dry-run --wait 1m");
  assert.match(dryRun.stdout, /^a stop of n3 could be reserved now/u);
  const granted = await run("member may-stop n2 --ttl 5m --wait 1m");
  const holder = /--holder \w+/u.exec(granted.stdout)?.[0];
  assert.equal(granted.code, 0);
  assert.match((await run("member may-stop n2")).stdout, /n2 is already reserved/u);
  assert.equal((await run(`member may-stop n2 ${holder} --wait 1m`)).code, 0);
  const refused = await run("member may-stop n3");
  assert.equal(refused.code, 1);
  assert.match(refused.stdout, /may-stop n2 --release/u);
  assert.match((await run("status")).stdout, /the stop of n2 is reserved/u);
  assert.match((await run("member may-stop n2 --release")).stderr, /requires its holder/u);
  assert.equal((await run("member may-stop n2 --release --force")).code, 0);
  assert.match((await run("member remove n3 --yes")).stderr, /2 of 3 voters .*--force/u);
});

test("more replicas than nodes are accepted, and reported", async () => {
  const lines = example("placement set");
  const { replicas, problems } = await runAll(lines.slice(0, -1));
  const waited = await run(`${lines.at(-1)} --wait 0`);
  assert.equal(waited.code, 75);
  assert.match(waited.stderr, /3 of 5 voters .* add a node/u);
  assert.equal((await run("status")).code, 1);
  assert.equal(replicas, 5);
  assert.ok(problems.some(({ kind }) => kind === "under_replicated"));
});

test("every block has a test", () => assert.deepEqual(blocks.left(), []));
