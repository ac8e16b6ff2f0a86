/** The server does not validate its own schemas at startup, so this test does. */

import assert from "node:assert/strict";
import { test } from "node:test";
import AjvCompiler from "@fastify/ajv-compiler";
import { allRoutes } from "../../../../../src/server/edge/http/routes/index.ts";
import {
  createValidators,
  requestSchemasOf,
} from "../../../../../src/server/edge/http/schema-compiler.ts";
import { features } from "../../../../../src/server/node/features.ts";

test("all request schemas are valid JSON Schema", () => {
  const options = { customOptions: { validateSchema: true, strict: false } };
  const compile = AjvCompiler()({}, options);
  for (const text of requestSchemasOf(allRoutes(features))) {
    assert.equal(typeof compile({ schema: JSON.parse(text) } as never), "function", text);
  }
  assert.throws(() => compile({ schema: { type: "number", minimum: "x" } } as never), /schema/u);
});

test("routes with the same schema share its compiled form", () => {
  const compile = createValidators();
  const compiled = new Set<string>();
  const [one, other] = ["/v1/a", "/v1/codeq/a"].map((url) => {
    const schema = {
      get type() {
        compiled.add(url);
        return "object";
      },
    };
    Object.defineProperty(schema, "toJSON", { value: () => "the same text" });
    return compile({ url, schema } as never);
  });
  assert.deepEqual([one?.(1), other?.(1), one?.({}), other?.({})], [false, false, true, true]);
  assert.deepEqual([...compiled], ["/v1/a"]);
});
