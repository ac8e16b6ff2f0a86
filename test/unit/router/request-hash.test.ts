import assert from "node:assert/strict";
import { test } from "node:test";
import { hashRequest, requestHash } from "../../../src/router/request-hash.ts";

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
