/** Handlers that block the event loop beyond the initial lease and the server's ping timeout. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { type Client, createClient } from "../../../src/clients/typescript/index.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";

const program = fileURLToPath(new URL("blocking-child.mjs", import.meta.url));
const long = { seconds: 40 };
const short = { seconds: 0 };

interface Situation {
  readonly transport?: "http";
  readonly worker?: object;
  readonly queue?: object;
  readonly payloads: readonly object[];
  /** Whether another task is enqueued while the worker is blocked. */
  readonly isJoined?: boolean;
}

const situations: Readonly<Record<string, Situation>> = {
  "with sibling tasks": { payloads: [long, short, short] },
  "with prefetched tasks": { worker: { concurrency: 1, prefetch: 5 }, payloads: [long, short] },
  "in a last attempt": { queue: { maxAttempts: 1 }, payloads: [long, short] },
  "under the queue's lease": { queue: { leaseSeconds: 50 }, payloads: [long] },
  "several times in a row": {
    worker: { leaseSeconds: 20 },
    payloads: [{ seconds: 14 }, { seconds: 14 }, { seconds: 14 }],
  },
  "while a claim is outstanding": { payloads: [{ ...long, before: 0.2 }], isJoined: true },
  "over HTTP": { transport: "http", payloads: [{ ...long, before: 0.2 }], isJoined: true },
};

describe("each task runs once if a handler blocks", { concurrency: true, timeout: 200_000 }, () => {
  const directory = makeDirectory();
  let server: Server;
  let client: Client;
  before(async () => {
    server = await startServer(directory.path);
    client = createClient(server.url);
  });
  after(async () => {
    await client.close();
    server.signal("SIGKILL");
    await server.ended;
    directory.remove();
  });

  for (const [i, [name, situation]] of Object.entries(situations).entries()) {
    test(name, async (t) => {
      const queue = `reports-${i}`;
      await client.queues.set(queue, { backoffSeconds: 0.1, ...situation.queue });
      const enqueue = (payload: object) => client.tasks.enqueue(queue, payload);
      const handles = await Promise.all(situation.payloads.map(enqueue));
      const options = JSON.stringify({ queues: [queue], ...situation.worker });
      const args = [program, server.url, situation.transport ?? "grpc", options];
      const child = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "inherit"] });
      t.after(() => child.kill("SIGKILL"));
      const runs: string[] = [];
      child.stdout.on("data", (text) => runs.push(...String(text).trim().split("\n")));
      await once(child.stdout, "data");
      if (situation.isJoined) handles.push(await enqueue(short));
      await client.createWorker({ queues: [queue], handler: ({ id }) => runs.push(id) }).start();
      await Promise.all(handles.map((handle) => handle.result()));
      assert.deepEqual(runs.sort(), handles.map(({ id }) => id).sort());
    });
  }
});
