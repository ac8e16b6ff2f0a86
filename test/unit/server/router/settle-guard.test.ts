/** A caller that is restricted to some queues can settle only their tasks, in any shard. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { blockKeyBytes, writeTaskId } from "../../../../src/common/base/task/id.ts";
import {
  SettleGroupReader,
  SettleGroupWriter,
} from "../../../../src/engine/queue/commands/settle-groups.ts";
import type { TaskReadArgs } from "../../../../src/server/router/remote/remote-queries.ts";
import { QueueFinder, type SettleGroups } from "../../../../src/server/router/settle-guard.ts";
import type { ShardRoutes } from "../../../../src/server/router/shard-routes.ts";

const by = { tenant: "acme", queues: new Set(["mail"]) };

/** Returns the key of the block with this number: version 7, variant 0b10. */
function runKey(number: number): Buffer {
  const key = Buffer.alloc(blockKeyBytes, number);
  key[6] = 0x70;
  key[8] = 0x80;
  return key;
}

/** Builds one abandon for each [block, offset], as items 0, 1, 2 … */
function groupsOf(...tasks: readonly (readonly [run: number, place: number])[]): SettleGroups {
  const writer = new SettleGroupWriter();
  const id = Buffer.alloc(16);
  for (const [run, place] of tasks) {
    writeTaskId(runKey(run), place, 0, 1, id);
    writer.abandon(id, 0, 7);
  }
  return { groups: writer.finish(), items: tasks.map((_, i) => i) };
}

function runsIn(groups: Buffer): number[] {
  const reader = new SettleGroupReader(groups);
  const runs: number[] = [];
  while (reader.nextGroup()) runs.push(reader.key.charCodeAt(0));
  return runs;
}

/** @param known - the queue of each block; those in `late` are known only after a barrier */
function finderHere(
  known: Readonly<Record<number, string>>,
  late: Readonly<Record<number, string>>,
) {
  let isCurrent = false;
  const replica = {
    queueOf: (_tenant: string, key: string) => {
      const run = key.charCodeAt(0);
      return known[run] ?? (isCurrent ? late[run] : undefined) ?? null;
    },
    reads: {
      barrier: async () => {
        isCurrent = true;
      },
    },
  };
  const routes = { shardCount: 1, replica: () => replica } as unknown as ShardRoutes;
  const queueElsewhere = () => Promise.reject(new Error("the shard is here"));
  return new QueueFinder({ routes, remoteQueueOf: queueElsewhere });
}

test("permitted settles pass synchronously and unchanged", () => {
  const all = groupsOf([1, 0], [1, 1], [2, 0]);
  const permitted = finderHere({ 1: "mail", 2: "mail" }, {}).permitted(by, 0, all);
  assert.ok(!(permitted instanceof Promise));
  assert.equal(permitted.groups, all.groups);
  assert.deepEqual([permitted.items, permitted.rejected], [[0, 1, 2], []]);
});

test("tasks of other queues are removed and reported by their index in the request", () => {
  const all = groupsOf([1, 0], [2, 0], [2, 3], [1, 4]);
  const permitted = finderHere({ 1: "mail", 2: "sms" }, {}).permitted(by, 0, all);
  assert.ok(!(permitted instanceof Promise));
  assert.deepEqual(
    [permitted.items, permitted.rejected],
    [
      [0, 3],
      [1, 2],
    ],
  );
  assert.deepEqual(runsIn(permitted.groups), [1, 1]);
});

test("a lagging replica catches up before a block counts as unknown", async () => {
  const all = groupsOf([1, 0], [2, 0], [3, 0]);
  const permitted = await finderHere({}, { 1: "mail", 2: "sms" }).permitted(by, 0, all);
  assert.deepEqual([permitted.items, permitted.rejected], [[0], [1, 2]]);
});

test("the shard's owner is queried for each task of a block until one exists", async () => {
  const asked: number[] = [];
  const queueElsewhere = async (_shard: number, { id }: TaskReadArgs): Promise<string> => {
    asked.push(id[14] as number);
    if (id[14] === 5) return "mail";
    throw new QueueError("not_found", "no such task");
  };
  const routes = { shardCount: 1, replica: () => null } as unknown as ShardRoutes;
  const finder = new QueueFinder({ routes, remoteQueueOf: queueElsewhere });
  const permitted = await finder.permitted(by, 0, groupsOf([1, 4], [1, 5], [1, 6]));
  assert.deepEqual(
    [permitted.items, asked],
    [
      [0, 1, 2],
      [4, 5],
    ],
  );
});
