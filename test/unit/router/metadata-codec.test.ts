/** Task fields in messages between nodes, one of which may run version 0.1. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { ByteReader } from "../../../src/base/bytes.ts";
import { type Codec, encodeMessage } from "../../../src/base/codec.ts";
import type { Grant } from "../../../src/base/task/grant.ts";
import { decodeMetadata, encodeMetadata } from "../../../src/base/task/metadata.ts";
import { decodeGrants, encodeGrants } from "../../../src/router/remote/grant-codec.ts";
import { tasksQuery } from "../../../src/shard/queries/core-queries.ts";
import type { TaskRead } from "../../../src/shard/queries/task-reads.ts";
import { exampleFields } from "../../task-fields.ts";

const codec = tasksQuery.result as Codec<readonly (TaskRead | null)[]>;
const encodeReads = (tasks: readonly (TaskRead | null)[]) => encodeMessage(codec, tasks);
const decodeReads = (body: Buffer) => codec.read(new ByteReader(body));

const { webhook = "", traceParent = "", traceState = "" } = exampleFields;
const old = encodeMetadata({ webhook, traceParent, traceState });
const all = encodeMetadata(exampleFields);

const grant: Grant = {
  tenant: "t",
  queue: "q",
  priority: 3,
  workerId: "w",
  leaseToken: 7,
  leaseUntilMs: 9,
  createdAtMs: 5,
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
  const lists = [[null, all], null, [encodeMetadata({ timeLimitSeconds: 2 }), old]];
  const grants = lists.map((metadata) => ({ ...grant, metadata }));
  const got = decodeGrants(encodeGrants(grants, 4)).grants;
  assert.deepEqual(
    got.map(({ metadata }) => metadata),
    lists,
  );
  const reads = [null, all, old, null].map((metadata) => ({ ...read, metadata }));
  assert.deepEqual(decodeReads(encodeReads([null, ...reads])), [null, ...reads]);
});

// Bytes that version 0.1 wrote for two grants, and for three tasks that were read.
const head = "01740171030177000000000000000700000000000000090000000000000005000000000000000602";
const tasks = `${head}${"01".repeat(32)}000100050161000200050162`;
const oldGrants = `000000000000000402${tasks}01000108687474703a2f2f680430302d3103613d62${tasks}00`;
const oldReads =
  "000301017401710304010500000005060177016501310100043030" +
  "2d3100000001017401710304010500000005060177016501310000";

test("messages of version 0.1 are read", () => {
  const { grants } = decodeGrants(Buffer.from(oldGrants, "hex"));
  const block = grants[0]?.metadata?.[1] ?? Buffer.alloc(0);
  const fields = { webhook: "http://h", traceParent: "00-1", traceState: "a=b" };
  assert.deepEqual(decodeMetadata(block), fields);
  assert.deepEqual([grants[0]?.metadata?.[0], grants[1]?.metadata], [null, null]);
  const [first, none, second] = decodeReads(Buffer.from(oldReads, "hex"));
  assert.deepEqual(decodeMetadata(first?.metadata ?? Buffer.alloc(0)), { traceParent: "00-1" });
  assert.deepEqual([none, second?.metadata], [null, null]);
});

test("messages begin with all fields that version 0.1 reads; newer fields come last", () => {
  const plain = encodeGrants([{ ...grant, metadata: [old, null] }], 4);
  assert.deepEqual(
    encodeGrants([{ ...grant, metadata: [all, null] }], 4).subarray(0, plain.length),
    plain,
  );
  const before = encodeReads([{ ...read, metadata: old }]);
  assert.deepEqual(encodeReads([{ ...read, metadata: all }]).subarray(0, before.length), before);
});
