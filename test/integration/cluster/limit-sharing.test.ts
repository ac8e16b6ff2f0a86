/** Queues whose workers use different nodes share a limit by priority, and then in turn. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { Cluster } from "./cluster.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

test("queues with workers on different nodes share a limit across four shards", async () => {
  cluster = await Cluster.start({ shards: 4 });
  await cluster.balanced();
  const http = httpClient(cluster.nodes.map(({ url }) => url));
  await http.limits.set("api", { rate: 8, periodSeconds: 2 });
  const starts: string[] = [];
  const fill = (queue: string, length: number, priority: number) =>
    http.tasks.enqueueMany(
      Array.from({ length }, (_, i) => ({ queue, payload: i, priority, fairnessKey: `k${i % 8}` })),
    );
  const countOf = (queue: string) => starts.filter((one) => one === queue).length;
  /** Returns the starts of the backlog between the queue's first and last task. */
  const overtakers = async (queue: string, priority: number) => {
    await fill(queue, 30, priority);
    await cluster.until(queue, async () => (countOf(queue) === 30 ? true : null));
    return starts.lastIndexOf(queue) - starts.indexOf(queue) + 1 - 30;
  };
  for (const [i, queue] of ["backlog", "equal", "urgent"].entries()) {
    await http.queues.set(queue, { limits: ["api"] });
    const worker = createClient({ grpc: `127.0.0.1:${cluster.nodes[i]?.ports.grpc}` }).createWorker(
      { queues: [queue], concurrency: 10, handler: () => void starts.push(queue) },
    );
    await worker.start();
    cluster.onStop(() => void worker.stop({ graceSeconds: 0 }));
  }
  await fill("backlog", 500, 0);
  const [urgent, equal] = [await overtakers("urgent", 9), await overtakers("equal", 0)];
  // Demand reaches the other nodes with a delay, so the order is not exact.
  assert.ok(urgent <= 15, `${urgent} tasks overtook those of higher priority`);
  assert.ok(equal >= 8 && equal <= 75, `${equal} tasks of the backlog started beside 30`);
});
