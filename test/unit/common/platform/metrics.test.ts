import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { createMetrics } from "../../../../src/common/platform/metrics.ts";
import {
  parseProcStatus,
  readResidentMemory,
  startProcessMetrics,
} from "../../../../src/common/platform/process-metrics.ts";

test("counters, gauges and histograms are rendered with their labels", async () => {
  const metrics = createMetrics();
  const ok = metrics.counter("t_requests_total", "Requests", { class: "2xx" });
  metrics.counter("t_requests_total", "Requests", { class: "5xx" });
  ok.add(2);
  ok.add(3);
  metrics.gauge("t_depth", "Depth").set(7);
  metrics.histogram("t_seconds", "Seconds", [0.1, 1]).observe(0.5);
  const text = await metrics.render();
  assert.match(text, /^t_requests_total\{class="2xx"\} 5$/mu);
  assert.match(text, /^t_requests_total\{class="5xx"\} 0$/mu);
  assert.match(text, /^t_depth 7$/mu);
  assert.match(text, /^t_seconds_bucket\{le="0.1"\} 0$/mu);
  assert.match(text, /^t_seconds_bucket\{le="1"\} 1$/mu);
  assert.match(await metrics.render(), /^t_requests_total\{class="2xx"\} 5$/mu);
});

test("the same name and labels give the same counter", async () => {
  const metrics = createMetrics();
  metrics.counter("t_total", "T", { a: "1" }).add(1);
  metrics.counter("t_total", "T", { a: "1" }).add(1);
  assert.match(await metrics.render(), /^t_total\{a="1"\} 2$/mu);
});

test("a collected gauge shows only the current values of its source", async () => {
  const metrics = createMetrics();
  let samples = [{ value: 1, labels: { shard: "0" } }];
  metrics.gaugeFrom("t_lag", "Lag", () => samples);
  assert.match(await metrics.render(), /^t_lag\{shard="0"\} 1$/mu);
  samples = [{ value: 2, labels: { shard: "1" } }];
  const text = await metrics.render();
  assert.match(text, /^t_lag\{shard="1"\} 2$/mu);
  assert.doesNotMatch(text, /shard="0"/u);
  samples = [];
  assert.doesNotMatch(await metrics.render(), /shard=/u);
});

test("collected counters and histograms have their own types, and buckets are cumulated", async () => {
  const metrics = createMetrics();
  metrics.counterFrom("t_events_total", "Events", () => [{ value: 3, labels: { queue: 'a"b' } }]);
  metrics.histogramFrom("t_took_seconds", "Took", [0.1, 1], () => [
    { labels: { queue: "a" }, counts: [2, 1, 4], sum: 9.5 },
  ]);
  const text = await metrics.render();
  assert.match(text, /^# TYPE t_events_total counter\nt_events_total\{queue="a\\"b"\} 3$/mu);
  assert.match(text, /^# TYPE t_took_seconds histogram$/mu);
  const rows = text.split("\n").filter((line) => line.startsWith("t_took"));
  assert.deepEqual(rows, [
    't_took_seconds_bucket{queue="a",le="0.1"} 2',
    't_took_seconds_bucket{queue="a",le="1"} 3',
    't_took_seconds_bucket{queue="a",le="+Inf"} 7',
    't_took_seconds_sum{queue="a"} 9.5',
    't_took_seconds_count{queue="a"} 7',
  ]);
});

test("the number of label sets of one metric is bounded", () => {
  const metrics = createMetrics();
  for (let i = 0; i < constants.metricSeries; i++) metrics.gauge("t", "T", { i: String(i) });
  assert.throws(() => metrics.gauge("t", "T", { i: "one more" }), /series of one metric/u);
});

test("a name can have only one kind of metric", () => {
  const metrics = createMetrics();
  metrics.gauge("t", "T");
  assert.throws(() => metrics.counter("t", "T"), /one metric has one kind/u);
});

test("resident memory is divided into anonymous, shared and mapped memory", () => {
  const status = "VmRSS:\t   700 kB\nRssAnon:\t     400 kB\nRssFile:\t 250 kB\nRssShmem:\t 50 kB\n";
  assert.deepEqual(parseProcStatus(status), {
    anonymous: 400 * 1024,
    shared: 50 * 1024,
    mappedFiles: 250 * 1024,
  });
  assert.ok(readResidentMemory().anonymous > 1024 * 1024);
});

test("process metrics are rendered, and a blocked event loop shows in them", async () => {
  const metrics = createMetrics();
  const measured = startProcessMetrics(metrics);
  const turn = () => new Promise<void>((resolve) => setTimeout(resolve, 5));
  await turn();
  const started = performance.now();
  while (performance.now() - started < 60);
  await turn();
  const text = await metrics.render();
  const longest = /^quorumq_event_loop_delay_seconds\{stat="max"\} (.+)$/mu.exec(text)?.[1];
  assert.ok(Number(longest) >= 0.04, `max ${longest}`);
  assert.match(text, /^quorumq_process_resident_bytes\{kind="anonymous"\} [1-9]/mu);
  assert.match(text, /^quorumq_process_cpu_seconds\{mode="user"\} /mu);
  measured.close();
});
