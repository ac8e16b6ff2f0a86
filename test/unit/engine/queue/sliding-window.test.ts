/** The sliding window of a rate limit. */
import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { ByteReader, ByteWriter } from "../../../../src/common/base/bytes.ts";
import { SlidingWindow } from "../../../../src/server/features/limits/sliding-window.ts";

const rate = { permits: 10, windowMs: 1000, graceMs: 0 };

test("no period has more uses than there are permits", async () => {
  const steps = fc.array(fc.tuple(fc.nat({ max: 400 }), fc.nat({ max: 6 })), {
    maxLength: 80,
  });
  await fc.assert(
    fc.property(steps, (all) => {
      const window = new SlidingWindow();
      const uses: [number, number][] = [];
      let now = 1_000_000;
      for (const [dt, wanted] of all) {
        now += dt;
        window.expire(now);
        const count = Math.min(wanted, rate.permits - window.total);
        if (count > 0) window.use(count, rate, now);
        uses.push([now, count]);
        const recent = uses.filter(([at]) => at > now - rate.windowMs);
        assert.ok(recent.reduce((sum, [, some]) => sum + some, 0) <= rate.permits);
      }
    }),
  );
});

test("permits are free again at most 1% of a window late", () => {
  const window = new SlidingWindow();
  window.use(10, rate, 12_345);
  assert.equal(window.usedAt(13_344), 10);
  assert.equal(window.usedAt(13_355), 0);
  assert.equal(window.whenBelow(0), window.lastMs);
});

test("cost beyond the available permits is charged to later periods", () => {
  const window = new SlidingWindow();
  window.use(25, rate, 0);
  assert.deepEqual(
    [999, 1000, 2999, 3000].map((at) => window.usedAt(at)),
    [25, 15, 15, 0],
  );
});

test("a refund frees unused permits, but not those of other tasks", () => {
  const window = new SlidingWindow();
  window.use(4, rate, 0);
  window.use(4, rate, 500);
  window.refund(6, 1000);
  assert.equal(window.total, 4);
});

test("the window survives encoding and decoding", () => {
  const window = new SlidingWindow();
  window.use(3, rate, 100);
  window.use(2, rate, 700);
  const out = new ByteWriter();
  window.encode(out);
  const again = new SlidingWindow();
  again.decode(new ByteReader(out.finish()));
  assert.deepEqual(
    [500, 1100, 1700].map((at) => again.usedAt(at)),
    [5, 2, 0],
  );
});

/** 100 per second, with a burst of 10. */
const smooth = { permits: 10, windowMs: 100, graceMs: 100 };

test("a small burst still reaches the rate when permits are used late, and exceeds it by at most one burst", async () => {
  const steps = fc.array(fc.nat({ max: 60 }), {
    minLength: 30,
    maxLength: 300,
  });
  await fc.assert(
    fc.property(steps, (all) => {
      const window = new SlidingWindow();
      const uses: [number, number][] = [];
      const from = 1_000_000;
      let now = from;
      for (const dt of all) {
        now += dt;
        window.expire(now, smooth.graceMs, smooth.permits);
        const count = smooth.permits - window.total;
        if (count > 0) window.use(count, smooth, now);
        uses.push([now, count]);
        const recent = uses.filter(([at]) => at > now - 1000);
        assert.ok(recent.reduce((sum, [, some]) => sum + some, 0) <= 110);
      }
      const sum = uses.reduce((total, [, some]) => total + some, 0);
      assert.ok(sum >= (now - from) / 10 - 10, `${sum} in ${now - from} ms`);
    }),
  );
});

test("permits that expired long ago, or moved to another shard, are not backdated", () => {
  const window = new SlidingWindow();
  window.use(10, smooth, 0);
  window.expire(200, smooth.graceMs, 10);
  window.use(1, smooth, 200);
  assert.equal(window.lastMs, 300);
  window.expire(310, smooth.graceMs, 0);
  window.use(1, smooth, 310);
  assert.equal(window.lastMs, 410);
});
