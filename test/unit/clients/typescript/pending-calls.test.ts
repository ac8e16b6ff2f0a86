import assert from "node:assert/strict";
import { test } from "node:test";
import {
  CreateOne,
  PendingCalls,
} from "../../../../src/clients/typescript/producer/create-call.ts";

const ignore = (): void => undefined;

test("pending calls keep their order, whichever is removed and however often", () => {
  for (const order of ["012", "021", "102", "120", "201", "210"]) {
    const calls = [0, 1, 2].map((deadlineMs) => new CreateOne(deadlineMs, ignore, ignore, ignore));
    const open = new PendingCalls();
    const left = new Set(calls);
    for (const call of calls) open.add(call);
    for (const index of order) {
      const call = calls[Number(index)] as CreateOne<void>;
      open.delete(call);
      open.delete(call);
      left.delete(call);
      assert.deepEqual(open.all(), [...left]);
      assert.equal(open.size, left.size);
    }
    for (const call of calls) open.add(call);
    assert.deepEqual(open.all(), calls);
  }
});
