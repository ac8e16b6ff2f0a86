import assert from "node:assert/strict";
import { test } from "node:test";
import { QuorumQError } from "../../../../src/clients/typescript/errors.ts";
import { withValue } from "../../../../src/clients/typescript/http/encode.ts";
import { encodePayload } from "../../../../src/clients/typescript/producer/create-input.ts";
import { completionOf } from "../../../../src/clients/typescript/worker/worker-task.ts";

const lost: readonly (readonly [unknown, string])[] = [
  [Promise.resolve({ to: "ada" }), "payload: JSON cannot represent an object of type Promise"],
  [{ user: [1, Promise.resolve(1)] }, "payload.user[1]: JSON cannot represent an object of type"],
  [{ totals: new Map([["a", 1]]) }, "payload.totals: JSON cannot represent an object of type Map"],
  [{ ids: new Map([["a", 1]]).keys() }, "payload.ids: JSON cannot represent an object of type"],
  [new ArrayBuffer(3), "payload: JSON cannot represent an object of type ArrayBuffer"],
  [new URLSearchParams("a=1"), "payload: JSON cannot represent an object of type URLSearch"],
];

test("a payload that would lose data in JSON is rejected with the path", () => {
  for (const [value, text] of lost) {
    const isRejected = (error: unknown) =>
      error instanceof QuorumQError &&
      error.code === "invalid_argument" &&
      error.message.startsWith(text);
    assert.throws(() => encodePayload(value), isRejected);
    assert.throws(() => withValue({}, "payload", value), isRejected);
  }
});

test("values that JSON represents faithfully are sent", () => {
  class Ping {}
  const values = [
    {},
    { options: {}, list: [{}, []] },
    new Ping(),
    Object.create(null),
    "{}",
    { options: {}, count: Object(5), samples: new Float32Array() },
  ];
  for (const value of values) {
    assert.equal(Buffer.from(encodePayload(value)).toString(), JSON.stringify(value));
  }
  const own = Object.assign(new Map(), { toJSON: () => ({}) });
  assert.equal(Buffer.from(encodePayload({ own })).toString(), '{"own":{}}');
});

test("an Error in a payload and lost data in a result each cause one warning, and are sent", async () => {
  const reported: string[] = [];
  const listen = ({ message }: Error) => reported.push(message);
  process.on("warning", listen);
  for (let i = 0; i < 2; i++) {
    assert.equal(encodePayload({ error: new Error("boom") }).length, '{"error":{}}'.length);
    const { reason } = AbortSignal.abort();
    assert.equal(encodePayload({ error: reason }).length, '{"error":{}}'.length);
    assert.equal(completionOf({ rows: new Set([1]) }).kind, "complete");
  }
  await new Promise(setImmediate);
  process.off("warning", listen);
  assert.deepEqual(reported, [
    "payload.error: JSON cannot represent an object of type Error",
    "result.rows: JSON cannot represent an object of type Set",
  ]);
});
