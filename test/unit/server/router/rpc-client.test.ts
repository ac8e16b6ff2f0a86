/** Matching responses to requests between nodes. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import type { QueueError } from "../../../../src/common/base/errors.ts";
import type { Transport } from "../../../../src/engine/transport/transport.ts";
import { callFrames, RpcClient } from "../../../../src/server/router/remote/rpc-client.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";

const leader = toStoreId(1);
const call = { shard: 0, kind: 1 } as const;

interface Process {
  readonly calls: RpcClient;
  readonly sent: Buffer[];
  readonly outcomes: string[];
  ask(): void;
}

function startProcess(seed: number): Process {
  const sent: Buffer[] = [];
  const outcomes: string[] = [];
  const send: Transport["send"] = (_to, _channel, _group, _type, parts) => {
    sent.push(Buffer.concat(parts));
    return true;
  };
  const { timers } = new ManualEffects();
  const transport = { send } as Transport;
  const calls = new RpcClient({
    transport,
    timers,
    random: createSeededRandom(seed),
    isConnected: () => true,
  });
  const answer = {
    done: (body: Buffer) => outcomes.push(body.toString()),
    failed: (error: QueueError) => outcomes.push(error.code),
  };
  return { calls, sent, outcomes, ask: () => calls.call(leader, call, [], answer) };
}

/** Builds the leader's response to a request. */
function answerTo(request: Buffer, text: string): Buffer {
  return Buffer.concat([request.subarray(0, 8), Buffer.of(0), Buffer.from(text)]);
}

test("a response reaches its caller", () => {
  const { calls, sent, outcomes, ask } = startProcess(1);
  ask();
  ask();
  calls.frame(leader, callFrames.response, answerTo(sent[1] as Buffer, "second"));
  calls.frame(leader, callFrames.response, answerTo(sent[0] as Buffer, "first"));
  assert.deepEqual(outcomes, ["second", "first"]);
});

test("a response that meets a full send buffer is sent later, unless the caller is gone", () => {
  const caller = startProcess(1);
  const effects = new ManualEffects();
  const link = { isFull: true, isConnected: true };
  const send: Transport["send"] = (_to, _channel, _group, type, parts) => {
    if (!link.isFull) caller.calls.frame(leader, type, Buffer.concat(parts));
    return !link.isFull;
  };
  const server = new RpcClient({
    transport: { send },
    timers: effects.timers,
    random: createSeededRandom(2),
    isConnected: () => link.isConnected,
  });
  const respond = (text: string, substitute?: () => Buffer[]) => {
    let mayArrive = false;
    server.handle(({ reply }) => {
      mayArrive = reply([Buffer.from(text)], substitute);
    });
    caller.ask();
    server.frame(toStoreId(2), callFrames.request, caller.sent.at(-1) as Buffer);
    return mayArrive;
  };
  assert.equal(respond("settled"), true);
  assert.equal(
    respond("tasks", () => [Buffer.from("no tasks")]),
    false,
  );
  link.isConnected = false;
  assert.equal(respond("lost"), false);
  link.isConnected = true;
  effects.advance(100);
  link.isFull = false;
  effects.advance(100);
  assert.deepEqual(caller.outcomes, ["settled", "no tasks"]);
});

test("a response to an earlier process of this node is ignored", () => {
  const earlier = startProcess(1);
  const { calls, outcomes, ask } = startProcess(2);
  earlier.ask();
  ask();
  calls.frame(leader, callFrames.response, answerTo(earlier.sent[0] as Buffer, "too late"));
  assert.deepEqual(outcomes, []);
});

test("only the node that received the request can respond", () => {
  const { calls, sent, outcomes, ask } = startProcess(1);
  ask();
  calls.frame(toStoreId(2), callFrames.response, answerTo(sent[0] as Buffer, "false"));
  assert.deepEqual(outcomes, []);
  calls.peerGone(leader);
  assert.deepEqual(outcomes, ["unknown_outcome"]);
});
