/** POST, PUT and DELETE /admin/members, POST /admin/leader/transfer. */
import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import type { LogFields } from "../../../../../src/common/base/effects.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { closeAll, type Harness, startHttp } from "./harness.ts";

let edge: Harness;

beforeEach(async () => {
  edge = await startHttp();
});
afterEach(closeAll);

/** The audit lines of admin actions, without time, request id and user. */
function audited(): LogFields[] {
  return edge
    .debugLines()
    .filter((line) => line["text"] === "admin action")
    .map(({ time: _, level: __, text: ___, requestId, subject, tenant, ...fields }) => {
      assert.match(String(requestId), /^[0-9a-f]{8}-/);
      assert.deepEqual([subject, tenant], ["anonymous", "default"]);
      return fields;
    });
}

describe("members", () => {
  test("are added with their addresses, and the response is the membership", async () => {
    const body = { id: "n4", raft: "10.0.0.4:7000", http: "http://q4:8080", grpc: "q4:9092" };
    const { status, body: response } = await edge.send("POST", "/v1/admin/members", body);
    assert.equal(status, 200);
    assert.deepEqual(response, { voters: ["n1"], learners: ["n4"] });
    const { raft, http, grpc } = body;
    assert.deepEqual(edge.members.calls, [["add", { nodeId: "n4", raft, http, grpc }]]);
    const line = { action: "member add", member: "n4", voters: "n1", learners: "n4" };
    assert.deepEqual(audited(), [line]);
  });

  test("get a new address, which must have a valid port", async () => {
    const put = (raft: string) => edge.send("PUT", "/v1/admin/members/n2", { raft });
    assert.equal((await put("10.0.1.2:7000")).status, 200);
    assert.equal((await put("10.0.1.2:70000")).status, 400);
    assert.deepEqual(edge.members.calls, [["update", "n2", "10.0.1.2:7000"]]);
  });

  test("are removed by name", async () => {
    const { status } = await edge.send("DELETE", "/v1/admin/members/n2");
    assert.equal(status, 200);
    assert.deepEqual(edge.members.calls, [["remove", "n2", false]]);
    assert.deepEqual(
      audited().map(({ action, member }) => [action, member]),
      [["member remove", "n2"]],
    );
  });

  test("are removed by force only on request", async () => {
    assert.equal((await edge.send("DELETE", "/v1/admin/members/n2?force=yes")).status, 400);
    await edge.send("DELETE", "/v1/admin/members/n2?force=true");
    assert.deepEqual(edge.members.calls, [["remove", "n2", true]]);
  });

  test("transfer leadership: of all shards, or of one shard to a given member", async () => {
    await edge.send("POST", "/v1/admin/leader/transfer");
    await edge.send("POST", "/v1/admin/leader/transfer", { shard: 2, to: "n3" });
    assert.deepEqual(edge.members.calls, [
      ["transfer", null, null],
      ["transfer", 2, "n3"],
    ]);
    assert.deepEqual(
      audited().map(({ action, shard, member }) => [action, shard, member]),
      [
        ["leader transfer", "all", "any"],
        ["leader transfer", 2, "n3"],
      ],
    );
  });

  for (const [name, body, field] of [
    ["without a name", { raft: "10.0.0.4:7000" }, "id"],
    ["without an address", { id: "n4" }, "raft"],
    ["with a path in its name", { id: "../n4", raft: "10.0.0.4:7000" }, "id"],
    ["with no port", { id: "n4", raft: "10.0.0.4" }, "raft"],
    ["with a port over 65535", { id: "n4", raft: "10.0.0.4:70000" }, "raft"],
    ["with a URL that has a path", { id: "n4", raft: "h:1", http: "http://h/x" }, "http"],
    ["with an unknown field", { id: "n4", raft: "h:1", weight: 1 }, "weight"],
  ] as const) {
    test(`reject ${name}`, async () => {
      const { status, body: response } = await edge.send("POST", "/v1/admin/members", body);
      assert.equal(status, 400);
      assert.equal(response["code"], "invalid_argument");
      assert.equal(response["field"], field);
      assert.deepEqual(edge.members.calls, []);
    });
  }

  test("report why a change is rejected", async () => {
    edge.members.response = () =>
      Promise.reject(new QueueError("overloaded", "another change is under way"));
    const { status, body } = await edge.send("DELETE", "/v1/admin/members/n2");
    assert.equal(status, 503);
    assert.equal(body["code"], "overloaded");
    assert.deepEqual(audited(), [{ action: "member remove", member: "n2", code: "overloaded" }]);
  });
});
