import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import type { NodeLevels } from "../../../../src/common/base/feature-level.ts";
import { type Command, ModuleRegistry } from "../../../../src/engine/queue/registry.ts";
import type { RaftNode } from "../../../../src/engine/raft/raft.ts";
import { FeatureLevelManager } from "../../../../src/engine/shard/feature-level-manager.ts";
import type { CommandCallback } from "../../../../src/engine/shard/proposer.ts";
import { StorageError } from "../../../../src/engine/storage/kv.ts";
import { limitModule } from "../../../../src/server/features/limits/commands.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { remindersModule } from "../queue/reminders.ts";
import { quietLogger } from "../transport/tcp-environment.ts";

const newest: NodeLevels = { reads: 3, allows: 3 };
const oldest: NodeLevels = { reads: 1, allows: 1 };
const done = { kind: "done" } as const;

/** Returns the manager of a node that reads level 3; `others` are the other members' levels. */
function managerOf(others: readonly (NodeLevels | null)[], own = newest) {
  const state = moduleRegistry.createState(true);
  const raised: { readonly level: number; readonly sink: CommandCallback }[] = [];
  const seen = { isStable: true, others };
  const storeIds = [1, ...others.map((_, i) => i + 2)].map(toStoreId);
  const membership = {
    voters: storeIds.slice(0, 1),
    votersOutgoing: [],
    learners: storeIds.slice(1),
  };
  const manager = new FeatureLevelManager({
    state,
    registry: new ModuleRegistry([limitModule, remindersModule]),
    raft: { membership } as unknown as RaftNode,
    logger: quietLogger,
    source: {
      own,
      readers: (members) =>
        members.map((id) => ({
          nodeId: `n${id}`,
          levels: id === 1 ? own : (seen.others[id - 2] ?? null),
        })),
    },
    isStable: () => seen.isStable,
    propose: ({ level }, sink) => raised.push({ level, sink }),
    raised: () => undefined,
  });
  return { keeper: manager, state, seen, levels: () => raised.map(({ level }) => level), raised };
}

describe("the feature level of a shard", () => {
  test("is raised by a single node before it serves, and only once", () => {
    const { keeper: manager, state, levels, raised } = managerOf([]);
    assert.equal(manager.begin(), "an applied entry");
    assert.equal(manager.begin(), "an applied entry");
    manager.tick();
    assert.deepEqual(levels(), [3]);
    state.counters.featureLevel = 3;
    raised[0]?.sink.done(done);
    assert.equal(manager.begin(), "now");
    manager.tick();
    assert.deepEqual(levels(), [3]);
  });

  test("a failed raise does not stop a node from serving", () => {
    const { keeper: manager, raised } = managerOf([]);
    assert.equal(manager.begin(), "an applied entry");
    raised[0]?.sink.failed(new QueueError("overloaded", "too much"));
    assert.equal(manager.begin(), "now");
  });

  test("is raised by a new cluster's first leader before it serves, once all members are online", () => {
    const { keeper: manager, levels, seen } = managerOf([newest, null]);
    assert.equal(manager.begin(), "a tick");
    seen.others = [newest, newest];
    assert.equal(manager.begin(), "an applied entry");
    assert.deepEqual(levels(), [3]);
  });

  test("an offline member of a new cluster does not keep the others from serving", () => {
    const { keeper: manager } = managerOf([newest, null]);
    let ticks = 0;
    while (manager.begin() === "a tick") ticks++;
    assert.equal(ticks, 20);
  });

  test("a new shard that has no level to reach does not wait for members", () => {
    assert.equal(managerOf([null], oldest).keeper.begin(), "now");
  });

  test("a leader of a shard that has entries does not wait for members", () => {
    const { keeper: manager, state } = managerOf([newest, null]);
    state.counters.timeMs = 1;
    assert.equal(manager.begin(), "now");
  });

  test("is raised by a leader once every member has announced the new level, learners too", () => {
    const { keeper: manager, levels, seen } = managerOf([newest, oldest]);
    assert.equal(manager.begin(), "now");
    manager.tick();
    assert.deepEqual(levels(), []);
    assert.deepEqual(manager.heldBackBy, ["n3 runs an older release"]);
    seen.others = [newest, newest];
    manager.tick();
    assert.deepEqual(levels(), [3]);
  });

  test("is not raised while a member is offline, because it may return with the previous release", () => {
    const { keeper: manager, levels, seen } = managerOf([newest, null]);
    manager.tick();
    assert.deepEqual(levels(), []);
    assert.deepEqual(manager.heldBackBy, ["n3 is away"]);
    seen.others = [newest, newest];
    seen.isStable = false;
    manager.tick();
    assert.deepEqual(levels(), [], "another member may be joining");
  });

  test("is raised as far as all members agree", () => {
    const held = { reads: 3, allows: 1 };
    const { keeper: manager, levels, seen } = managerOf([held]);
    manager.tick();
    assert.deepEqual(levels(), []);
    assert.deepEqual(manager.heldBackBy, ["n2 is started with featureLevelMax"]);
    seen.others = [{ reads: 2, allows: 2 }];
    manager.tick();
    assert.deepEqual(levels(), [2]);
  });

  test("is proposed again after leadership was lost before the commit", () => {
    const { keeper: manager, levels, raised } = managerOf([newest]);
    manager.tick();
    manager.tick();
    assert.deepEqual(levels(), [3]);
    raised[0]?.sink.failed(new QueueError("no_leader", "leadership was lost"));
    manager.tick();
    assert.deepEqual(levels(), [3, 3]);
  });

  test("keeps commands out of the log that some member cannot read yet, and names these members", () => {
    const { keeper: manager, seen, state } = managerOf([oldest, null]);
    const remind = { kind: "remind" } as unknown as Command;
    assert.equal(manager.rejection({ kind: "expire", limit: 1 }), null);
    const refusal = manager.rejection(remind);
    assert.equal(refusal?.code, "upgrading");
    assert.match(
      refusal?.message ?? "",
      /needs feature level 2, .*n2 runs an older release, n3 is/,
    );
    seen.others = [newest, newest];
    assert.match(manager.rejection(remind)?.message ?? "", /about to be raised/);
    state.counters.featureLevel = 2;
    assert.equal(manager.rejection(remind), null);
  });

  test("stops the replica, with advice, if it exceeds this release's level", () => {
    const { keeper: manager } = managerOf([]);
    manager.raised(3);
    assert.throws(
      () => manager.raised(4),
      (error) =>
        error instanceof StorageError &&
        error.code === "unsupported_format" &&
        error.message.includes("reads up to 3"),
    );
  });
});
