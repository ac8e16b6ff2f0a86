import assert from "node:assert/strict";
import { test } from "node:test";
import { Arena } from "../../../../src/common/base/arena.ts";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";

test("writers that share an arena keep their own bytes, also when it is full or reused", () => {
  const random = createSeededRandom(1);
  const below = (limit: number) => Math.floor(random.unit() * limit);
  for (let round = 0; round < 500; round++) {
    const arena = new Arena(below(400));
    const all = Array.from({ length: 1 + below(4) }, () => ({ out: new ByteWriter(0), text: "" }));
    for (let step = 0; step < 20; step++) {
      const one = all[below(all.length)];
      assert.ok(one);
      const text = String.fromCharCode(65 + step).repeat(below(30));
      if (below(5) > 0) arena.reserve(one.out, text.length + below(5));
      one.out.string(text);
      one.text += text;
    }
    for (const { out, text } of all) assert.equal(out.finish().toString("latin1"), text);
    arena.release();
  }
});

test("a released arena's memory is used again", () => {
  const memoryOf = (arena: Arena) => {
    const out = new ByteWriter(0);
    arena.reserve(out, 1);
    return out.buffer.buffer;
  };
  const first = new Arena(1000);
  const memory = memoryOf(first);
  assert.notEqual(memoryOf(new Arena(1000)), memory);
  first.release();
  assert.equal(memoryOf(new Arena(1000)), memory);
});
