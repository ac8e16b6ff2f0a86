import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { createPayload, numberOf, setNumber } from "../../../bench/load/payload.ts";

test("reads the task number at any offset in a frame", async () => {
  const number = fc.integer({ min: 0, max: 999_999_999_999 });
  const bytes = fc.integer({ min: 14, max: 2000 });
  await fc.assert(
    fc.property(number, bytes, fc.integer({ min: 0, max: 50 }), (task, size, before) => {
      const payload = createPayload(size);
      setNumber(payload, task);
      assert.equal(payload.length, size);
      assert.equal(numberOf(Buffer.concat([Buffer.alloc(before), payload]), before), task);
    }),
  );
});

test("a payload is a JSON string", () => {
  const payload = createPayload(20);
  setNumber(payload, 1234);
  assert.equal(JSON.parse(payload.toString()), "000000001234xxxxxx");
});

test("returns -1 for bytes that are not a payload", () => {
  for (const text of ["", '"', '"00000000000x"', "0000000000000", '"123"']) {
    assert.equal(numberOf(Buffer.from(text), 0), -1, text);
  }
});

test("rejects a size too small for the task number", () => {
  assert.throws(() => createPayload(13), /at least 14/);
});
