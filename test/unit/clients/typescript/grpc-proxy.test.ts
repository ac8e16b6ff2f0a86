import assert from "node:assert/strict";
import { test } from "node:test";
import { usesProxy } from "../../../../src/clients/typescript/grpc/stream.ts";

test("an HTTP proxy is not used for streams", () => {
  const env = { http_proxy: "http://proxy:3128", https_proxy: "http://proxy:3128" };
  assert.equal(usesProxy("queue.internal:9092", env), false);
});

test("a gRPC proxy is used, except for loopback addresses", () => {
  const env = { grpc_proxy: "http://proxy:3128" };
  assert.equal(usesProxy("queue.internal:9092", env), true);
  for (const own of ["127.0.0.1:9092", "localhost:9092", "[::1]:9092"]) {
    assert.equal(usesProxy(own, env), false, own);
  }
});
