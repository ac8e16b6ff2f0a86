/**
 * A latency probe: a second client that creates one task at a time over a keep-alive connection
 * while another load runs.
 */
import { HttpConnection } from "./load/http-connection.ts";
import type { Target } from "./load/protocol.ts";
import { LatencyHistogram, type LatencySummary } from "./measure/histogram.ts";
import { sleep } from "./measure/sleep.ts";

/** Pause between creates, so that the probe adds no significant load. */
const pauseMs = 2;
const body = JSON.stringify({ queue: "probe", payload: { n: 1 } });

/** Creates tasks for `ms` and returns a summary of their ack latencies. */
export async function probe(target: Target, ms: number): Promise<LatencySummary> {
  const connection = new HttpConnection(target.http, target.token);
  const histogram = new LatencyHistogram();
  const end = performance.now() + ms;
  while (performance.now() < end) {
    const sent = performance.now();
    const status = await new Promise<number>((resolve) => {
      connection.post("/v1/tasks", body, resolve);
    });
    if (status !== 202) throw new Error(`the probe was rejected: ${status}`);
    histogram.record((performance.now() - sent) * 1000);
    await sleep(pauseMs);
  }
  connection.close();
  return histogram.summary();
}
