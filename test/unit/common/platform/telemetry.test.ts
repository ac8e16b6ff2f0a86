import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test } from "node:test";
import { DataPointType } from "@opentelemetry/sdk-metrics";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { LogFields, Logger } from "../../../../src/common/base/effects.ts";
import { toOtelMetrics } from "../../../../src/common/platform/exposition-data.ts";
import { createMetrics } from "../../../../src/common/platform/metrics.ts";
import { createClock, createTimers } from "../../../../src/common/platform/system.ts";
import { startTelemetry } from "../../../../src/common/platform/telemetry.ts";

const interval = { startTime: [1, 0], endTime: [2, 0] } as {
  startTime: [number, number];
  endTime: [number, number];
};

test("the exposition's metrics keep their names, labels and values", async () => {
  const registry = createMetrics();
  registry.counter("a_total", "Counts a", { op: "x" }).add(3);
  registry.gaugeFrom("b", "Shows b", () => [{ value: -1.5, labels: { queue: 'q"\\\n' } }]);
  for (const value of [0.5, 1.5, 9]) {
    registry.histogram("c_seconds", "Measures c", [1, 2], { op: "y" }).observe(value);
  }
  const metrics = toOtelMetrics(await registry.render(), interval);
  const shown = metrics.map(({ descriptor, dataPointType, dataPoints }) => {
    const [point] = dataPoints;
    const { name, description } = descriptor;
    return [name, description, dataPointType, point?.attributes, point?.value];
  });
  const buckets = { boundaries: [1, 2], counts: [1, 1, 1] };
  assert.deepEqual(shown, [
    ["a_total", "Counts a", DataPointType.SUM, { op: "x" }, 3],
    [
      "c_seconds",
      "Measures c",
      DataPointType.HISTOGRAM,
      { op: "y" },
      { buckets, sum: 11, count: 3 },
    ],
    ["b", "Shows b", DataPointType.GAUGE, { queue: 'q"\\\n' }, -1.5],
  ]);
});

test("a collector is reached without the web proxy, a failing one is logged, and an unresponsive one does not delay shutdown", async (t) => {
  const requested: unknown[] = [];
  const receiver = createServer((request, response) => {
    requested.push(request.url);
    if (request.url !== "/v1/traces") return;
    response.statusCode = 404;
    response.end();
  });
  await new Promise<void>((resolve) => receiver.listen(0, "127.0.0.1", resolve));
  const { port } = receiver.address() as { port: number };
  // A proxy would get absolute URLs.
  const { env } = process;
  process.env = { ...env, http_proxy: `http://127.0.0.1:${port}`, no_proxy: "", NO_PROXY: "" };
  t.after(() => {
    process.env = env;
    receiver.close();
    receiver.closeAllConnections();
  });
  const warnings: (LogFields | undefined)[] = [];
  const logger = { warn: (_: string, fields?: LogFields) => warnings.push(fields) };
  const telemetry = startTelemetry(
    {
      clock: createClock(),
      timers: createTimers(),
      logger: logger as Partial<Logger> as Logger,
      renderMetrics: async () => "",
    },
    {
      endpoint: `http://127.0.0.1:${port}`,
      protocol: "http/protobuf",
      serviceName: "",
      nodeId: "n1",
      version: "0",
      hasTraces: true,
      metricsSeconds: 60,
    },
  );
  const traces = [`00-${"a".repeat(32)}-${"b".repeat(16)}-01`];
  const work = { operation: "create", queue: "mail", traces, tasks: 1, rejected: 0 } as const;
  telemetry.tracer?.record({ ...work, durationMs: 1 });
  const startedMs = performance.now();
  await telemetry.stop();
  assert.ok(performance.now() - startedMs < constants.telemetryStopMs + 1000);
  assert.deepEqual(
    warnings.map((fields) => fields?.["signal"]),
    ["traces"],
  );
  assert.deepEqual(requested.sort(), ["/v1/metrics", "/v1/traces"]);
});
