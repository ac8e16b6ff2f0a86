import assert from "node:assert/strict";
import { test } from "node:test";
import { CreateFrame } from "../../../../../src/common/api/protobuf/create-coder.ts";
import { createDraft, fillDraft } from "../../../../../src/server/edge/grpc/fields.ts";

test("a negative delay is rejected rather than clamped", () => {
  // int32 -5 as other languages encode it, in ten bytes
  const negative = Buffer.from("48fbffffffffffffffff01", "hex");
  const task = Buffer.concat([Buffer.from("12046d61696c", "hex"), negative]);
  const frame = new CreateFrame(task, { field: 2, from: 0, to: task.length });
  frame.next();
  assert.equal(frame.delaySeconds, -5);
  const error = fillDraft(
    createDraft(),
    frame,
    { payloadBytes: 10, maxAttempts: 1, checkWebhookUrl: () => null },
    0,
  );
  assert.deepEqual([error?.code, error?.field], ["invalid_argument", "delay_seconds"]);
});
