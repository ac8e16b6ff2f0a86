/** A worker wraps `Promise.all`, which the rest of the application must not notice. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { Branches, observeAll } from "../../../../../src/clients/typescript/steps/branches.ts";

observeAll();

const endless = () => new Promise<never>(() => undefined);

test("the promises of libraries do not change the error", async () => {
  let [requests, instances] = [0, 0];
  class Lazy extends Promise<null> {
    constructor() {
      super((resolve) => resolve(null));
      instances++;
    }
    // biome-ignore lint/suspicious/noThenProperty: as in the clients of several APIs
    override then(): Promise<never> {
      requests++;
      return endless();
    }
  }
  const imitation = Object.setPrototypeOf(
    // biome-ignore lint/suspicious/noThenProperty: as in libraries of cancelable promises
    { constructor: Object, then: endless },
    Promise.prototype,
  );
  const error = new Error("not found");
  const elements = [new Lazy(), imitation, undefined, 1, Promise.reject(error)];
  await assert.rejects(Promise.all(elements), (thrown) => thrown === error);
  assert.deepEqual([requests, instances], [1, 1]);
});

test("the branches are those that the array had at the call", async () => {
  const error = new Error("no");
  const elements = [endless(), Promise.reject(error)];
  const all = Promise.all(elements);
  elements.length = 0;
  await assert.rejects(all);
  assert.equal(Branches.of(new Error("wrapped", { cause: error }))?.pending, 1);
});

test("an error object that tasks share does not link a task to one that has ended", async () => {
  const error = new Error("no");
  await assert.rejects(Promise.all([endless(), Promise.reject(error)]));
  const first = new Branches().claim(error);
  first.isDropped = true;
  assert.deepEqual([first.pending, new Branches().claim(error).pending], [1, 0]);
});
