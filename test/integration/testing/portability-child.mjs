/**
 * Uses the test kit, `quorumq dev` and the SDK in a project that has both packages. It needs nothing
 * else, so that the workflow can run it on macOS and Windows. portability.test.ts runs it on Linux.
 */
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { createClient, defineTask } from "quorumq";

const double = defineTask({
  name: "double",
  async handler(n, { step }) {
    await step.sleep("wait", "1ms");
    return step.run("multiply", () => 2 * n);
  },
});
export const sandboxed = ["thread", "process"].map((kind) =>
  defineTask({
    name: kind,
    sandbox: { kind, module: import.meta.url, memoryMb: 256 },
    handler: (n) => 2 * n,
  }),
);
export const [inThread, inProcess] = sandboxed;

async function useTestKit() {
  const { createTestServer } = await import("quorumq-server/testing");
  const server = await createTestServer({ tasks: [double] });
  const handle = await server.client.tasks.enqueue(double, 1, { delaySeconds: "1h" });
  await server.advance("1d");
  assert.equal(await handle.result(), 2);
  await server.close();
  console.log("the test kit works");
}

async function useSdk(url) {
  const client = createClient(url);
  const tasks = [double, ...sandboxed];
  await client.createWorker({ tasks }).start();
  for (const task of tasks) {
    const handle = await client.tasks.enqueue(task, 2, { maxAttempts: 1 });
    assert.equal(await handle.result(), 4);
  }
  await client.close();
  console.log("the SDK works");
}

async function useCluster() {
  const manifest = createRequire(import.meta.url).resolve("quorumq-server/package.json");
  const main = manifest.replace(/package\.json$/, "dist/main.cjs");
  const args = [main, "dev", "--port", "0", "--json"];
  const dev = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "inherit"] });
  const exited = once(dev, "exit");
  try {
    const [line] = await Promise.race([once(createInterface(dev.stdout), "line"), exited]);
    assert.equal(typeof line, "string", `quorumq dev has exited with ${line}`);
    const { url } = JSON.parse(line);
    await useSdk(url);
    const headers = { accept: "text/html" };
    for (const path of ["/", "/health", "/metrics"])
      assert.equal((await fetch(url + path, { headers })).status, 200, path);
    execFileSync(process.execPath, [main, "--url", url, "task", "list"]);
  } finally {
    dev.kill();
    await exited;
  }
  console.log("quorumq dev works");
}

// Sandboxes import this file too.
if (process.argv[1]?.endsWith("portability-child.mjs")) {
  await useTestKit();
  await useCluster();
}
