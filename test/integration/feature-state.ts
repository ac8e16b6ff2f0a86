/** Creates one instance of each feature's state, for tests that check that it is preserved. */
import assert from "node:assert/strict";

/**
 * Creates a schedule, a limit, queue settings, a unique task and a workflow.
 * @param url - returns the current address of the node
 * @returns a check that all are unchanged; it completes the workflow, so it can run only once
 */
export async function createFeatureState(url: () => string): Promise<() => Promise<void>> {
  const call = (method: string, path: string, body?: object) => send(url(), method, path, body);
  await call("PUT", "/schedules/yearly", { queue: "report", payload: 1, cron: "0 0 1 1 *" });
  await call("PUT", "/limits/api", { concurrency: 1 });
  await call("PUT", "/queues/mail", { limits: ["api"], maxAttempts: 7 });
  const unique = { queue: "mail", payload: 1, uniqueKey: "one" };
  const first = await call("POST", "/tasks/unique", unique);
  const step = { queue: "steps", payload: 1 };
  const tasks = [
    { ...step, name: "a" },
    { ...step, name: "b", after: ["a"] },
  ];
  await call("POST", "/workflows", { id: "flow", tasks });
  const paths = ["/schedules/yearly", "/limits/api", "/queues/mail", "/workflows/flow"];
  const readAll = () => Promise.all(paths.map((path) => call("GET", path)));
  const before = await readAll();
  return async () => {
    assert.deepEqual(await readAll(), before);
    assert.equal((await call("POST", "/tasks/unique", unique))["id"], first["id"]);
    for (const name of ["a", "b"]) {
      // No wait: the next task is ready when the response arrives, although its workflow must be
      // read from disk.
      const task = await call("POST", "/tasks/claim", { queues: ["steps"] });
      assert.equal(task["workflowTask"], name);
      const result = { state: "completed", result: 1, leaseToken: task["leaseToken"] };
      await call("POST", `/tasks/${task["id"]}/result`, result);
    }
  };
}

async function send(
  url: string,
  method: string,
  path: string,
  body?: object,
): Promise<Record<string, unknown>> {
  const sent = body && {
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  };
  const response = await fetch(`${url}/v1${path}`, { method, ...sent });
  const text = await response.text();
  assert.ok(response.ok, `${path}: ${text}`);
  return JSON.parse(text);
}
