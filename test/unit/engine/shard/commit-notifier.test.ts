import assert from "node:assert/strict";
import { test } from "node:test";
import type { NetworkMessage } from "../../../../src/engine/raft/types.ts";
import {
  CommitNotifier,
  notificationDelayMs,
} from "../../../../src/engine/shard/replication/commit-notifier.ts";

/**
 * Returns a leader whose entries followed its last notification after `pauseMs`. Messages are named
 * by kind and receiver.
 */
function leader(pauseMs: number) {
  let nowMs = 0;
  const due = new Set<() => void>();
  const sent: string[] = [];
  const notices = new CommitNotifier({
    monotonicMs: () => nowMs,
    timers: {
      soon: () => assert.fail(),
      after: (_, callback) => {
        due.add(callback);
        return { cancel: () => due.delete(callback) };
      },
    },
    send: (message) => sent.push(`${Reflect.get(message, "name")} ${message.to}`),
  });
  const send = (name: "notice" | "entries" | "readIndexResponse", to = 2) => {
    const kind = name === "readIndexResponse" ? name : "append";
    const entries = name === "entries" ? [{}] : [];
    notices.send({ name, kind, to, entries } as unknown as NetworkMessage);
    return sent.splice(0);
  };
  const wait = () => {
    nowMs += notificationDelayMs;
    for (const callback of due) callback();
    return sent.splice(0);
  };
  send("notice");
  nowMs += pauseMs;
  send("entries");
  return { send, wait };
}

test("an idle group announces each commit immediately", () => {
  assert.deepEqual(leader(notificationDelayMs).send("notice"), ["notice 2"]);
});

test("in a busy group the next entries supersede a commit notification", () => {
  const { send, wait } = leader(1);
  assert.deepEqual([...send("notice"), ...send("notice", 3)], []);
  assert.deepEqual(send("entries"), ["entries 2"]);
  assert.deepEqual(wait(), ["notice 3"]);
  assert.deepEqual(send("notice"), ["notice 2"]);
});

test("a follower's read does not wait for a delayed notification", () => {
  const { send, wait } = leader(1);
  send("notice");
  assert.deepEqual(send("readIndexResponse"), ["notice 2", "readIndexResponse 2"]);
  assert.deepEqual(wait(), []);
});
