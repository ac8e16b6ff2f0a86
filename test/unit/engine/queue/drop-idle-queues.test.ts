import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { dropIdleQueuesModule } from "../../../../src/engine/queue/commands/drop-idle-queues.ts";
import { prefixes, u32String } from "../../../../src/engine/queue/state/keys.ts";
import type { State } from "../../../../src/engine/queue/state/state.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";

const { leaderJob, commands } = dropIdleQueuesModule;
const [type] = commands;
const at = (queueMs: number) => ({ queueMs, wallMs: 0 });

function stateWith(...names: string[]): State {
  const state = moduleRegistry.createState(true);
  for (const name of names) state.trackEmpty(state.addQueue("t", name));
  return state;
}

test("an empty queue is removed after a while, with its row", () => {
  const state = stateWith("a", "b");
  assert.equal(leaderJob.wait(state, at(1000)), constants.emptyQueueMs - 1000);
  const command = leaderJob.command(state, at(constants.emptyQueueMs));
  assert.deepEqual(command.ids, [1, 2]);
  type.apply(state, command, { index: 1, position: 0 });
  assert.equal(state.queues.size, 0);
  assert.equal(state.findQueue("t", "a"), undefined);
  assert.equal(state.overlay.get(prefixes.queue + u32String(1)), null);
  assert.equal(leaderJob.wait(state, at(constants.emptyQueueMs)), Number.POSITIVE_INFINITY);
});

test("a queue that is used or paused meanwhile stays", () => {
  const state = stateWith("used", "paused", "idle");
  const command = leaderJob.command(state, at(constants.emptyQueueMs));
  const [used, paused] = [...state.queues.values()];
  assert.ok(used && paused);
  used.ended = 1;
  paused.paused = true;
  type.apply(state, command, { index: 1, position: 0 });
  assert.deepEqual(
    [...state.queues.values()].map(({ name }) => name),
    ["used", "paused"],
  );
});
