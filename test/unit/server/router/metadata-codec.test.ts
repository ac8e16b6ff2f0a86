/** Task fields in messages between nodes. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { ByteReader } from "../../../../src/common/base/bytes.ts";
import { type Codec, encodeWith } from "../../../../src/common/base/codec.ts";
import type { Grant } from "../../../../src/common/base/task/grant.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { tasksQuery } from "../../../../src/engine/shard/queries/core-queries.ts";
import type { TaskRead } from "../../../../src/engine/shard/queries/task-reads.ts";
import { decodeGrants, encodeGrants } from "../../../../src/server/router/remote/grant-codec.ts";
import { exampleFields } from "../../../task-fields.ts";

const codec = tasksQuery.result as Codec<readonly (TaskRead | null)[]>;
const encodeReads = (tasks: readonly (TaskRead | null)[]) => encodeWith(codec, tasks);
const decodeReads = (body: Buffer) => codec.read(new ByteReader(body));

const { webhook = "", traceParent = "", traceState = "" } = exampleFields;
const some = encodeMetadata({ webhook, traceParent, traceState });
const all = encodeMetadata(exampleFields);

const grant: Grant = {
  tenant: "t",
  queue: "q",
  priority: 3,
  workerId: "w",
  leaseToken: 7,
  leaseUntilMs: 9,
  createdAtMs: Float64Array.of(4, 5),
  updatedAtMs: 6,
  count: 2,
  ids: Buffer.alloc(32, 1),
  attempts: Uint16Array.of(1, 2),
  maxAttempts: Uint16Array.of(5, 5),
  payloads: Buffer.from("ab"),
  payloadFrom: Uint32Array.of(0, 1),
  payloadTo: Uint32Array.of(1, 2),
  metadata: null,
};
const read: TaskRead = {
  tenant: "t",
  queue: "q",
  priority: 3,
  state: "failed",
  failureReason: "crashed",
  attempts: 1,
  maxAttempts: 5,
  payload: Buffer.from("1"),
  workerId: "w",
  leaseToken: 0,
  leaseUntilMs: 0,
  runAtMs: 0,
  createdAtMs: 5,
  updatedAtMs: 6,
  error: "e",
  metadata: null,
  result: null,
};

test("every task field is sent between nodes, in grants and in reads", () => {
  const lists = [[null, all], null, [encodeMetadata({ timeLimitSeconds: 2 }), some]];
  const grants = lists.map((metadata) => ({ ...grant, metadata }));
  const got = decodeGrants(encodeGrants(grants, 4)).grants;
  assert.deepEqual(
    got.map(({ metadata }) => metadata),
    lists,
  );
  const reads = [null, all, some, null].map((metadata) => ({ ...read, metadata }));
  assert.deepEqual(decodeReads(encodeReads([null, ...reads])), [null, ...reads]);
});
