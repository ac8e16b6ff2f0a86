import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { compactJson, parseResponse } from "../../../../src/clients/typescript/http/json-source.ts";

test("the JSON source of a payload and of a result is kept next to the value", () => {
  const payload = '{"account": 1970670598291982290, "price":10.00, "payload": 1e400}';
  const record = `{"taskId":"t","status":"COMPLETED","result": [1.50 , {"result":"}\\"]"}] ,"finishedAt":"c"}`;
  const text = ` {"task" : {"id":"t","payload":${payload}},"result":${record}}\n`;
  const response = parseResponse(text) as Record<"task" | "result", Record<string, unknown>>;
  assert.equal(response.task["payloadText"], payload);
  assert.equal(response.result["resultText"], '[1.50 , {"result":"}\\"]"}]');
  // Fields of other objects get no source.
  assert.deepEqual(response.result["result"], [1.5, { result: '}"]' }]);
});

test("lists and batches keep the source of each item", () => {
  const item = (n: number) => `{"taskId":"t","result":{"result":${n}.0,"finishedAt":"c"}}`;
  const text = `{"results":[${item(1)},{"error":"e"},${item(2)}],"tasks":[],"x":{}}`;
  const { results } = parseResponse(text) as {
    results: { result?: { resultText: string } }[];
  };
  assert.deepEqual(
    results.map(({ result }) => result?.resultText),
    ["1.0", undefined, "2.0"],
  );
});

test("the source of any payload equals what was sent", async () => {
  await fc.assert(
    fc.property(fc.json(), fc.json(), fc.json(), (first, payload, result) => {
      const text = `{"a":${first},"payload":${payload},"status":"x","result":${result},"finishedAt":""}`;
      const response = parseResponse(text) as Record<string, unknown>;
      assert.equal(response["payloadText"], payload);
      assert.equal(response["resultText"], result);
      assert.deepEqual(response["payload"], JSON.parse(payload));
    }),
  );
});

test("a result that looks like a record is not changed", () => {
  const result = '{"payload":1.0,"finishedAt":"x","result":2}';
  // An outcome in a batch or a workflow, a step, and a result record.
  for (const field of ['"taskId":"a","state":"completed"', '"sequence":1', '"finishedAt":"b"']) {
    const parsed = parseResponse(`{${field},"result":${result}}`) as Record<string, unknown>;
    assert.deepEqual([parsed["result"], parsed["resultText"]], [JSON.parse(result), result]);
  }
});

test("invalid JSON is null", () => {
  assert.equal(parseResponse("<html>"), null);
  assert.equal(parseResponse(""), null);
});

test("compact JSON has no whitespace between tokens and keeps every string unchanged", () => {
  assert.equal(compactJson('{ "a b" : [ 1.0,\n "\\" x" ] }'), '{"a b":[1.0,"\\" x"]}');
});
