/**
 * Sends every task field (src/base/task/fields.ts) through an unreplicated cluster. Fields are
 * written and read over HTTP and gRPC, at the node that owns the task and at another one.
 */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import {
  fieldValuesOf,
  pickTaskFields,
  type TaskFieldValues as TaskFields,
  taskFieldList,
  taskFields,
} from "../../../src/base/task/fields.ts";
import {
  createHttpClient,
  createProducer,
  createWorker,
  type Worker,
} from "../../../src/client/index.ts";
import { exampleOf, serverFields } from "../../task-fields.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";

const settable = taskFieldList.filter(({ name }) => !serverFields.includes(name));
const sentFields: TaskFields = fieldValuesOf(
  Object.fromEntries(settable.map((one) => [one.name, exampleOf(one)])),
);

let cluster: Cluster;
let owner: ClusterNode;
let other: ClusterNode;
let worker: Worker | undefined;

before(async () => {
  cluster = await Cluster.start({ hashed: true });
  await cluster.newestLevel();
  [owner, other] = cluster.nodes as [ClusterNode, ClusterNode];
  for (const variant of [1, 2]) {
    const body = JSON.stringify({
      id: exampleOf({ ...taskFields.batchId, name: "batchId" }, variant),
    });
    const headers = { "content-type": "application/json" };
    assert.ok((await fetch(`${owner.url}/v1/batches`, { method: "POST", headers, body })).ok);
  }
});
after(() => cluster.stop());

function grpcOf({ ports }: ClusterNode): string {
  return `127.0.0.1:${ports.grpc}`;
}

function fieldsOf(task: TaskFields | undefined): TaskFields | null {
  return task === undefined ? null : fieldValuesOf(pickTaskFields(task) ?? {});
}

test("fields set over HTTP appear in every response and reach the worker", async () => {
  const http = createHttpClient({ endpoints: owner.url });
  const elsewhere = createHttpClient({ endpoints: other.url });
  const created = await http.create("fields", 1, sentFields);
  assert.deepEqual(fieldsOf(created), sentFields);
  const [item] = await http.createBatch([{ queue: "fields", payload: 2, ...sentFields }]);
  if (item?.kind !== "created") throw item?.error ?? new Error("no outcome");
  assert.deepEqual(fieldsOf(item.task), sentFields);
  for (const client of [http, elsewhere]) {
    assert.deepEqual(fieldsOf(await client.getTask(created.id)), sentFields);
    const { tasks } = await client.listTasks({ queue: "fields" });
    assert.deepEqual(tasks.map(fieldsOf), [sentFields, sentFields]);
    const tag = sentFields.tags?.at(-1) ?? "";
    assert.equal((await client.listTasks({ tag })).tasks.length, 2);
    assert.equal((await client.listTasks({ tag: `${tag}x` })).tasks.length, 0);
  }
  const claimed = await elsewhere.claim({ queues: ["fields"], waitSeconds: 10 });
  assert.deepEqual(fieldsOf(claimed ?? undefined), sentFields);
  const seen = await new Promise<TaskFields>((resolve, reject) => {
    const handler = (task: TaskFields) => resolve(task);
    worker = createWorker({ endpoints: grpcOf(other) }, { queues: ["fields"], handler });
    worker.start().catch(reject);
  });
  await worker?.stop();
  assert.deepEqual(fieldsOf(seen), sentFields);
});

test("fields set over gRPC are shown over HTTP", async () => {
  const producer = createProducer({ endpoints: grpcOf(owner) });
  const { id } = await producer.enqueue("streamed", 1, sentFields);
  await producer.close();
  const shown = await createHttpClient({ endpoints: other.url }).getTask(id);
  assert.deepEqual(fieldsOf(shown), sentFields);
});

test("a repeated key conflicts only if a compared field differs", async () => {
  const http = createHttpClient({ endpoints: owner.url });
  const first = { ...sentFields, idempotencyKey: "one" };
  const { id } = await http.create("keyed", 1, first);
  for (const field of settable) {
    const again = http.create("keyed", 1, {
      ...first,
      ...fieldValuesOf({ [field.name]: exampleOf(field, 2) }),
    });
    if (field.isCompared) await assert.rejects(again, { code: "idempotency_conflict" });
    else assert.equal((await again).id, id, field.name);
  }
});
