/**
 * With a huge backlog on one key, another key is served immediately, and the server's memory does
 * not grow with the backlog.
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";

const perCall = 5_000;
/** Maximum server memory in MB, regardless of the backlog. */
const memoryMax = 900;

async function fill(server: Server, count: number, key: string): Promise<void> {
  const producer = createClient({ grpc: `127.0.0.1:${server.ports.grpc}`, timeoutMs: 300_000 });
  for (let from = 0; from < count; from += perCall) {
    const length = Math.min(perCall, count - from);
    const items = Array.from({ length }, (_, i) => ({
      queue: "mail",
      payload: from + i,
      fairnessKey: key,
    }));
    const outcomes = await producer.tasks.enqueueMany(items);
    assert.ok(outcomes.every(({ kind }) => kind !== "rejected"));
  }
  await producer.close();
}

function memoryOf({ pid }: Server): number {
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  return Number(/^RssAnon:\s+(\d+)/mu.exec(status)?.[1]) / 1024;
}

test("ten tasks of a key start within ten rounds behind 1,000,000 of another one", async () => {
  const directory = makeDirectory();
  const server = await startServer(directory.path);
  try {
    await fill(server, 1_000_000, "large");
    await fill(server, 10, "small");
    const http = httpClient(server.url);
    const keys: (string | undefined)[] = [];
    for (let i = 0; i < 21; i++)
      keys.push((await http.workers.claim({ queues: ["mail"] }))?.fairnessKey);
    assert.equal(keys.filter((key) => key === "small").length, 10, keys.join());
    assert.ok(memoryOf(server) < memoryMax, `${memoryOf(server)} MB`);
  } finally {
    server.signal("SIGKILL");
    await server.ended;
    directory.remove();
  }
});
