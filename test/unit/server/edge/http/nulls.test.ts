/** `null` means absent, for every field of every request that the OpenAPI document declares. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { httpClient } from "../../../../http-client.ts";
import { requestUnder } from "./fakes/codeq-client.ts";
import { granted, taskView } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

interface Schema {
  readonly $ref?: string;
  readonly type?: string | readonly string[];
  readonly enum?: readonly unknown[];
  readonly items?: Schema;
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly required?: readonly string[];
}

type Body = Readonly<Record<string, unknown>>;

interface Operation {
  readonly requestBody?: {
    readonly content: { readonly "application/json": { schema: Schema; example: Body } };
  };
}

const prefixOf = (path: string) => (path.includes("/topics/") ? "/v1/codeq" : "/v1");

let http: Harness;
let components: Readonly<Record<string, Schema>>;
const requests: { method: string; path: string; schema: Schema; example: Body }[] = [];

before(async () => {
  http = await startHttp({ webhookSecrets: () => ["whsec_"] });
  http.router.stubClaim = ({ workerId }) => granted(workerId, ["1"]);
  const { body } = await http.get("/openapi.json");
  components = (body["components"] as { schemas: typeof components }).schemas;
  for (const [pattern, item] of Object.entries(body["paths"] as Record<string, object>)) {
    const path = pattern.replace("{id}", taskView().id).replace(/\{\w+\}/gu, "mail");
    for (const [method, { requestBody }] of Object.entries(item as Record<string, Operation>)) {
      const content = requestBody?.content["application/json"];
      if (content) requests.push({ method: method.toUpperCase(), path, ...content });
    }
  }
  assert.ok(requests.length >= 50, `${requests.length}`);
});
after(closeAll);

function fieldsOf(schema: Schema): [name: string, field: Schema, isRequired: boolean][] {
  const { properties = {}, required = [] } =
    components[schema.$ref?.split("/").at(-1) ?? ""] ?? schema;
  return Object.entries(properties).map(([name, field]) => [name, field, required.includes(name)]);
}

/** Returns `value` as a library writes it that includes the fields that are not set. */
function withNulls(schema: Schema, value: unknown): unknown {
  if (Array.isArray(value)) return value.map((item) => withNulls(schema.items ?? {}, item));
  const fields = fieldsOf(schema);
  if (fields.length === 0 || value === null) return value;
  return Object.fromEntries(
    fields.map(([name, field]) => [name, withNulls(field, (value as Body)[name] ?? null)]),
  );
}

/** Yields a copy of `value` for each required field, with that field set to null. */
function* withRequiredNull(schema: Schema, value: Body): Generator<[string, Body]> {
  for (const [name, { items }, isRequired] of fieldsOf(schema)) {
    if (isRequired) yield [name, { ...value, [name]: null }];
    const [first] = (items && (value[name] as Body[] | undefined)) ?? [];
    if (!items || !first) continue;
    for (const [path, item] of withRequiredNull(items, first)) {
      yield [`${name}[0].${path}`, { ...value, [name]: [item] }];
    }
  }
}

for (const prefix of ["/v1", "/v1/codeq"]) {
  test(`every route under ${prefix} accepts null for its optional fields`, async () => {
    for (const { method, path, schema, example } of requests) {
      const sent = requestUnder(prefix, method, path, withNulls(schema, example));
      if (sent === null || (prefix === "/v1" && prefixOf(path) !== prefix)) continue;
      const { status, text } = await http.send(method, sent.url, sent.body);
      assert.ok(status < 300 && !text.includes("invalid_argument"), `${method} ${path}: ${text}`);
    }
  });
}

test("null for a required field is an error that names it", async () => {
  for (const { method, path, schema, example } of requests) {
    for (const [field, body] of withRequiredNull(schema, example)) {
      // A notification may have any payload.
      if (field === "payload" && path.endsWith("/notifications")) continue;
      const { text } = await http.send(method, `${prefixOf(path)}${path}`, body);
      assert.ok(text.includes(`"error":"${field} is required`), `${path} ${field}: ${text}`);
    }
  }
});

test("the document allows null for exactly the optional fields", () => {
  const check = (schema: Schema): void => {
    for (const [name, { type, items, ...field }, isRequired] of fieldsOf(schema)) {
      if (type !== undefined) assert.equal(type.includes("null"), !isRequired, name);
      if (field.enum) assert.equal(field.enum.includes(null), !isRequired, name);
      if (items) check(items);
    }
  };
  for (const { schema } of requests) check(schema);
});

test("null is dropped from artifacts and from large batches", async () => {
  const artifacts = [{ name: "a", url: "https://example.org/a", contentBase64: null }];
  const item = { taskId: taskView().id, state: "completed", result: null, error: null, artifacts };
  const { text } = await http.post("/v1/tasks/bulk/results", { results: Array(200).fill(item) });
  const stored = '"artifacts":[{"name":"a","url":"https://example.org/a"}]';
  assert.equal(text.split(stored).length, 201, text.slice(0, 300));
});

test("null is a value for a result", async () => {
  const body = { state: "completed", result: null, error: null };
  assert.match((await http.post(`/v1/tasks/${taskView().id}/result`, body)).text, /"result":null/u);
});

test("null does not hide a repeated or an unknown field, and stands for an empty body", async () => {
  const twice = '{"queue":"q","payload":1,"priority":null,"priority":3}';
  assertRejected(await http.post("/v1/tasks", twice), 400, "invalid_argument", "priority");
  const unknown = { queue: "q", payload: 1, prio: null };
  assertRejected(await http.post("/v1/tasks", unknown), 400, "invalid_argument", "prio");
  assert.equal((await http.post("/v1/queues/q/pause", "null")).status, 200);
});

test("the SDK ignores options that are null, and leaves payloads alone", async () => {
  const unset = (...names: string[]) =>
    Object.fromEntries(names.map((name) => [name, null])) as object;
  const endpoints = `http://127.0.0.1:${http.port}`;
  const client = httpClient(endpoints, { ...unset("token", "tls") });
  const options = unset("runAt", "idempotencyKey", "tags", "priority", "signal");
  const payload = { to: null };
  await client.tasks.enqueue("q", payload, options);
  const [outcome] = await client.tasks.enqueueMany([{ queue: "q", payload, ...options }]);
  assert.equal(outcome?.kind, "created");
  for (const item of http.router.created.slice(-2)) {
    assert.deepEqual(JSON.parse(String(item.payload)), payload);
  }
  await client.tasks.list(unset("state", "from", "limit", "cursor", "consistency"));
  await client.workers.complete(taskView().id, { workerId: "w", ...unset("leaseToken") });
  await client.workflows.create({
    tasks: { a: { queue: "q", payload, ...unset("after", "fairnessKey") } },
  });
  await client.queues.closeAll(null as never);
  assert.deepEqual(http.admin.calls.at(-1), ["close", "default", null, true]);
});
