/** How responses of older and newer servers are decoded into the SDK's records. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { decodeResponse } from "../../../src/client/http/decode.ts";

const node = {
  id: "n1",
  address: "",
  http: "http://n1:8080",
  grpc: "n1:9092",
  last_contact_ms: 0,
  version: "0.1.0",
  shards_led: [0],
};

test("fields that an older server omits get defaults, and unknown fields are dropped", () => {
  const { last_contact_ms: lastContactMs, shards_led: shardsLed, ...same } = node;
  const defaults = { isLeader: false, reachable: false, featureLevel: 0, timeZones: "" };
  assert.deepEqual(decodeResponse("clusterNodes", { nodes: [{ ...node, addedLater: 1 }] }), {
    nodes: [{ ...same, ...defaults, lastContactMs, shardsLed }],
    leader: "",
    clusterId: "",
  });
});

test("a required field that is missing or has another type is an internal error", () => {
  for (const shards of [undefined, "0"]) {
    const body = { nodes: [{ ...node, shards_led: shards }] };
    const expected = { code: "internal", message: "the response has no shards_led" };
    assert.throws(() => decodeResponse("clusterNodes", body), expected);
  }
});

test("an empty optional string is undefined, and a fencing token becomes a number", () => {
  const body = { election: "e", holder: "", token: "4096", version: 1, candidates: [] };
  const election = decodeResponse("election", { ...body, notifications: 0, deadNotifications: 0 });
  assert.deepEqual([election.holder, election.token], [undefined, 4096]);
});
