/**
 * Sends every task field (src/common/base/task/fields.ts) through an unreplicated cluster. Fields are
 * written and read over HTTP and gRPC, at the node that owns the task and at another one.
 */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { createClient, type Worker } from "../../../src/clients/typescript/index.ts";
import {
  fieldValuesOf,
  pickTaskFields,
  type TaskFieldValues as TaskFields,
  taskFieldList,
  taskFields,
} from "../../../src/common/base/task/fields.ts";
import { httpClient } from "../../http-client.ts";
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
  const http = httpClient(owner.url);
  const elsewhere = httpClient(other.url);
  const task = { queue: "fields", payload: 1, ...sentFields };
  const created = JSON.parse(await post("/tasks", JSON.stringify(task), owner));
  assert.deepEqual(fieldsOf(created), sentFields);
  const { results } = JSON.parse(
    await post("/tasks/bulk", JSON.stringify({ tasks: [task] }), owner),
  );
  assert.deepEqual(fieldsOf(results[0].task), sentFields);
  for (const client of [http, elsewhere]) {
    assert.deepEqual(fieldsOf(await client.tasks.get(created.id)), sentFields);
    const { items: tasks } = await client.tasks.list({ queue: "fields" });
    assert.deepEqual(tasks.map(fieldsOf), [sentFields, sentFields]);
    const tag = sentFields.tags?.at(-1) ?? "";
    assert.equal((await client.tasks.list({ tag })).items.length, 2);
    assert.equal((await client.tasks.list({ tag: `${tag}x` })).items.length, 0);
  }
  const claimed = await elsewhere.workers.claim({ queues: ["fields"], waitSeconds: 10 });
  assert.deepEqual(fieldsOf(claimed ?? undefined), sentFields);
  const seen = await new Promise<TaskFields>((resolve, reject) => {
    const handler = (task: TaskFields) => resolve(task);
    worker = createClient({ grpc: grpcOf(other) }).createWorker({ queues: ["fields"], handler });
    worker.start().catch(reject);
  });
  await worker?.stop();
  assert.deepEqual(fieldsOf(seen), sentFields);
});

test("fields set over gRPC are shown over HTTP", async () => {
  const producer = createClient({ grpc: grpcOf(owner) });
  const { id } = await producer.tasks.enqueue("streamed", 1, sentFields);
  await producer.close();
  const shown = await httpClient(other.url).tasks.get(id);
  assert.deepEqual(fieldsOf(shown), sentFields);
});

test("a repeated key is a duplicate whichever field differs", async () => {
  const http = httpClient(owner.url);
  const first = { ...sentFields, idempotencyKey: "one" };
  const { id } = await http.tasks.enqueue("keyed", 1, first);
  for (const field of settable) {
    const again = http.tasks.enqueue("keyed", 1, {
      ...first,
      ...fieldValuesOf({ [field.name]: exampleOf(field, 2) }),
    });
    assert.equal((await again).id, id, field.name);
  }
});

async function post(path: string, body: string, node = other): Promise<string> {
  const headers = { "content-type": "application/json" };
  return (await fetch(`${node.url}/v1${path}`, { method: "POST", headers, body })).text();
}

test("attributes keep their text, and invalid ones or an external id name their field", async () => {
  const create = (more: string) => post("/tasks", `{"queue":"texts","payload":1,${more}}`);
  const attributes = '"attributes":{"n": 12345678901234567890}';
  assert.ok((await create(attributes)).includes(attributes));
  assert.match(await create('"attributes":"{}"'), /attributes must be a JSON object/);
  assert.match(await create(`"attributes":{"a":"${"x".repeat(262_144)}"}`), /payload_too_large/);
  assert.match(await create('"externalId":"7"'), /externalId is not allowed: only a transaction/);
});

test("tasks with large attributes are split into frames, and can be updated in their block", async () => {
  const client = createClient({ url: other.url });
  const producer = createClient({ grpc: grpcOf(owner) });
  const attributes = { text: "x".repeat(200_000) };
  const enqueue = (payload: number) => producer.tasks.enqueue("large", payload, { attributes });
  const ids = (await Promise.all(Array.from({ length: 30 }, (_, i) => enqueue(i)))).map(
    ({ id }) => id,
  );
  await producer.close();
  const id = ids[1] ?? "";
  const growth = client.tasks.update(id, { attributes: { more: attributes.text } });
  await assert.rejects(growth, { code: "payload_too_large" });
  await client.tasks.update(id, { payload: "new", attributes: { text: null } });
  const tasks = await Promise.all(ids.slice(0, 3).map((one) => client.tasks.get(one)));
  const contents = tasks.map((task) => [task.payload, task.attributes]);
  assert.deepEqual(contents, [
    [0, attributes],
    ["new", undefined],
    [2, attributes],
  ]);
  await client.close();
});

test("every node shows when a single-shard queue's task started, and cancels it into removal", async () => {
  const client = createClient({ url: other.url });
  await client.queues.set("single", { singleShard: true, maxFailed: 0 });
  // Without the SDK's idempotency key, which would postpone the removal.
  const created = await fetch(`${other.url}/v1/tasks`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ queue: "single", payload: 1 }),
  });
  const { id } = (await created.json()) as { id: string };
  await httpClient(other.url).workers.claim({
    queues: ["single"],
    waitSeconds: 10,
  });
  for (const { url } of cluster.nodes) {
    const task = await httpClient(url).tasks.get(id);
    assert.equal(task.startedAt, task.updatedAt);
  }
  assert.equal((await client.tasks.cancel(id)).state, "canceled");
  await assert.rejects(client.tasks.get(id), { code: "not_found" });
  await client.close();
});
