import assert from "node:assert/strict";
import { test } from "node:test";
import { splitResult, withArtifacts } from "../../../../src/common/base/task/artifacts.ts";

test("artifacts round-trip with their result, and plain results are unchanged", () => {
  const artifacts = '[{"name":"é.pdf","url":"https://x/é"}]';
  for (const result of [Buffer.from('{"a":"}"}'), null]) {
    const kept = withArtifacts(artifacts, result);
    JSON.parse(kept.toString());
    const found = splitResult(kept);
    assert.equal(found.artifacts, artifacts);
    assert.equal(found.result?.toString(), result?.toString());
  }
  const others = ["", "1", '{"$artifacts:3":1}', '{"$artifacts:x":[],"$result":1}', '{"$a":1}'];
  for (const text of others) {
    const { artifacts: none, result } = splitResult(Buffer.from(text));
    assert.deepEqual([none, result?.toString()], ["", text]);
  }
  assert.equal(splitResult(null).result, null);
});
