/**
 * Steps over real HTTP, with one process per shard, so that commands, results and queries pass
 * through their wire formats.
 */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { Body } from "../../unit/server/features/steps/harness.ts";
import { Tenant } from "../attacks/tenant.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";

const directory = makeDirectory();
let server: Server;
let tenant: Tenant;

before(async () => {
  const env = { QUORUMQ_STORAGE_NUM_SHARDS: "2", QUORUMQ_PROCESSES: "shards" };
  server = await startServer(directory.path, env);
  tenant = new Tenant(server.url, "none");
});
after(async () => {
  tenant.close();
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

const send = (endpoint: string, body?: object) => tenant.read<Body>(endpoint, body);

async function claim(queue: string): Promise<Body> {
  for (;;) {
    const task = await send("POST /tasks/claim", { queues: [queue], waitSeconds: 5 });
    if (task.id !== undefined) return task;
  }
}

async function change({ id: taskId, leaseToken }: Body, ...parts: object[]) {
  const items = parts.map((part) => ({ taskId, leaseToken, ...part }));
  return (await send("POST /tasks/steps", { items })).results;
}

/** The longest name, all of whose characters a path must escape. */
const name = "/% ?".repeat(32);
const result = "x".repeat(2 ** 20 - 2);

// These keys have their homes in both shards.
for (const fairnessKey of ["a", "b", "c", "d"]) {
  test(`a task with the key ${fairnessKey} stores, waits, invokes and is retried`, async () => {
    const queue = `q-${fairnessKey}`;
    const { id } = await send("POST /tasks", {
      queue,
      payload: 1,
      fairnessKey,
      idempotencyKey: queue,
    });
    const results = await change(
      await claim(queue),
      { op: "save", name, result },
      { op: "save", name: "over", result: `${result}x` },
      { op: "sleep", name, durationSeconds: "1h" },
      { op: "wait", name: "go", timeoutSeconds: "1d" },
      { op: "invoke", name: "kid", task: { queue: `${queue}.kids`, payload: [1], tags: ["t"] } },
      { op: "suspend", names: ["go"] },
    );
    assert.deepEqual(
      results.map(({ code, step }) => code ?? step?.state),
      [undefined, "payload_too_large", "invalid_argument", "waiting", "waiting", undefined],
    );
    const { tasks } = await send(`GET /tasks?queue=${queue}`);
    for (const task of [await send(`GET /tasks/${id}`), tasks[0]]) {
      assert.deepEqual([task?.["waitsFor"], task?.["hasSteps"]], ["signal", true]);
    }
    assert.equal(
      (await send(`GET /tasks/${id}/steps/${encodeURIComponent(name)}`))["result"],
      result,
    );
    const child = await claim(`${queue}.kids`);
    assert.deepEqual([child["parentId"], child["payload"]], [id, [1]]);
    await send(`POST /tasks/${child.id}/result`, { state: "completed", result: 7 });
    await send("POST /signals", { idempotencyKey: queue, name: "go", payload: { by: "ada" } });
    const lease = await claim(queue);
    const [loaded] = await change(lease, { op: "load" });
    assert.deepEqual(
      loaded?.steps.map((step) => step["result"]),
      [result, 7, { by: "ada" }],
    );
    await send(`POST /tasks/${id}/result`, { state: "completed" });
    assert.equal(
      (await send(`POST /tasks/${id}/retry`, { fromStep: "go", repeat: true })).state,
      "ready",
    );
    assert.equal((await send(`GET /tasks/${id}/steps`)).steps.length, 1);
  });
}
