/** The frames in which a producer sends the tasks of one key. */
import { deepEqual } from "node:assert/strict";
import { test } from "node:test";
import {
  CallPart,
  CreateOne,
  type PendingFrame,
  WaitingParts,
} from "../../../../src/clients/typescript/producer/create-call.ts";
import type { TaskOptions } from "../../../../src/clients/typescript/producer/create-input.ts";
import { encodeGrpcOptions } from "../../../../src/clients/typescript/producer/producer-stream.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import {
  fieldValuesOf,
  findInvalidField,
  type TaskFields,
  taskFieldList,
} from "../../../../src/common/base/task/fields.ts";
import { homeShardOfKey } from "../../../../src/common/base/task/home-shard.ts";
import { encodeMetadata, rulesIn } from "../../../../src/common/base/task/metadata.ts";
import { serverFields } from "../../../task-fields.ts";

const clock = { wallMs: () => 0, monotonicMs: () => 0 };
const ignore = () => undefined;

/** Returns, per round trip, the frames in flight, each as the indexes of its tasks. */
function roundTrips(tasks: readonly TaskOptions[], shardCount?: number): string[] {
  const waiting = new WaitingParts();
  for (const [i, options] of tasks.entries()) {
    const call = new CreateOne(0, ignore, ignore, ignore);
    waiting.add(
      new CallPart(call, encodeGrpcOptions("q", options, undefined, clock), [Buffer.from("1")], i),
    );
  }
  const trips: string[] = [];
  while (waiting.tasks > 0 && trips.length < tasks.length) {
    const frames: PendingFrame[] = [];
    for (let frame = waiting.take(shardCount); frame; frame = waiting.take(shardCount))
      frames.push(frame);
    for (const frame of frames) waiting.frameEnded(frame);
    trips.push(frames.map(({ parts }) => parts.map(({ index }) => index).join()).join(" "));
  }
  return trips;
}

test("tasks of one key that cannot share a frame are sent one frame after the other", () => {
  const key = "a";
  const tasks = [
    { fairnessKey: key },
    { fairnessKey: key },
    { fairnessKey: key, priority: 1 },
    { fairnessKey: key },
    { fairnessKey: key, idempotencyKey: "x" },
  ];
  deepEqual(roundTrips(tasks), ["0,1", "2", "3", "4"]);
});

test("different keys, and tasks without a key, are sent at once", () => {
  const tasks = [
    { fairnessKey: "a" },
    { fairnessKey: "b" },
    {},
    { fairnessKey: "a" },
    { priority: 1 },
  ];
  deepEqual(roundTrips(tasks), ["0,3 1 2 4"]);
});

test("tasks share a frame exactly if the server stores them in one block", () => {
  for (const field of taskFieldList.filter(({ name }) => !serverFields.includes(name))) {
    const strings = ["https://a.example/", "2026-01-01T00:00:00Z", "fixed", "a", "{}"];
    const options = [2, ["a"], ["maxCrashes"], ...strings]
      .map((value): TaskFields => ({ [field.name]: value }))
      .find((one) => findInvalidField(one) === null) as TaskFields;
    // Only a task with a key has a home shard.
    const isApart = "fairnessKey" in options || rulesIn(encodeMetadata(options) as Buffer) !== null;
    deepEqual(roundTrips([{}, fieldValuesOf(options)]), [isApart ? "0 1" : "0,1"], field.name);
  }
});

test("a full frame holds back the next one of its key, but not the next one without a key", () => {
  const trips = (options: TaskOptions) => roundTrips(new Array(257).fill(options)).length;
  deepEqual([trips({ fairnessKey: "a" }), trips({})], [2, 1]);
});

test("keys share a frame if they have the same home shard and settings", () => {
  const tasks = [..."abac"].map((fairnessKey) => ({ fairnessKey }));
  deepEqual(roundTrips([...tasks, {}, { fairnessKey: "d", priority: 1 }], 1), ["0,2,1,3 4 5"]);
  deepEqual(
    [..."abc"].map((key) => homeShardOfKey(key, 2)),
    [0, 1, 0],
  );
  deepEqual(roundTrips(tasks, 2), ["0,2,3 1"]);
});

test("a frame with several keys stays small, and does not divide a key's tasks", () => {
  const count = constants.keyedBlockTasks - 1;
  const tasks = [..."abc"].flatMap((fairnessKey) => new Array(count).fill({ fairnessKey }));
  const sizes = roundTrips(tasks, 1).map((trip) =>
    trip.split(" ").map((one) => one.split(",").length),
  );
  deepEqual(sizes, [[2 * count, count]]);
});
