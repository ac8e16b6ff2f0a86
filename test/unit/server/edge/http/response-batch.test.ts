/** The responses of one commit are sent together, within the same event-loop iteration. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { FastifyReply } from "fastify";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { ResponseBatch } from "../../../../../src/server/edge/http/response-batch.ts";

/** Queues `count` numbered responses. Returns the live list of the bodies that were sent. */
function enqueue(responses: ResponseBatch, count: number): readonly string[] {
  const sent: string[] = [];
  const reply = { code: () => reply, header: () => reply, send: (text: string) => sent.push(text) };
  for (let i = 0; i < count; i++) responses.sendJson(reply as unknown as FastifyReply, 200, `${i}`);
  return sent;
}

function numbers(count: number): readonly string[] {
  return Array.from({ length: count }, (_, i) => `${i}`);
}

test("responses are sent in order after the current code has run", async () => {
  const responses = new ResponseBatch();
  for (const count of [3, 1]) {
    const sent = enqueue(responses, count);
    assert.deepEqual(sent, []);
    await Promise.resolve();
    assert.deepEqual(sent, numbers(count));
  }
});

test("the number of pending responses is limited, and each is sent once", async () => {
  const most = constants.httpResponseBatch;
  for (const rest of [0, 1, most - 1]) {
    const sent = enqueue(new ResponseBatch(), 2 * most + rest);
    assert.deepEqual(sent, numbers(2 * most));
    await Promise.resolve();
    assert.deepEqual(sent, numbers(2 * most + rest));
  }
});
