/** R4 of the catalogue of process faults: a node crashes at a failpoint and restarts. */
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { isNightly } from "../../prerequisites.ts";
import { addMember, addMemberAtOnce, removeMember, votersAre } from "./admin.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { FailingBuild, type Failpoint, failpoints } from "./failpoints.ts";
import { Ledger } from "./ledger.ts";

const rounds = isNightly ? 3 : 1;
/** Failpoints around steps whose order matters. The nightly run tests all the others too. */
const alwaysTested = new Set([
  "leader before sync",
  "leader after sync",
  "follower before sync",
  "follower persisted",
  "leader after send",
  "after apply",
  "checkpoint durable",
  "after vote",
  "before switch",
  "change applied",
]);
const build = new FailingBuild();
let cluster: Cluster | null = null;

afterEach(async () => {
  await cluster?.stop();
  cluster = null;
});

after(() => build.remove());

async function begin(): Promise<readonly [Cluster, Ledger]> {
  const started = await Cluster.start({ script: build.script, envOf: (id) => build.env(id) });
  cluster = started;
  const ledger = new Ledger(started, 200);
  ledger.start(2, 2);
  await ledger.progress(20);
  return [started, ledger];
}

/** Resolves when the node has crashed at its failpoint. */
async function untilCrashed(node: ClusterNode, { name }: Failpoint): Promise<void> {
  const { server } = node;
  assert.ok(server);
  const timer = setTimeout(() => server.signal("SIGTERM"), 90_000);
  const { code } = await server.ended;
  clearTimeout(timer);
  node.server = null;
  assert.equal(code, "SIGKILL", `${name}: the node never reached this place`);
  build.disarm(node);
}

async function atWork(testCluster: Cluster, point: Failpoint): Promise<void> {
  const leads = point.scene === "leader at work";
  const victim = leads ? await testCluster.leader() : (await testCluster.followers())[0];
  assert.ok(victim);
  build.arm(victim, point);
  await untilCrashed(victim, point);
  await victim.start();
}

async function atVote(testCluster: Cluster, point: Failpoint): Promise<void> {
  const [victim, next] = await testCluster.followers();
  assert.ok(victim && next);
  build.arm(victim, point);
  // A node votes only once. It has handled the signal by the time that it answers a later request.
  await victim.groups();
  const transfer = await fetch(`${next.url}/v1/admin/leader/transfer`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ to: next.id }),
  });
  assert.ok(transfer.ok, await transfer.text());
  await untilCrashed(victim, point);
  await victim.start();
}

/** A follower loses its disk and rejoins; meanwhile it or the leader crashes. */
async function atJoin(testCluster: Cluster, point: Failpoint): Promise<void> {
  const leader = await testCluster.leader();
  const [newcomer, other] = await testCluster.followers();
  assert.ok(newcomer && other);
  await removeMember(leader, newcomer.id);
  await newcomer.kill();
  newcomer.wipe();
  const victim = point.scene === "newcomer joins" ? newcomer : leader;
  build.arm(victim, point);
  await newcomer.launch({ RAFT_BOOTSTRAP: "false" });
  await newcomer.listening();
  const added = addMemberAtOnce(other, newcomer).catch((error) => error);
  await untilCrashed(victim, point).catch(async (error) => {
    throw new Error(`${error}; the error of its addition: ${await added}`);
  });
  await added;
  await (victim === newcomer ? victim.launch({ RAFT_BOOTSTRAP: "false" }) : victim.start());
  // the interrupted request may be repeated
  await addMember(other, newcomer);
  await votersAre(testCluster, other, ["n1", "n2", "n3"]);
  await newcomer.ready();
}

const runs = {
  "leader at work": atWork,
  "follower at work": atWork,
  "follower votes": atVote,
  "newcomer joins": atJoin,
  "leader takes in": atJoin,
} as const;

const scenes = Object.keys(runs) as (keyof typeof runs)[];
// The short list needs only one cluster for all scenarios.
for (const group of isNightly ? scenes.map((scene) => [scene]) : [scenes]) {
  test(`R4: a node crashes at failpoints (${group.join(", ")}); nothing is lost`, async (t) => {
    const points = failpoints.filter(
      ({ name, scene }) => group.includes(scene) && (isNightly || alwaysTested.has(name)),
    );
    const [testCluster, ledger] = await begin();
    for (let round = 0; round < rounds; round++) {
      for (const point of points) {
        await runs[point.scene](testCluster, point);
        await ledger.progress(20);
      }
    }
    await ledger.verify();
    t.diagnostic(`${points.length} places, ${rounds} times each`);
  });
}

test("R4: there are at least thirty failpoints, each with a unique name", () => {
  const names = new Set(failpoints.map(({ name }) => name));
  assert.equal(names.size, failpoints.length);
  assert.ok(names.size >= 30);
  for (const name of alwaysTested) assert.ok(names.has(name), name);
});
