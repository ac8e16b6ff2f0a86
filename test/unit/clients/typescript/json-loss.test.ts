import assert from "node:assert/strict";
import { test } from "node:test";
import { QuorumQError } from "../../../../src/clients/typescript/errors.ts";
import { toJson } from "../../../../src/clients/typescript/json-loss.ts";

const encode = (value: unknown) => toJson("payload", value);

const lost: readonly (readonly [unknown, string])[] = [
  [Promise.resolve({ to: "ada" }), "payload: JSON cannot represent an object of type Promise"],
  [{ user: [1, Promise.resolve(1)] }, "payload.user[1]: JSON cannot represent an object of type"],
  [{ totals: new Map([["a", 1]]) }, "payload.totals: JSON cannot represent an object of type Map"],
  [{ ids: new Map([["a", 1]]).keys() }, "payload.ids: JSON cannot represent an object of type"],
  [new ArrayBuffer(3), "payload: JSON cannot represent an object of type ArrayBuffer"],
  [new URLSearchParams("a=1"), "payload: JSON cannot represent an object of type URLSearch"],
];

test("a notification that would lose data in JSON is rejected with the path", () => {
  for (const [value, text] of lost) {
    const isRejected = (error: unknown) =>
      error instanceof QuorumQError &&
      error.code === "invalid_argument" &&
      error.message.startsWith(text);
    assert.throws(() => encode(value), isRejected);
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
    assert.equal(encode(value), JSON.stringify(value));
  }
  const own = Object.assign(new Map(), { toJSON: () => ({}) });
  assert.equal(encode({ own }), '{"own":{}}');
});

test("an Error causes one warning, and is sent", async () => {
  const reported: string[] = [];
  const listen = ({ message }: Error) => reported.push(message);
  process.on("warning", listen);
  for (let i = 0; i < 2; i++) {
    assert.equal(encode({ error: new Error("boom") }).length, '{"error":{}}'.length);
    const { reason } = AbortSignal.abort();
    assert.equal(encode({ error: reason }).length, '{"error":{}}'.length);
  }
  await new Promise(setImmediate);
  process.off("warning", listen);
  assert.deepEqual(reported, ["payload.error: JSON cannot represent an object of type Error"]);
});
