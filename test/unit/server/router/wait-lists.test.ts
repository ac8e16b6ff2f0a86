import assert from "node:assert/strict";
import { test } from "node:test";
import { defaultBudget } from "../../../../src/common/base/constants/budget.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { WaitList } from "../../../../src/server/router/claims/wait-lists.ts";
import { WaitLists } from "../../../../src/server/router/claims/wait-lists.ts";

interface Claim {
  state: string;
  readonly order: number;
  readonly request: { readonly tenant: string; readonly queues: readonly string[] | null };
  lists: WaitList<Claim>[];
}

let made = 0;
const claim = (queues: readonly string[] | null, tenant = "t"): Claim => ({
  state: "waiting",
  order: made++,
  request: { tenant, queues },
  lists: [],
});

function remove(lists: WaitLists<Claim>, one: Claim): void {
  one.state = "over";
  lists.remove(one);
}

test("finds the first claim that waits for a queue, or for any", () => {
  const lists = new WaitLists<Claim>();
  const [a, any, b, other] = [claim(["x", "y"]), claim(null), claim(["y"]), claim(["y"], "u")];
  for (const one of [a, any, b, other]) lists.add(one);
  assert.equal(lists.first("t", "y", false), a);
  assert.equal(lists.first("t", "z", false), any);
  remove(lists, a);
  assert.equal(lists.first("t", "y", false), any);
  remove(lists, any);
  assert.equal(lists.first("t", "y", false), b);
  assert.equal(lists.first("t", "x", false), undefined);
  assert.equal(lists.first("u", "y", false), other);
  const late = claim(null, "u");
  lists.add(late);
  assert.equal(lists.first("u", "z", false), late);
  assert.equal(lists.first("u", "z", true), undefined);
  remove(lists, late);
  assert.equal(lists.count, 2);
  for (const one of lists.drained()) remove(lists, one);
  assert.equal(lists.count, 0);
});

test("claims for new queues are rejected once there are too many lists; others are accepted", () => {
  const lists = new WaitLists<Claim>();
  const names = (i: number) => Array.from({ length: 256 }, (_, j) => `q-${i}-${j}`);
  const waiting: Claim[] = [];
  for (let i = 0; lists.hasCapacity(claim(names(i))); i++) {
    waiting.push(claim(names(i)));
    lists.add(waiting[i] as Claim);
  }
  assert.equal(waiting.length, Math.floor(constants.waitingQueues / 256));
  assert.ok(lists.hasCapacity(claim(null)));
  assert.ok(lists.hasCapacity(claim(["one"])));
  for (const one of waiting) remove(lists, one);
  assert.ok(lists.hasCapacity(claim(names(0))));
});

test("claims for the same queues are accepted until all list entries are used", () => {
  const lists = new WaitLists<Claim>();
  const names = Array.from({ length: 256 }, (_, j) => `q-${j}`);
  let count = 0;
  for (; lists.hasCapacity(claim(names)); count++) lists.add(claim(names));
  assert.equal(count, Math.floor(constants.waitingQueueRefs / 256));
});

test("tenants that fill any of the bounds leave capacity for another tenant's claim", () => {
  const bounds = { waitingClaims: 400, waitingQueueRefs: 4000, waitingQueues: 2000 };
  const names = (prefix: string) => Array.from({ length: 20 }, (_, j) => `${prefix}-${j}`);
  for (const queuesOf of [() => null, () => names("same"), (i: number) => names(`q${i}`)]) {
    const lists = new WaitLists<Claim>({ ...defaultBudget.buffers, ...bounds });
    for (const tenant of ["a", "b", "c"]) {
      for (let i = 0; lists.hasCapacity(claim(queuesOf(i), tenant)); i++) {
        lists.add(claim(queuesOf(i), tenant));
      }
    }
    assert.ok(lists.count <= 1.25 * bounds.waitingClaims);
    assert.ok(!lists.hasCapacity(claim(queuesOf(-1), "a")));
    assert.ok(lists.hasCapacity(claim(["mail"], "bystander")));
  }
});

test("under memory pressure, a tenant's claims wait for a quarter as many queues", () => {
  const lists = new WaitLists<Claim>({ ...defaultBudget.buffers, waitingQueues: 400 }, () => true);
  while (lists.hasCapacity(claim(["new"]))) lists.add(claim([`q${lists.count}`]));
  assert.equal(lists.count, 100);
  assert.ok(lists.hasCapacity(claim(["mail"], "bystander")));
});
