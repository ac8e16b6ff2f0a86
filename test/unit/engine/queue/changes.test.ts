import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { Changes } from "../../../../src/engine/queue/state/changes.ts";
import { readyPrefix, u64String } from "../../../../src/engine/queue/state/keys.ts";

const key = fc.oneof(
  fc.tuple(fc.nat(3), fc.nat(2), fc.nat(20)).map(([queue, priority, seq]) => {
    return readyPrefix(queue, priority) + u64String(seq);
  }),
  fc.constantFrom("Rabc", "Pabc", "Dabc", "Rxyz"),
);
const step = fc.record({ kind: fc.constantFrom("set", "set", "delete"), key, value: fc.nat() });

test("behaves like a map, and ranges return the rows between their bounds", async () => {
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 80, size: "max" }), key, key, (all, gte, lt) => {
      const changes = new Changes<number>();
      const model = new Map<string, number>();
      for (const one of all) {
        if (one.kind === "set") {
          changes.set(one.key, one.value);
          model.set(one.key, one.value);
        } else {
          changes.delete(one.key);
          model.delete(one.key);
        }
        assert.equal(changes.size, model.size);
        assert.equal(changes.get(one.key), model.get(one.key));
        assert.equal(changes.has(one.key), model.has(one.key));
      }
      const visited = new Map<string, number>();
      changes.forEach((change, key) => void visited.set(key, change));
      assert.deepEqual(visited, model);
      const list = readyPrefix(1, 1);
      for (const [from, to] of [
        [gte, lt],
        [list, `${list}\xff`],
        [list + u64String(3), `${list + u64String(9)}\0`],
      ] as const) {
        const found = new Map<string, number>();
        changes.forRange(from, to, (at, value) => found.set(at, value));
        const wanted = [...model].filter(([at]) => at >= from && at < to);
        assert.deepEqual(found, new Map(wanted));
      }
    }),
  );
});
