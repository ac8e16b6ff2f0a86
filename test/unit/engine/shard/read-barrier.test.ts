import { deepEqual, notEqual, rejects } from "node:assert/strict";
import { describe, it } from "node:test";
import { toLogIndex } from "../../../../src/common/base/brand.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { ReadBarrier } from "../../../../src/engine/shard/replication/read-barrier.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";

function setup(seed: number) {
  const requests: number[] = [];
  const timers: (() => void)[] = [];
  const soon: (() => void)[] = [];
  const state = { applied: 0 };
  const barrier = new ReadBarrier({
    timers: {
      after: (_ms, callback) => {
        timers.push(callback);
        return { cancel: () => timers.splice(timers.indexOf(callback), 1) };
      },
      soon: (callback) => soon.push(callback),
    },
    random: createSeededRandom(seed),
    requestReadIndex: (requestId) => {
      requests.push(requestId);
      return true;
    },
    appliedIndex: () => state.applied,
    retryMs: 300,
    tries: 3,
  });
  const turn = () => {
    for (const callback of soon.splice(0)) callback();
  };
  const fire = () => {
    for (const callback of timers.splice(0)) callback();
  };
  return { barrier, asked: requests, turn, fire, state };
}

describe("the read barrier", () => {
  it("shares one ReadIndex request per event-loop iteration, and waits until the index is applied", async () => {
    const { barrier, asked: requests, turn, state } = setup(1);
    const done: string[] = [];
    const reads = ["a", "b"].map((name) => barrier.wait().then(() => done.push(name)));
    turn();
    barrier.onReadState({ requestId: requests[0] as number, index: toLogIndex(7) });
    await Promise.resolve();
    deepEqual([requests.length, done], [1, []]);
    state.applied = 7;
    barrier.applied();
    await Promise.all(reads);
    deepEqual(done, ["a", "b"]);
  });

  it("fails a read whose entries never arrive because the replica was removed", async () => {
    const { barrier, asked: requests, turn, fire } = setup(1);
    const read = barrier.wait();
    turn();
    barrier.onReadState({ requestId: requests[0] as number, index: toLogIndex(7) });
    fire();
    await rejects(read, { code: "no_leader" });
  });

  it("never uses a request id that an earlier process may have used (B46)", () => {
    const ids = [1, 2, 3].map((seed) => {
      const { barrier, asked: requests, turn } = setup(seed);
      barrier.wait().catch(() => undefined);
      turn();
      return requests[0] as number;
    });
    notEqual(ids[0], ids[1]);
    notEqual(ids[1], ids[2]);
  });

  it("ignores the response to a request that it has sent again", async () => {
    const { barrier, asked: requests, turn, fire, state } = setup(1);
    let isDone = false;
    const read = barrier.wait().then(() => {
      isDone = true;
    });
    turn();
    fire();
    state.applied = 9;
    barrier.onReadState({ requestId: requests[0] as number, index: toLogIndex(1) });
    await Promise.resolve();
    deepEqual([requests.length, isDone], [2, false]);
    barrier.onReadState({ requestId: requests[1] as number, index: toLogIndex(9) });
    await read;
  });

  it("fails after a bounded number of requests without a response", async () => {
    const { barrier, asked: requests, turn, fire } = setup(1);
    const read = barrier.wait();
    turn();
    for (let i = 0; i < 5; i++) fire();
    await rejects(
      read,
      (error: unknown) => error instanceof QueueError && error.code === "no_leader",
    );
    deepEqual(requests.length, 3);
  });
});
