/** The order of creates that wait for a token's rights to a batch. */
import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { WorkSlice } from "../../../../../src/common/base/fair-scheduler.ts";
import {
  type DeferredSend,
  DeferredSends,
} from "../../../../../src/server/router/deferred-sends.ts";

function setUp() {
  const [sent, scheduled] = [[] as string[], [] as WorkSlice[]];
  const sends = new DeferredSends({ run: (_tenant, _client, slice) => void scheduled.push(slice) });
  let release = (): void => undefined;
  const lookup = new Promise<void>((resolve) => {
    release = resolve;
  });
  /** Each send takes two slices. */
  const defer = (name: string, more: Partial<DeferredSend> = {}) => {
    const slice = () => sent.push(name) > sent.indexOf(name) + 1;
    const usual = { tenant: "t", queues: null, keepsOrder: true, rights: null, ids: null };
    return sends.defer({ ...usual, slice, ...more });
  };
  /** Runs the scheduled slices in turn, and returns the names of all that have run. */
  const drain = async () => {
    for (await nextTurn(); scheduled.length > 0; await nextTurn()) {
      const slice = scheduled.shift() as WorkSlice;
      if (!slice()) scheduled.push(slice);
    }
    return sent.join("");
  };
  return { sent, lookup, release, defer, drain };
}

const queues = new Set(["q"]);

test("a lookup of rights holds up only the later keyed creates of the same token", async () => {
  const { lookup, release, defer, drain } = setUp();
  equal(defer("a", { queues, rights: lookup }), true);
  deepEqual([defer("x"), defer("y", { queues: new Set(["other"]) })], [false, false]);
  equal(defer("b", { queues }), true);
  equal(await drain(), "");
  release();
  equal(await drain(), "aabb");
  equal(defer("z", { queues }), false);
});

test("a create without keys holds up nothing, and is sent in time slices", async () => {
  const { sent, lookup, release, defer, drain } = setUp();
  equal(defer("a", { queues, rights: lookup, keepsOrder: false }), true);
  equal(defer("x", { queues }), false);
  release();
  await nextTurn();
  deepEqual(sent, []);
  equal(await drain(), "aa");
});

test("a lookup of idempotency keys holds up all keyed creates of its tenant", async () => {
  const { lookup, release, defer, drain } = setUp();
  defer("a", { ids: lookup });
  defer("b", { queues, rights: Promise.resolve() });
  defer("c", { queues });
  equal(defer("x", { tenant: "other" }), false);
  equal(await drain(), "");
  release();
  equal(await drain(), "aabbcc");
});
