import assert from "node:assert/strict";
import { test } from "node:test";
import type { Term } from "../../../../src/common/base/brand.ts";
import { toLogIndex } from "../../../../src/common/base/brand.ts";
import type { QueueError } from "../../../../src/common/base/errors.ts";
import { Proposals } from "../../../../src/engine/shard/proposals.ts";
import type { CommandCallback } from "../../../../src/engine/shard/proposer.ts";

/** A callback that records its calls. */
function callback(): CommandCallback & { readonly calls: string[] } {
  const calls: string[] = [];
  return {
    calls: calls,
    done: () => calls.push("done"),
    failed: ({ code }: QueueError) => calls.push(code),
  };
}

const entry = (index: number, term: number) => ({
  index: toLogIndex(index),
  term: term as Term,
  type: "normal" as const,
  data: Buffer.alloc(0),
});

function proposal(one: ReturnType<typeof callback>) {
  return { callbacks: [one], data: Buffer.alloc(0), weight: 100 };
}

test("the callbacks of an entry are returned once, when the entry is applied", () => {
  const proposals = new Proposals();
  const one = callback();
  proposals.add({ index: 5, term: 2 }, proposal(one));
  assert.deepEqual(proposals.take(entry(5, 2)), [one]);
  assert.equal(proposals.take(entry(5, 2)), null);
  assert.deepEqual(one.calls, []);
});

test("another leader's entry at the same index means that the proposal had no effect", () => {
  const proposals = new Proposals();
  const one = callback();
  proposals.add({ index: 5, term: 2 }, proposal(one));
  assert.equal(proposals.take(entry(5, 3)), null);
  assert.deepEqual(one.calls, ["no_leader"]);
});

test("a proposal has an unknown outcome when this node, re-elected, reuses its index", () => {
  const proposals = new Proposals();
  const [before, now] = [callback(), callback()];
  proposals.add({ index: 5, term: 2 }, proposal(before));
  proposals.add({ index: 5, term: 4 }, proposal(now));
  assert.deepEqual([before.calls, now.calls], [["unknown_outcome"], []]);
  proposals.failUpTo(2, "leadership was lost");
  assert.deepEqual(proposals.take(entry(5, 4)), [now]);
  assert.deepEqual(now.calls, []);
});

test("abandoned proposals end with an unknown outcome", () => {
  const proposals = new Proposals();
  const [old, young] = [callback(), callback()];
  proposals.add({ index: 5, term: 2 }, proposal(old));
  proposals.add({ index: 6, term: 3 }, proposal(young));
  proposals.failUpTo(2, "leadership was lost");
  assert.deepEqual([old.calls, young.calls], [["unknown_outcome"], []]);
  proposals.failAll("the node stops");
  assert.deepEqual(young.calls, ["unknown_outcome"]);
  assert.equal(proposals.size, 0);
});

test("bytes count until they are applied; those of earlier terms no longer count", () => {
  const proposals = new Proposals();
  proposals.add({ index: 5, term: 2 }, proposal(callback()));
  proposals.add({ index: 6, term: 2 }, proposal(callback()));
  proposals.take(entry(5, 2));
  assert.equal(proposals.weight, 100);
  proposals.add({ index: 7, term: 4 }, proposal(callback()));
  assert.equal(proposals.weight, 100);
  proposals.failUpTo(2, "leadership was lost");
  assert.equal(proposals.weight, 100);
  proposals.take(entry(7, 4));
  assert.equal(proposals.weight, 0);
});

test("an applied entry of a later term fails all earlier proposals, at any index", () => {
  const proposals = new Proposals();
  const [before, now] = [callback(), callback()];
  proposals.add({ index: 9, term: 2 }, proposal(before));
  proposals.add({ index: 6, term: 4 }, proposal(now));
  proposals.failBefore(4);
  assert.deepEqual([before.calls, now.calls, proposals.size], [["no_leader"], [], 1]);
});
