/** Nodes compare their clocks. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { localLevels } from "../../../../src/common/base/feature-level.ts";
import type { PeerState } from "../../../../src/engine/transport/transport.ts";
import { PeerClocks, replyWithClock } from "../../../../src/server/cluster/peer-clocks.ts";
import type { PeerRequest, RpcCallback } from "../../../../src/server/router/remote/rpc-client.ts";

test("a fast response gives the clock offset; slow responses and disconnected peers are ignored", () => {
  let nowMs = 0;
  let requested: RpcCallback | undefined;
  const clock = { monotonicMs: () => nowMs, wallMs: () => 1_000_000 + nowMs };
  const theirs = { monotonicMs: () => nowMs, wallMs: () => 1_045_000 + nowMs };
  const peer: PeerState = {
    nodeId: "n2",
    raft: "",
    http: "",
    grpc: "",
    storeId: toStoreId(2),
    clusterId: "",
    version: "",
    levels: localLevels(),
    connected: true,
    lastContactMs: 0,
  };
  let peers = [peer];
  const ask = (_: unknown, answer: RpcCallback) => {
    requested = answer;
  };
  const clocks = new PeerClocks({ clock, peers: () => peers, request: ask });
  const answerAfter = (ms: number) => {
    clocks.poll();
    const reply = (parts: readonly Uint8Array[]) => {
      nowMs += ms / 2;
      requested?.done(Buffer.concat(parts));
      return true;
    };
    nowMs += ms / 2;
    replyWithClock(theirs, { reply } as PeerRequest);
    return clocks.ahead.get("n2");
  };
  assert.equal(answerAfter(2_000), undefined);
  assert.equal(answerAfter(100), 45_000);
  peers = [{ ...peer, connected: false }];
  clocks.poll();
  assert.equal(clocks.ahead.size, 0);
});
