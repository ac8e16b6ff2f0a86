/** Which address a client uses for a leader when the advertised addresses do not work. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { Endpoints } from "../../../../src/clients/typescript/grpc/endpoints.ts";
import { ManualEffects } from "./manual-effects.ts";

const node = (n: number) => ({ id: `n${n}`, grpcAddr: `qq-${n}.internal:9092` });
const nodes = [node(1), node(2), node(3)];

/** Endpoints after a first connection, which reached the node `n1`. */
function reached(configured: string[], effects = new ManualEffects()) {
  const endpoints = new Endpoints(configured, 0, effects.clock);
  assert.equal(endpoints.next(), configured[0]);
  endpoints.reached("n1");
  endpoints.learn(nodes);
  return endpoints;
}

test("with as many endpoints as nodes, the client finds the leader among the endpoints", () => {
  const endpoints = reached(["a:1", "b:1", "c:1"]);
  assert.equal(endpoints.prefer(node(3)), true);
  assert.equal(endpoints.next(), "b:1");
  endpoints.reached("n2");
  assert.equal(endpoints.prefer(node(3)), true);
  assert.equal(endpoints.next(), "c:1");
  endpoints.reached("n3");
  assert.equal(endpoints.prefer(node(1)), true);
  assert.equal(endpoints.next(), "a:1", "where a node was met is known");
});

test("with fewer endpoints, the client uses advertised addresses and avoids those that fail", () => {
  const effects = new ManualEffects();
  const endpoints = reached(["seed:1"], effects);
  assert.equal(endpoints.prefer(node(2)), true);
  assert.equal(endpoints.next(), "qq-2.internal:9092");
  endpoints.failed();
  assert.equal(endpoints.count, 3);
  assert.equal(endpoints.prefer(node(2)), false, "the seed leads to another node");
  assert.equal(endpoints.next(), "seed:1");
  endpoints.reached("n1");
  effects.advance(60_000);
  assert.equal(endpoints.prefer(node(2)), true);
  assert.equal(endpoints.next(), "qq-2.internal:9092");
});

test("a configured endpoint that fails is tried again later", () => {
  const endpoints = new Endpoints(["a:1", "b:1"], 0, new ManualEffects().clock);
  const tried = Array.from({ length: 4 }, () => {
    const next = endpoints.next();
    endpoints.failed();
    return next;
  });
  assert.deepEqual(tried, ["a:1", "b:1", "a:1", "b:1"]);
});

test("after an outage of the whole cluster, the client tries the leader's address at once", () => {
  const endpoints = reached(["service:1"]);
  while (endpoints.count > 1) {
    endpoints.next();
    endpoints.failed();
  }
  assert.equal(endpoints.next(), "service:1");
  endpoints.reached("n1");
  assert.equal(endpoints.prefer(node(2)), true);
  assert.equal(endpoints.next(), "qq-2.internal:9092");
});
