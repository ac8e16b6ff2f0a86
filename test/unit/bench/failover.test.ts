import assert from "node:assert/strict";
import { test } from "node:test";
import { longestGap, modeNames } from "../../../bench/failover/modes.ts";
import { parseFailoverOptions } from "../../../bench/failover/options.ts";

test("defaults to twenty trials of every mode, under load", () => {
  const { modes, trials, shards, hasLoad, name } = parseFailoverOptions([]);
  assert.deepEqual(modes, modeNames);
  assert.deepEqual([trials, shards, hasLoad, name], [20, 1, true, "failover"]);
});

for (const args of [
  ["--mode", "murder"],
  ["--trials", "0"],
  ["--trials", "1.5"],
  ["--shards", "257"],
  ["--name", "../x"],
  ["--unknown"],
]) {
  test(`bench/failover.ts rejects ${args.join(" ")}`, () => {
    assert.throws(() => parseFailoverOptions(args));
  });
}

test("finds the longest gap between consecutive acks", () => {
  assert.equal(longestGap([1, 2, 9, 10]), 7);
  assert.equal(longestGap([5]), 0);
  assert.equal(longestGap([]), 0);
});
