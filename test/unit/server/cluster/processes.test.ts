import assert from "node:assert/strict";
import { test } from "node:test";
import { mergeExpositions } from "../../../../src/common/platform/merge-expositions.ts";
import { createMetrics } from "../../../../src/common/platform/metrics.ts";
import { processCountOf } from "../../../../src/server/cluster/node-budget.ts";
import { ConfigError, parseConfig } from "../../../../src/server/config/config.ts";
import { createSystemFiles } from "../../../../src/server/config/system-files.ts";

const withRaft = "--raft.enabled --raft.selfId a --raft.peers a=127.0.0.1:7000";

function configOf(flags: string) {
  return parseConfig({ argv: flags.split(" "), env: {}, files: createSystemFiles() }).config;
}

test("the processes are bounded by the shards and the cores, and auto leaves a cluster alone", () => {
  const cases = [
    ["--storage.numShards 4", 8, 1],
    ["--processes auto --storage.numShards 4", 4, 4],
    ["--processes auto --storage.numShards 4", 3, 1],
    ["--processes auto", 8, 1],
    [`--processes auto --storage.numShards 4 ${withRaft}`, 8, 1],
    ["--processes shards --storage.numShards 4", 8, 4],
    ["--processes shards --storage.numShards 64", 8, 8],
    ["--processes shards --storage.numShards 4", 1, 2],
    [`--processes shards --storage.numShards 64 ${withRaft}`, 4, 4],
    ["--processes 3 --storage.numShards 64", 2, 3],
    ["--processes 8 --storage.numShards 2", 8, 2],
  ] as const;
  for (const [flags, cores, expected] of cases) {
    assert.equal(processCountOf(configOf(flags), cores), expected, `${flags} on ${cores}`);
  }
});

test("a hash-routed node cannot run several processes", () => {
  assert.throws(
    () =>
      configOf(
        "--processes shards --hashRouting.enabled --hashRouting.selfId a --hashRouting.nodes a=127.0.0.1:7000",
      ),
    (error) =>
      error instanceof ConfigError && /processes: .* hashRouting/.test(error.problems.join()),
  );
});

test("the metrics of processes add up, except for gauges that describe the node", async () => {
  const texts = [1, 2].map((i) => {
    const metrics = createMetrics();
    metrics.counter("done_total", "Done", { op: "a b" }).add(i);
    metrics.gauge("delay", "Delay").set(i);
    metrics.gauge("streams", "Streams").set(i);
    metrics.histogram("took", "Took", [1]).observe(i);
    metrics.gaugeFrom("term", "Term", () => [{ value: 7, labels: { shard: String(i) } }]);
    return metrics.render();
  });
  const lines = (await mergeExpositions(await Promise.all(texts), new Set(["streams"]))).split(
    "\n",
  );
  assert.deepEqual(
    lines.filter((line) => !line.startsWith("#")),
    [
      'done_total{op="a b"} 3',
      "delay 2",
      "streams 3",
      'took_bucket{le="1"} 1',
      'took_bucket{le="+Inf"} 2',
      "took_sum 3",
      "took_count 2",
      'term{shard="1"} 7',
      'term{shard="2"} 7',
      "",
    ],
  );
  assert.equal(lines.filter((line) => line.startsWith("#")).length, 10);
});
