import assert from "node:assert/strict";
import { test } from "node:test";
import { NotificationInbox } from "../../../../src/clients/typescript/coordination/notification-inbox.ts";
import { createClientEffects } from "../../../../src/clients/typescript/system.ts";

test("a stopping leader can wait until handled notifications are reported", async () => {
  const seen: unknown[] = [];
  let respond: () => void = () => undefined;
  const inbox = new NotificationInbox({
    effects: createClientEffects(),
    channels: [{ channel: "x", onNotification: (payload: unknown) => void seen.push(payload) }],
    holds: () => true,
    failed: (error) => assert.ifError(error),
    settle: () =>
      new Promise((resolve) => {
        respond = resolve;
      }),
  });
  await inbox.reported;
  inbox.take([{ number: 1, channel: "x", payload: "a" }]);
  while (seen.length === 0) await new Promise((resolve) => setImmediate(resolve));
  let isReported = false;
  const reported = inbox.reported.then(() => {
    isReported = true;
  });
  await new Promise((resolve) => setImmediate(resolve));
  assert.equal(isReported, false);
  respond();
  await reported;
});
