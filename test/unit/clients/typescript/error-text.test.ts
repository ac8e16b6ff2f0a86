import assert from "node:assert/strict";
import { test } from "node:test";
import { FailTask, RetryTask } from "../../../../src/clients/typescript/errors.ts";
import { settlementOfError } from "../../../../src/clients/typescript/worker/worker-task.ts";

const refused = new Error("connect ECONNREFUSED 10.0.0.7:443");
const circular = new Error("outer");
circular.cause = circular;
const silent = Object.defineProperty(new Error("x"), "message", {
  get() {
    throw new Error("not now");
  },
});
const withObject = Object.assign(new Error(), { message: { status: 400, broken: ["email"] } });

const thrown: readonly (readonly [string, unknown, string | RegExp])[] = [
  ["an error", new Error("no such file"), "no such file"],
  ["an error without a message", new TypeError(), "TypeError"],
  [
    "an error with a cause",
    new TypeError("fetch failed", { cause: refused }),
    "fetch failed: connect ECONNREFUSED 10.0.0.7:443",
  ],
  [
    "an error that repeats its cause",
    new Error(`mail: ${refused.message}`, { cause: refused }),
    "mail: connect ECONNREFUSED 10.0.0.7:443",
  ],
  ["an error that is its own cause", circular, "outer"],
  [
    "an error of several",
    new AggregateError([refused, new Error("connect ECONNREFUSED ::1:443"), refused]),
    "connect ECONNREFUSED 10.0.0.7:443; connect ECONNREFUSED ::1:443",
  ],
  ["an error whose message is an object", withObject, "{ status: 400, broken: [ 'email' ] }"],
  ["an error that cannot be read", silent, "an error whose message cannot be read"],
  ["a text", "provider said no", "provider said no"],
  ["an object with a message", { code: 7, message: "provider said no" }, "provider said no"],
  ["another object", { status: 500 }, "{ status: 500 }"],
  ["an object without a prototype", Object.create(null), /^\[Object: null prototype\]/u],
  ["a list of errors", [new Error("one"), new Error("two")], "one; two"],
  ["nothing", undefined, "undefined"],
  ["a symbol", Symbol("s"), "Symbol(s)"],
  ["an abort", new DOMException("it took too long", "TimeoutError"), "it took too long"],
];

for (const [what, value, text] of thrown) {
  test(`a handler that throws ${what} fails the attempt with a useful reason`, () => {
    const settlement = settlementOfError(value);
    assert.ok(settlement.kind === "nack");
    if (typeof text === "string") assert.equal(settlement.reason, text);
    else assert.match(settlement.reason, text);
  });
}

test("an explicit reason from a handler is sent without its causes", () => {
  const failed = settlementOfError(new FailTask("no such account", { cause: refused }));
  assert.ok(failed.kind === "fail" && failed.error === "no such account");
  const retried = settlementOfError(new RetryTask("busy", { cause: refused }));
  assert.ok(retried.kind === "nack" && retried.reason === "busy");
});
