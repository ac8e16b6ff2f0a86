import { deepEqual, equal, match, ok, rejects } from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import type { StandardSchemaV1 } from "@standard-schema/spec";
import * as fc from "fast-check";
import * as v from "valibot";
import { z } from "zod";
import { defineTask, type QuorumQError } from "../../../../../src/clients/typescript/index.ts";
import { prepareTask } from "../../../../../src/clients/typescript/tasks/prepare.ts";
import { parseValue } from "../../../../../src/clients/typescript/values/encoding.ts";
import { runDefinition } from "../../../../../src/clients/typescript/worker/definition-handler.ts";
import { payloadValueOf } from "../../../../../src/clients/typescript/worker/worker-task.ts";
import { isNightly } from "../../../../prerequisites.ts";
import { inputOf, libraries, mayBeRefused, shapes, stripped } from "./schemas.ts";

/** Returns what the producer has validated, what it stores, and what a handler receives. */
async function send(schema: StandardSchemaV1 | undefined, input: unknown) {
  let validated: unknown;
  const definition = defineTask({
    name: "q",
    payload: schema,
    options(payload) {
      validated = payload;
      return {};
    },
    handler: (payload) => payload,
  });
  const { json } = (await prepareTask(definition, input, undefined)).payload;
  const received = await runDefinition(definition, payloadValueOf(Buffer.from(json)), {
    results: {},
  });
  return { validated, json, received };
}

async function stored(schema: StandardSchemaV1, input: unknown): Promise<unknown> {
  const { validated, json, received } = await send(schema, input);
  deepEqual(received, validated);
  return parseValue(json);
}

const valuesPerSchema = 10;

for (const [name, build] of Object.entries(libraries)) {
  test(`with ${name}, a value arrives equal and without what is stripped, or is refused`, async (t) => {
    const counts = { equal: 0, refused: 0 };
    const cases = shapes.chain((shape) => {
      const size = { minLength: valuesPerSchema, maxLength: valuesPerSchema };
      return fc.tuple(fc.constant(shape), fc.array(inputOf(shape), size));
    });
    const property = fc.property(cases, async ([shape, inputs]) => {
      const schema = build(shape);
      for (const input of inputs) {
        const sent = await send(schema, input).catch((error: QuorumQError) => {
          ok(mayBeRefused(shape), error);
          match(error.message, /^payload\S*: the schema yields another value each time/u);
        });
        counts[sent ? "equal" : "refused"]++;
        if (!sent) continue;
        deepEqual(sent.received, sent.validated);
        ok(!sent.json.includes(stripped), sent.json);
      }
    });
    const runs = isNightly ? { numRuns: 1000 } : { numRuns: 30, seed: 52 };
    await fc.assert(property, { ...runs, endOnFailure: true });
    t.diagnostic(JSON.stringify(counts));
  });
}

const cents = z.number().transform((n) => n * 100);

test("a transformation keeps its input beside the defaults, and only the fields that it reads", async () => {
  const order = z.object({ cents, currency: z.string().default("EUR") });
  deepEqual(await stored(order, { cents: 5, hash: "x" }), { cents: 5, currency: "EUR" });
  const renamed = z.object({ user: z.object({ id: z.number() }) }).transform(({ user }) => user.id);
  deepEqual(await stored(renamed, { user: { id: 7, hash: "x" } }), { user: { id: 7 } });
  const prices = z.map(z.string(), z.object({ cents }));
  deepEqual(
    await stored(prices, new Map([["a", { cents: 1, hash: "x" }]])),
    new Map([["a", { cents: 1 }]]),
  );
  const pair = v.tuple([v.pipe(v.number(), v.transform(String))]);
  deepEqual(await stored(pair, [1, "x"]), [1]);
  const many = Object.fromEntries(Array.from({ length: 2000 }, (_, i) => [`k${i}`, i]));
  deepEqual(await stored(z.record(z.string(), cents), many), many);
});

test("a default of the current time is stored, even if the schema reads only text", async () => {
  const now = () => new Date(0);
  const at = z.iso.datetime().transform((text) => new Date(text));
  deepEqual(await stored(z.object({ at: z.date().default(now) }), {}), { at: now() });
  deepEqual(await stored(z.object({ at: at.default(now) }), {}), { at: now().toJSON() });
});

test("a field that ends in private state is kept", async () => {
  class Price {
    readonly #parts: object;
    constructor(parts: object) {
      this.#parts = parts;
    }
    parts(): object {
      return this.#parts;
    }
  }
  const price = z.object({ unit: z.string().optional() }).transform((parts) => new Price(parts));
  deepEqual(await stored(price, { unit: "kg", hash: "x" }), { unit: "kg" });
});

test("a schema that changes its input in place is applied once, also an asynchronous one", async () => {
  const double = (value: { n: number }) => Object.assign(value, { n: value.n * 2 });
  const input = { n: 1 };
  deepEqual(await stored(z.any().transform(double), input), { n: 1 });
  const sent = stored(
    z.any().transform(async (value) => double(value)),
    input,
  );
  input.n = 5;
  deepEqual(await sent, { n: 1 });
});

test("an entity of an ORM is stored as the fields that the schema reads", async () => {
  class User {
    readonly cents = 5;
    readonly passwordHash = "x";
    readonly self = this;
  }
  deepEqual(await stored(z.object({ cents: z.number() }), new User()), { cents: 5 });
  deepEqual(await stored(z.object({ cents }), new User()), { cents: 5 });
});

test("what cannot arrive equal is refused with its field", async () => {
  class Decimal {}
  const circular: Record<string, unknown> = {};
  Object.assign(circular, { a: circular, b: circular });
  const cases: [StandardSchemaV1 | undefined, unknown, string][] = [
    [z.object({ id: z.string().transform((id) => id + randomUUID()) }), { id: "a" }, "payload.id"],
    [z.object({ sum: z.instanceof(Decimal) }), { sum: new Decimal() }, "payload.sum"],
    [z.any(), circular, "payload.a"],
    [undefined, { rows: [new Decimal()] }, "payload.rows[0]"],
    [undefined, { user: Promise.resolve(1) }, "payload.user"],
    [undefined, { options: Object.create({ dryRun: true }) }, "payload.options"],
    [undefined, { filter: /a/u }, "payload.filter"],
    [undefined, { n: 10n ** 5000n }, "payload.n"],
  ];
  for (const [schema, input, field] of cases)
    await rejects(send(schema, input), { code: "invalid_argument", field });
});

test("a value that the schema leaves as it is costs one validation", async () => {
  let validations = 0;
  const payload = z.object({ at: z.date() }).refine(() => ++validations);
  await prepareTask(defineTask({ name: "q", payload }), { at: new Date(0) }, undefined);
  equal(validations, 1);
});

test("a forged tag is plain data", () => {
  const forged = [
    { $type: "bytes", value: { length: 1e9 } },
    { $type: "bytes", value: "!" },
    { $type: "bigint", value: "9".repeat(5000) },
    { $type: "bigint", value: "x" },
    { $type: "regexp", value: ["(a+)+$", ""] },
    { $type: "map", value: [1] },
    { $type: "set", value: 1 },
    { $type: "url", value: "no url" },
    { $type: "date", value: "no date" },
    { $type: "number", value: "5" },
    { $type: "object", value: null },
    JSON.parse('{"$type":"x","value":1,"__proto__":{"isAdmin":true}}'),
  ];
  deepEqual(parseValue(JSON.stringify(forged)), forged);
});
