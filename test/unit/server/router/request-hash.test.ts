import assert from "node:assert/strict";
import { test } from "node:test";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { inheritsAttempts } from "../../../../src/common/base/task/queue-settings.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";
import { hashRequest, requestHash } from "../../../../src/server/router/keyed-ids.ts";

/** The record of a task with the payload `1`, without and with a delay. */
const plain = Buffer.from("0000030131", "hex");
const delayed = Buffer.from("020003010000000003e831", "hex");

const hex = (hash: string) => Buffer.from(hash, "latin1").toString("hex");

test("hashes are stable, so a create that is retried after an upgrade is recognized", () => {
  for (const [records, asJson, expected] of [
    [plain, false, "fca72cd267e5d94f0af61549d5f185b9"],
    [delayed, false, "fca72cd267e5d94f0af61549d5f185b9"],
    [plain, true, "7712ef4deffda7567693110fbfb1d5f3"],
  ] as const) {
    assert.equal(hex(requestHash("mail", 5, records, asJson)), expected);
    const hashing = hashRequest("mail", 5, records, asJson, 2);
    let step = hashing.next();
    while (!step.done) step = hashing.next();
    assert.equal(hex(step.value), expected);
  }
});

test("large and small records hash in steps as they do at once", () => {
  const records = new ByteWriter();
  for (const [i, size] of [10, 20_000, 5000, 5000, 0, 9000, 3].entries()) {
    const task = { maxAttempts: 3 + inheritsAttempts, delayMs: i, runAtMs: 0, metadata: null };
    encodeTaskRecord(records, task, Buffer.alloc(size, i), 0, size);
  }
  for (const asJson of [false, true]) {
    const hashing = hashRequest("mail", 1, records.finish(), asJson, 4096);
    let step = hashing.next();
    while (!step.done) step = hashing.next();
    assert.equal(step.value, requestHash("mail", 1, records.finish(), asJson));
  }
});
