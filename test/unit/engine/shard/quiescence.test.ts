/** Idle groups, whose leaders send keepalives instead of heartbeats. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, it } from "node:test";
import { nodeFrames } from "../../../../src/engine/shard/replication/replica-frames.ts";
import { Lab, type LabNode } from "./lab.ts";

/** The longest election timeout of the lab, and one tick. */
const electionMs = 650;

function pass(lab: Lab, ms: number): Promise<void> {
  const endUs = lab.time.nowUs + 1000 * ms;
  return lab.until("time passes", () => lab.time.nowUs >= endUs, 2 * ms);
}

/** Returns a group that has been quiescent for a while, just after a full tick. */
async function quiescentGroup() {
  const lab = await Lab.bootstrap(3);
  const leader = lab.leader() as LabNode;
  await pass(lab, 2_000);
  ok(leader.shard.consensus.isQuiescent);
  lab.nodeFrames.length = 0;
  await lab.until("a full tick", () => lab.nodeFrames.includes(nodeFrames.heartbeats));
  await pass(lab, 10);
  const followers = lab.nodes.filter((node) => node !== leader) as [LabNode, LabNode];
  return { lab, leader, followers };
}

async function framesIn(lab: Lab, ms: number) {
  lab.nodeFrames.length = 0;
  await pass(lab, ms);
  const count = (type: number) => lab.nodeFrames.filter((sent) => sent === type).length;
  return { heartbeats: count(nodeFrames.heartbeats), keepalives: count(nodeFrames.keepalive) };
}

function write({ shard }: LabNode): void {
  shard.consensus.raft.propose(Buffer.alloc(0));
  shard.consensus.loop.pump();
}

describe("a quiescent group", () => {
  it("keeps its leader with one round of heartbeats every two seconds", async () => {
    const { lab, leader, followers } = await quiescentGroup();
    const { term } = leader.shard.group;
    deepEqual(await framesIn(lab, 10_000), { heartbeats: 5 * 4, keepalives: 195 * 2 });
    equal(leader.shard.group.term, term);
    for (const { storeId } of followers) {
      ok(!leader.shard.group.isInactive(storeId));
      ok(leader.shard.group.steadyMs(storeId) >= 10_000);
    }
  });

  it("shares its frames with the other groups of the node", async () => {
    const lab = await Lab.bootstrap(3, { shards: 16 });
    await pass(lab, 2_000);
    ok((await framesIn(lab, 1_000)).keepalives <= 20 * 6);
  });

  it("replaces a silent leader within the election timeout", async () => {
    const { lab, leader, followers } = await quiescentGroup();
    for (const follower of followers) lab.silence(leader, follower);
    await lab.until("a successor", () => followers.some(({ shard }) => shard.leads), electionMs);
  });

  it("loses a leader that hears no follower within the election timeout", async () => {
    const { lab, leader, followers } = await quiescentGroup();
    for (const follower of followers) lab.silence(follower, leader);
    await lab.until("it steps down", () => !leader.shard.leads, electionMs);
    await lab.until("a successor", () => followers.some(({ shard }) => shard.leads), electionMs);
  });

  it("does not wait for a dead follower, and updates it as soon as it returns", async () => {
    const { lab, leader, followers } = await quiescentGroup();
    const [down] = followers;
    down.crash();
    write(leader);
    await pass(lab, 2_000);
    ok(leader.shard.consensus.isQuiescent);
    ok(leader.shard.group.isInactive(down.storeId));
    lab.start(down, lab.members(), () => undefined);
    await lab.until("it runs", () => down.router !== null);
    const { commitIndex } = leader.shard.group;
    await lab.until("it has caught up", () => down.shard.group.commitIndex === commitIndex, 150);
  });

  it("sends heartbeats again when an entry is lost", async () => {
    const { lab, leader, followers } = await quiescentGroup();
    lab.silence(leader, followers[0]);
    write(leader);
    await pass(lab, 100);
    lab.heal();
    await pass(lab, 200);
    equal(followers[0].shard.group.commitIndex, leader.shard.group.commitIndex);
  });
});
