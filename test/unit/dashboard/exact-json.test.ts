import assert from "node:assert/strict";
import { describe, test } from "node:test";
import * as fc from "fast-check";
import { ExactNumber, parseExact, writeExact } from "../../../src/dashboard/pure/exact-json.ts";

describe("exact JSON", () => {
  test("preserves numbers that JSON.parse would change", () => {
    const text = '{"id":9007199254740993,"price":1.0,"big":1e400,"zero":-0,"n":7}';
    const value = parseExact(text) as Record<string, unknown>;
    assert.equal((value["id"] as ExactNumber).text, "9007199254740993");
    assert.equal(value["n"], 7);
    assert.equal(writeExact(value, 0), text);
  });

  test("does not treat digits in strings as numbers", () => {
    const value = { text: 'say "9007199254740993" \\', "1.0": "1.0" };
    assert.deepEqual(parseExact(JSON.stringify(value)), value);
  });

  test("distinguishes its internal markers from the same characters in strings", () => {
    const text = '["\\u000e9007199254740993",9007199254740993,"\\\\u000e1.0"]';
    const [first, second] = parseExact(text) as unknown[];
    assert.equal(first, "\u000e9007199254740993");
    assert.ok(second instanceof ExactNumber);
    assert.equal(writeExact(parseExact(text), 0), text);
  });

  test("preserves keys such as __proto__ and constructor", () => {
    const text = '{"__proto__":{"id":9007199254740993},"constructor":1}';
    assert.equal(writeExact(parseExact(text), 0), text);
    assert.equal(({} as Record<string, unknown>)["id"], undefined);
  });

  test("round-trips arbitrary JSON", async () => {
    const number = fc.oneof(
      fc.double({ noNaN: true, noDefaultInfinity: true }).map((value) => JSON.stringify(value)),
      fc.bigInt().map(String),
      fc.tuple(fc.integer(), fc.nat(99)).map(([whole, part]) => `${whole}.${part}0e3`),
    );
    const text = fc.oneof(
      fc.string({ unit: "binary" }).map((value) => JSON.stringify(value)),
      number,
      fc.jsonValue().map((value) => JSON.stringify(value)),
    );
    const document = fc.array(text).map((items) => `[${items.join()}]`);
    await fc.assert(
      fc.property(document, (json) => {
        // Objects reorder integer-like keys.
        fc.pre(!/"\d+":/u.test(json));
        assert.equal(writeExact(parseExact(json), 0), json);
      }),
    );
  });

  test("rejects invalid JSON", () => {
    for (const text of ["{", "01", "1 2", "{a:1}", '"\n"', ""]) {
      assert.throws(() => parseExact(text), SyntaxError, text);
    }
  });
});
