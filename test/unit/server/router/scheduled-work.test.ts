import assert from "node:assert/strict";
import { test } from "node:test";
import { TenantSemaphore } from "../../../../src/server/router/scheduled-work.ts";

test("one tenant's work runs sequentially, interleaved with another tenant's", async () => {
  const line = new TenantSemaphore(1);
  const begun: string[] = [];
  const ends: (() => void)[] = [];
  const start = (tenant: string) =>
    line.run(tenant, () => {
      begun.push(tenant);
      return new Promise<void>((resolve) => ends.push(resolve));
    });
  const all = [start("a"), start("a"), start("b")];
  await new Promise((resolve) => setImmediate(resolve));
  assert.deepEqual(begun, ["a", "b"]);
  ends[0]?.();
  await all[0];
  await new Promise((resolve) => setImmediate(resolve));
  assert.deepEqual(begun, ["a", "b", "a"]);
  for (const end of ends) end();
  await Promise.all(all);
});

test("failed work does not stop the next", async () => {
  const line = new TenantSemaphore(1);
  const failed = line.run("a", () => Promise.reject(new Error("no")));
  const next = line.run("a", () => Promise.resolve(1));
  await assert.rejects(failed, /no/u);
  assert.equal(await next, 1);
});

test("a tenant runs at most its maximum of concurrent operations", async () => {
  const line = new TenantSemaphore(2);
  const ends: (() => void)[] = [];
  const all = [1, 2, 3, 4].map(() =>
    line.run("a", () => new Promise<void>((resolve) => ends.push(resolve))),
  );
  for (let done = 0; done < 4; done++) {
    await new Promise((resolve) => setImmediate(resolve));
    assert.equal(ends.length, Math.min(4, done + 2));
    ends[done]?.();
  }
  await Promise.all(all);
});
