/** The outcomes of a task's dependencies, as sent to a worker. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { encodeTaskBatch } from "../../../../../src/common/api/protobuf/task-coder.ts";
import {
  type DependencyResult,
  encodeDependencyResults,
} from "../../../../../src/common/base/task/dependency-results.ts";
import { internalItems, withItem } from "../../../../../src/common/base/task/metadata.ts";
import { exampleGrant } from "./examples.ts";
import { wire } from "./wire.ts";

test("encodes the outcomes of a workflow task's dependencies", () => {
  const results: DependencyResult[] = [
    { name: "a", taskId: "id-a", state: "completed", result: null, error: "", isLeftOut: true },
    { name: "b", taskId: "", state: "failed", result: null, error: "bröken", isLeftOut: false },
  ];
  const first = { ...results[0], result: Buffer.from("7"), isLeftOut: false } as DependencyResult;
  const all = [first, ...results];
  const shape = { queue: "q", workerId: "w", priority: 0, leaseToken: 5, fields: null };
  const metadata = [withItem(null, internalItems.results, encodeDependencyResults(all))];
  const response = encodeTaskBatch([{ ...exampleGrant([Buffer.from("{}")], shape), metadata }]);
  const mine = wire.worker.Stream.responseDeserialize(response);
  assert.ok(mine.kind === "task_batch");
  assert.deepEqual(mine.tasks[0]?.results, all);
});
