import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { ByteReader, ByteWriter, latin1Bytes } from "../../../../src/common/base/bytes.ts";
import { ScratchBuffer } from "../../../../src/common/base/scratch-buffer.ts";

test("strings round-trip regardless of what was read before", async () => {
  const text = fc.oneof(
    fc.string({ maxLength: 3 }),
    fc.string({ maxLength: 140, size: "max" }),
    fc.string({ unit: "grapheme" }),
  );
  await fc.assert(
    fc.property(fc.array(text, { minLength: 50 }), (texts) => {
      const out = new ByteWriter(1);
      for (const one of texts) out.utf8(one);
      const input = new ByteReader(out.finish());
      assert.deepEqual(
        texts.map(() => input.utf8()),
        texts,
      );
    }),
  );
});

test("the same bytes can be read alternately as Latin-1 and as UTF-8", () => {
  const input = new ByteReader(Buffer.from([2, 0xc3, 0xa9, 2, 0xc3, 0xa9]));
  assert.deepEqual([input.latin1(), input.utf8()], ["Ã©", "é"]);
});

test("integers up to 2^53 keep their value", async () => {
  await fc.assert(
    fc.property(fc.maxSafeNat(), (value) => {
      const out = new ByteWriter(1);
      out.varint(value);
      out.u64(value);
      const input = new ByteReader(out.finish());
      assert.deepEqual([input.varint(), input.u64()], [value, value]);
    }),
  );
});

test("short and long Latin-1 strings are encoded correctly", () => {
  for (const text of ["", "\0\xff", "\xe9".repeat(100)]) {
    assert.deepEqual(latin1Bytes(text), Buffer.from(text, "latin1"));
  }
});

test("a scratch buffer has the requested length", () => {
  const scratch = new ScratchBuffer(1000);
  for (const length of [0, 5, 512, 513, 1000, 1001, 5])
    assert.equal(scratch.take(length).length, length);
});
