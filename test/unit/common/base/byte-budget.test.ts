import assert from "node:assert/strict";
import { test } from "node:test";
import { ByteBudget } from "../../../../src/common/base/byte-budget.ts";

function holders(names: readonly string[]) {
  const gone: string[] = [];
  return { gone, all: names.map((name) => ({ evict: () => gone.push(name) })) };
}

test("the largest holder is evicted when the budget is exceeded", () => {
  const budget = new ByteBudget(100);
  const { gone, all } = holders(["a", "b", "c"]);
  const [a, b, c] = all as [(typeof all)[0], (typeof all)[0], (typeof all)[0]];
  budget.hold(a, 30);
  budget.hold(b, 50);
  budget.hold(c, 20);
  assert.deepEqual([gone, budget.bytes], [[], 100]);
  budget.hold(c, 25);
  assert.deepEqual([gone, budget.bytes], [["b"], 55]);
  budget.hold(a, 10);
  budget.hold(c, 0);
  assert.deepEqual([gone, budget.bytes], [["b"], 10]);
});

test("the holder that just grew can be evicted, and so can several at once", () => {
  const budget = new ByteBudget(100);
  const { gone, all } = holders(["a", "b", "c"]);
  const [a, b, c] = all as [(typeof all)[0], (typeof all)[0], (typeof all)[0]];
  budget.hold(a, 60);
  budget.hold(b, 10);
  budget.hold(c, 101);
  assert.deepEqual([gone, budget.bytes], [["c"], 70]);
  budget.hold(b, 120);
  assert.deepEqual([gone, budget.bytes], [["c", "b"], 60]);
});

test("a tenant with many small holders loses one before another tenant loses its large one", () => {
  const budget = new ByteBudget(100);
  const gone: string[] = [];
  const of = (tenant: string) => ({ tenant, evict: () => gone.push(tenant) });
  for (let i = 0; i < 7; i++) budget.hold(of("many"), 10);
  budget.hold(of("one"), 40);
  assert.deepEqual([gone, budget.bytes], [["many"], 100]);
});
