/** What a worker reports when it cannot know whether a settlement has taken effect. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { effects, errors, nextIteration, server, start } from "./worker-harness.ts";

const handlers = { result_batch: () => 1, nack: () => Promise.reject(new Error("down")) };

/** Settles one task, and returns once the server has the settlement. */
async function settle(kind: keyof typeof handlers, manual = false): Promise<void> {
  await start(handlers[kind], { leaseSeconds: 30, manual });
  server.addTask("mail", "1");
  await server.until(() => server.settlesOf(kind).length > 0);
}

async function reportedCode(): Promise<string | undefined> {
  const find = () => errors.find(({ taskId }) => taskId !== undefined);
  while (find() === undefined) await nextIteration();
  return find()?.code;
}

for (const [kind, code, reported] of [
  ["nack", "lease_lost", "unknown_outcome"],
  ["result_batch", "not_found", "unknown_outcome"],
  // The server accepts a repeated result, so this error rules out an earlier success.
  ["result_batch", "lease_lost", "lease_lost"],
] as const) {
  test(`${code} for a ${kind} that is resent on a new stream is reported as ${reported}`, async () => {
    server.holdAcks = true;
    await settle(kind);
    server.holdAcks = false;
    server.rejectSettles.set(kind, code);
    server.reset();
    assert.equal(await reportedCode(), reported);
  });
}

for (const [first, reported] of [
  ["unknown_outcome", "unknown_outcome"],
  ["overloaded", "lease_lost"],
] as const) {
  test(`lease_lost for a nack that first got ${first} is reported as ${reported}`, async () => {
    server.rejectSettles.set("nack", first);
    await settle("nack");
    server.rejectSettles.set("nack", "lease_lost");
    assert.equal(await reportedCode(), reported);
  });
}

test("a result that is not acknowledged before its lease expires has an unknown outcome", async () => {
  server.holdAcks = true;
  await settle("result_batch", true);
  effects.advance(60_000);
  assert.equal(await reportedCode(), "unknown_outcome");
});
