/**
 * Tasks of 20 steps, a sleep and two signals each, while workers and leaders are killed. STEP_TASKS
 * sets their number, which is 1,000 in the nightly run.
 */
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { createClient, type TaskHandle } from "../../../src/clients/typescript/index.ts";
import { Cluster } from "../cluster/cluster.ts";
import { startChild } from "../storage-probes/machine.ts";

const tasks = Number(
  process.env["STEP_TASKS"] ?? (process.env["TEST_NIGHTLY"] === "1" ? 1000 : 60),
);
const steps = 20;
const rounds = tasks < 1000 ? 2 : 6;
const options = {
  maxAttempts: 100,
  maxCrashes: 100,
  backoffPolicy: "fixed",
  backoffSeconds: 0.01,
} as const;

interface Outcome {
  /** The lease token under which each step's stored result was computed. */
  readonly tokens: readonly number[];
  readonly signals: readonly unknown[];
}

/** Sends a signal twice. The promise never rejects, since it is awaited much later. */
async function sendTwice(handle: TaskHandle, number: number): Promise<unknown> {
  const send = () => handle.signal("go", number, { signalId: String(number) });
  return send()
    .then(send)
    .then(({ duplicate }) => duplicate, String);
}

/** Signals all tasks, a few at a time. A thousand concurrent requests would starve a small machine. */
async function signalAll(handles: readonly TaskHandle[], number: number): Promise<unknown[]> {
  const outcomes: unknown[] = [];
  const remaining = handles.values();
  const sendNext = async () => {
    for (const handle of remaining) outcomes.push(await sendTwice(handle, number));
  };
  await Promise.all(Array.from({ length: 16 }, sendNext));
  return outcomes;
}

test("every task finishes, no stored step runs again, and no signal is lost", {
  timeout: 900_000,
}, async (t) => {
  const cluster = await Cluster.start({ shards: 2 });
  const urls = cluster.nodes.map(({ url }) => url);
  const client = createClient(urls, { timeoutMs: 120_000 });
  const journal = join(cluster.root, "journal");
  writeFileSync(journal, "");
  const runs = () => readFileSync(journal, "utf8").split("\n").slice(0, -1);
  const startWorker = () => startChild("../steps/killed-child.ts", [urls.join(), journal]);
  const workers = [startWorker(), startWorker()];
  t.after(async () => {
    for (const worker of workers) worker.process.kill("SIGKILL");
    await client.close();
    await cluster.stop();
  });
  const handles = await Promise.all(
    Array.from({ length: tasks }, () => client.tasks.enqueue("job", { steps }, options)),
  );
  const firstSignals = signalAll(handles, 1);
  let secondSignals: Promise<unknown[]> = Promise.resolve([]);

  for (let round = 1; round <= rounds; round++) {
    const due = (tasks * (steps - 2) * round) / (rounds + 1);
    await cluster.until("progress", async () => runs().length >= due || null, 300_000);
    workers.shift()?.process.kill("SIGKILL");
    workers.push(startWorker());
    const leader = await cluster.leader(round % 2);
    if (round === rounds) {
      await firstSignals;
      secondSignals = signalAll(handles, 2);
    }
    await leader.kill();
    await leader.start();
  }

  assert.deepEqual(new Set([...(await firstSignals), ...(await secondSignals)]), new Set([true]));
  const outcomes = new Map<string, Outcome>();
  for (const handle of handles) {
    const outcome = (await handle.result()) as Outcome;
    assert.deepEqual([outcome.tokens.length, outcome.signals], [steps, [1, 2]]);
    assert.equal((await client.tasks.steps(handle.id)).signals.length, 0);
    outcomes.set(handle.id, outcome);
  }
  const repeated = runs().filter((line) => {
    const [id = "", step, token] = line.split(" ");
    return !(Number(token) <= (outcomes.get(id)?.tokens[Number(step)] ?? 0));
  });
  assert.deepEqual(repeated, []);
  t.diagnostic(`${tasks} tasks; ${runs().length - tasks * steps} interrupted steps ran again`);
});
