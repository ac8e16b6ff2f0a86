/** Rights must be declared, and the documentation lists the declared fields. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import type { PackageDefinition } from "@grpc/proto-loader";
import Type from "typebox";
import {
  apiField,
  naming,
  plain,
  strictObject,
} from "../../../../../src/common/api/schemas/common.ts";
import {
  assertFieldsDeclared,
  grpcFields,
} from "../../../../../src/server/edge/grpc/field-rights.ts";
import { eachItem } from "../../../../../src/server/edge/http/named-fields.ts";
import { routeFactory, routeTags } from "../../../../../src/server/edge/http/route.ts";
import { allRoutes } from "../../../../../src/server/edge/http/routes/index.ts";
import { features } from "../../../../../src/server/node/features.ts";

const base = {
  id: "new",
  endpoint: "POST /new",
  summary: "A new route",
  role: "producer",
  response: [200, null, "Done"],
  handle: async () => undefined,
} as const;

const text = apiField.string("Anything");

function declare(more: object, parameters = {}) {
  return routeFactory(routeTags.tasks, parameters)({ ...base, queues: "none", ...more });
}

const undeclared = {
  "a body field": { body: strictObject({ to: text }) },
  "a name": { body: strictObject({ to: Type.Optional(apiField.name("A queue")) }) },
  "a nested field": { body: strictObject({ all: Type.Array(strictObject({ to: text })) }) },
  "a member of a union": { body: strictObject({ to: Type.Union([Type.Integer(), text]) }) },
  "a value of any type": { body: strictObject({ to: Type.Unknown() }) },
  "a map": { body: strictObject({ to: Type.Record(Type.String(), Type.Integer()) }) },
  "a batch item": { item: strictObject({ to: text }) },
  "a query parameter": { query: { to: text } },
  "a header": { headers: { To: text } },
};

for (const [what, more] of Object.entries(undeclared)) {
  test(`a route cannot have ${what} without a declaration`, () => {
    assert.throws(() => declare(more), /declares what it names: POST \/new, .*to/u);
  });
}

test("a path parameter needs a declaration, and a stored object needs its lookup", () => {
  const endpoint = "POST /new/:id";
  assert.throws(() => declare({ endpoint }), /the schema of :id/u);
  assert.throws(() => declare({ endpoint }, { id: text }), /declares what it names/u);
  assert.throws(() => declare({ endpoint }, { id: naming("task", text) }), /lookup/u);
  assert.throws(() => declare({ body: strictObject({ id: naming("task", text) }) }), /lookup/u);
  assert.equal(declare({ endpoint }, { id: plain(text) }).named.path.length, 0);
});

test("a route that names no object must say what it does for a restricted token", () => {
  // @ts-expect-error `queues` is missing.
  assert.throws(() => routeFactory(routeTags.tasks)(base), /declares `queues`/u);
  const optional = strictObject({ queue: Type.Optional(apiField.queue("A queue")) });
  assert.throws(() => declare({ queues: "named", body: optional }), /declares `queues`/u);
});

test("a gRPC message cannot have a string field without a declaration", () => {
  const field = (name: string, type: string, typeName = "") => ({ name, type, typeName });
  const definitions = {
    "workerpb.Event": { type: { field: [field("ready", "TYPE_MESSAGE", "Ready")] } },
    "workerpb.Ready": {
      type: { field: [field("commands", "TYPE_STRING"), field("limit", "TYPE_STRING")] },
    },
  } as unknown as PackageDefinition;
  assert.throws(
    () => assertFieldsDeclared(definitions, "workerpb.Event"),
    /workerpb.Ready, limit/u,
  );
});

test("the documentation lists exactly the declared fields of each kind", () => {
  const declared = new Set<string>();
  const add = (kind: string, name = "") => {
    const camelCase = name.replace(/[_-](.)/gu, (_, letter: string) => letter.toUpperCase());
    if (kind !== "nothing") declared.add(`${kind} ${camelCase}`);
  };
  for (const { named } of allRoutes(features)) {
    const { path, query, header, body, item } = named;
    for (const field of [path, query, header, body, item].flat()) {
      add(
        field.reference,
        field.path.findLast((part) => part !== eachItem),
      );
    }
  }
  for (const [name, one] of Object.values(grpcFields).flatMap((all) => Object.entries(all))) {
    // The wire keeps codeQ's name for a queue.
    add(typeof one === "string" ? one : one[0], name.replace("command", "queue"));
  }
  const page = new URL("../../../../../src/docs/operations/authentication.md", import.meta.url);
  const [, table = ""] = /\| Kind \| Fields \|(.*?)\n\n/su.exec(readFileSync(page, "utf8")) ?? [];
  const documented = [...table.matchAll(/^\| `(\w+)` \| (.*?) \|/gmu)].flatMap(
    ([, kind, names = ""]) =>
      names.split(", ").map((name) => `${kind} ${name.replaceAll("`", "")}`),
  );
  assert.deepEqual(documented.sort(), [...declared].sort());
});
