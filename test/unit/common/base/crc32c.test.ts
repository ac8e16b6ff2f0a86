import assert from "node:assert/strict";
import { it } from "node:test";
import * as fc from "fast-check";
import { crc32c, useNativeCrc32c } from "../../../../src/common/base/crc32c.ts";
import { loadNativeCrc32c } from "../../../../src/common/platform/native-crc32c.ts";

it("matches the vectors of RFC 3720, appendix B.4", () => {
  const up = Buffer.from(Array.from({ length: 32 }, (_, i) => i));
  const down = Buffer.from(Array.from({ length: 32 }, (_, i) => 31 - i));
  assert.equal(crc32c(Buffer.alloc(32)), 0x8a9136aa);
  assert.equal(crc32c(Buffer.alloc(32, 0xff)), 0x62a8ab43);
  assert.equal(crc32c(up), 0x46dd794e);
  assert.equal(crc32c(down), 0x113fdb5c);
  assert.equal(crc32c(Buffer.from("123456789")), 0xe3069283);
  assert.equal(crc32c(Buffer.alloc(0)), 0);
});

it("agrees with the bitwise definition for any bytes and bounds", async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 70 }), fc.nat(70), fc.nat(70), (bytes, a, b) => {
      const from = Math.min(a, b, bytes.length);
      const to = Math.min(Math.max(a, b), bytes.length);
      assert.equal(crc32c(bytes, from, to), bitwise(bytes.subarray(from, to)));
    }),
  );
});

it("a checksum in several calls equals one over all bytes", async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 50 }), fc.nat(50), (bytes, cut) => {
      const at = Math.min(cut, bytes.length);
      assert.equal(crc32c(bytes, at, bytes.length, crc32c(bytes, 0, at)), crc32c(bytes));
    }),
  );
});

it("the native implementation agrees with the tables for any bounds and seed", async (t) => {
  t.after(() => useNativeCrc32c(null));
  const bytes = Uint8Array.from({ length: 70_000 }, (_, i) => (i * i) >> 3);
  const cases = await fc.sample(fc.tuple(fc.nat(99), fc.nat(2000), fc.nat(2 ** 32 - 1)), {
    seed: 1,
  });
  cases.push([0, bytes.length, 0], [1, 65_537, 2 ** 32 - 1]);
  const checksums = () => cases.map(([at, size, seed]) => crc32c(bytes, at, at + size, seed));
  const ofTables = checksums();
  assert.ok(await loadNativeCrc32c(), "this platform has a binary");
  assert.deepEqual(checksums(), ofTables);
});

function bitwise(bytes: Uint8Array): number {
  let crc = 0xffffffff;
  for (const byte of bytes) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ ((crc & 1) === 1 ? 0x82f63b78 : 0);
  }
  return ~crc >>> 0;
}
