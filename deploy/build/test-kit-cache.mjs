/**
 * Writes V8's code cache for the node of the test kit, after running a task through it, so that the
 * cache holds the functions that a test needs. It halves the time of the first start.
 */
import { writeFileSync } from "node:fs";
import { loadBundle } from "./lazy-module.mjs";

const file = process.argv[2];
const { script, exports } = loadBundle(file);
const node = new exports.TestNode({
  clock: { wallMs: () => Date.UTC(2030, 0), monotonicMs: () => 1 },
  timers: { after: () => ({ cancel: () => undefined }), soon: setImmediate },
  random: { fill: (bytes) => bytes.fill(1), unit: () => 0 },
  port: 1,
});

async function send(method, path, body) {
  const { signal } = new AbortController();
  const request = { method, path, headers: {}, body: JSON.stringify(body), signal };
  const { status, text } = await node.send(request);
  if (status >= 300) throw new Error(`${path}: ${text}`);
  return JSON.parse(text);
}

await node.start();
while (!node.isReady) await new Promise(setImmediate);
const { id } = await send("POST", "/v1/tasks", { queue: "mail", payload: {} });
const { leaseToken } = await send("POST", "/v1/tasks/claim", { queues: ["mail"] });
await send("POST", `/v1/tasks/${id}/result`, { state: "completed", leaseToken, result: {} });
await send("GET", `/v1/tasks/${id}/result`);
writeFileSync(`${file}.cache`, script.createCachedData());
