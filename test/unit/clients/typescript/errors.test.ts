import assert from "node:assert/strict";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import {
  FailTask,
  PostponeTask,
  QuorumQError,
  RetryTask,
} from "../../../../src/clients/typescript/errors.ts";
import { encodePayload } from "../../../../src/clients/typescript/producer/create-input.ts";
import { settlementOfError } from "../../../../src/clients/typescript/worker/worker-task.ts";

/** A second copy of the module, as a monorepo may install it. */
const path: string = "../../../../src/clients/typescript/errors.ts?another-copy";
const other = (await import(path)) as typeof import("../../../../src/clients/typescript/errors.ts");

test("instanceof recognizes errors of another copy of the package, each by its class", () => {
  assert.notEqual(other.FailTask, FailTask);
  const errors = [
    new other.FailTask("no such account"),
    new other.RetryTask("later"),
    new other.PostponeTask("not now", { delaySeconds: 9 }),
    new other.QuorumQError("timeout", "late"),
  ];
  const types = [FailTask, RetryTask, PostponeTask, QuorumQError];
  for (const [i, error] of errors.entries()) {
    assert.deepEqual(
      types.map((type) => error instanceof type),
      types.map((_, k) => k === i),
    );
  }
  assert.equal(settlementOfError(errors[0]).kind, "fail");
});

test("a class of the application that extends one of ours is distinct from its siblings", () => {
  class NoAccount extends FailTask {}
  class NoMoney extends FailTask {}
  const error: unknown = new NoAccount("x");
  assert.ok(error instanceof NoAccount && error instanceof FailTask && error instanceof Error);
  assert.ok(!(error instanceof NoMoney) && !(new FailTask("x") instanceof NoAccount));
  for (const outsider of [null, undefined, "x", {}, Object.create(null), new Error("x")]) {
    assert.ok(!(outsider instanceof FailTask) && !(outsider instanceof NoAccount));
  }
});

test("bytes from another realm are accepted as bytes, and its errors keep their message", () => {
  const bytes: unknown = runInNewContext("new Uint8Array([1, 2])");
  assert.equal(encodePayload(bytes), bytes);
  const error: unknown = runInNewContext('new TypeError("of a test runner")');
  const settlement = settlementOfError(error);
  assert.ok(settlement.kind === "nack" && settlement.reason === "of a test runner");
});

test("the options of a handler's error must be an object", () => {
  for (const Type of [FailTask, RetryTask, PostponeTask]) {
    for (const options of [3600, "1h", null, []]) {
      assert.throws(() => new Type("x", options as never), /options: must be an object, such as/u);
    }
  }
});
