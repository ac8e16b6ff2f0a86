import assert from "node:assert/strict";
import { test } from "node:test";
import { ackArms } from "../../../../../src/common/api/protobuf/ack-coder.ts";
import { putNotLeader } from "../../../../../src/common/api/protobuf/control-messages.ts";
import { decodeCreateAcks } from "../../../../../src/common/api/protobuf/received-ack-coder.ts";
import {
  finishFrame,
  frameWriter,
  putNumberField,
} from "../../../../../src/common/api/protobuf/wire.ts";

test("a client reads a frame of 256 acks that all carry a leader hint", () => {
  const leader = { shard: 1, leaderId: "n2", leaderGrpc: "b:92", leaderHttp: "http://b", term: 3 };
  const acks = Array.from({ length: 256 }, (_, i) => {
    const ack = frameWriter(256);
    putNumberField(ack, 1, i + 1);
    putNotLeader(ack, 21, leader);
    return finishFrame(ack, 1);
  });
  const buffer = Buffer.concat(acks);
  const arm = { field: ackArms.createBatch, from: 0, to: buffer.length };
  const { count, failures } = decodeCreateAcks(buffer, arm);
  assert.equal(count, 256);
  for (const failure of failures) assert.deepEqual(failure?.leader, leader);
});
