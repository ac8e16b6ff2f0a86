/** Checks the order of keys against a log kept by the workers, while leaders and workers die. */
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterEach, test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { homeShardOfKey } from "../../../src/common/base/task/home-shard.ts";
import { httpClient } from "../../http-client.ts";
import { type Child, startChild } from "../storage-probes/machine.ts";
import { Cluster, type ClusterSetup } from "./cluster.ts";

const keys = 1000;
const tasksPerKey = 20;
const kills = 4;
const withinMs = 240_000;

let cluster: Cluster;

afterEach(() => cluster.stop());

const endpoints = () => cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);

async function begin(setup: ClusterSetup) {
  cluster = await Cluster.start(setup);
  const http = httpClient(cluster.nodes.map(({ url }) => url));
  const retries = { maxAttempts: 100, backoffPolicy: "fixed", backoffSeconds: 0.05 } as const;
  const set = () => http.queues.set("ledger", { ordered: true, ...retries }).catch(() => null);
  await cluster.until("the queue is ordered", set);
  return http;
}

/** Enqueues without awaiting in between, with idempotency keys for a third of the tasks. */
async function produce(from: number, to: number): Promise<void> {
  const producer = createClient({ grpc: endpoints(), timeoutMs: withinMs });
  const calls: Promise<unknown>[] = [];
  for (let number = from; number < to; number++) {
    for (let i = 0; i < keys; i++) {
      const repeatable = number % 3 === 0 && { idempotencyKey: `${i}/${number}` };
      calls.push(producer.tasks.enqueue("ledger", number, { fairnessKey: `k${i}`, ...repeatable }));
    }
  }
  await Promise.all(calls);
  await producer.close();
}

interface Attempt {
  readonly number: number;
  readonly token: number;
  readonly isOk: boolean;
}

/** Returns each key's attempts, without those that a lease token check would have rejected. */
function readLog(log: string): Map<string, Attempt[]> {
  const byKey = new Map<string, Attempt[]>();
  for (const line of readFileSync(log, "utf8").split("\n").slice(0, -1)) {
    const [key = "", number, token, outcome] = line.split(" ");
    const attempts = byKey.get(key) ?? [];
    byKey.set(key, attempts);
    if (Number(token) < (attempts.at(-1)?.token ?? 0)) continue;
    attempts.push({ number: Number(number), token: Number(token), isOk: outcome === "ok" });
  }
  return byKey;
}

test("1,000 keys stay in order while attempts fail, and leaders and workers are killed", async (t) => {
  const http = await begin({ shards: 4 });
  const log = join(cluster.root, "attempts.log");
  writeFileSync(log, "");
  const startWorker = (): Child => {
    const child = startChild("../cluster/ordered-child.ts", [endpoints().join(), log]);
    cluster.onStop(() => void child.process.kill("SIGKILL"));
    return child;
  };
  const workers = [startWorker(), startWorker()];
  const logged = () => readFileSync(log, "utf8").split("\n").length;
  for (let round = 0; round < kills; round++) {
    const before = logged();
    const share = tasksPerKey / kills;
    const produced = produce(round * share, (round + 1) * share);
    await cluster.until("tasks run", async () => logged() > before + 500 || null, withinMs);
    const leader = await cluster.leader(round % 4);
    workers.shift()?.process.kill("SIGKILL");
    await leader.kill();
    workers.push(startWorker());
    await produced;
    await leader.start();
  }
  const isEmpty = async () => {
    const queue = await http.queues.get("ledger").catch(() => null);
    return (queue && queue.ready + queue.delayed + queue.leased === 0) || null;
  };
  await cluster.until("all tasks have completed", isEmpty, withinMs);
  const byKey = readLog(log);
  assert.equal(byKey.size, keys);
  for (const [key, attempts] of byKey) {
    // A task runs again if its worker died before it could settle. Only a success lets the next run.
    let last = { number: -1, isOk: true };
    for (const attempt of attempts) {
      const isNext = last.isOk && attempt.number === last.number + 1;
      assert.ok(isNext || attempt.number === last.number, `${key}: ${JSON.stringify(attempts)}`);
      last = attempt;
    }
    assert.deepEqual([last.number, last.isOk], [tasksPerKey - 1, true], key);
  }
  const kept = [...byKey.values()].flat().length;
  t.diagnostic(
    `${keys * tasksPerKey} tasks, ${logged() - 1} attempts, ${logged() - 1 - kept} fenced`,
  );
});

for (const [mode, setup] of [
  ["Raft", { shards: 3 }],
  ["hash routing", { hashed: true }],
] as const) {
  test(`with ${mode}, an idempotency key is found whichever shard its task's key chose`, async () => {
    const http = await begin(setup);
    const [first = "", ...others] = [0, 1, 2].map((shard) =>
      [..."abcdefgh"].find((key) => homeShardOfKey(key, 3) === shard),
    );
    for (const idempotencyKey of ["1", "2", "3", "4", "5", "6"]) {
      const create = (key = "") =>
        http.tasks.enqueue("ledger", 1, { fairnessKey: key, idempotencyKey });
      const { id } = await create(first);
      for (const key of [...others, first]) assert.equal((await create(key)).id, id);
      assert.equal((await http.tasks.getByIdempotencyKey(idempotencyKey)).id, id);
    }
  });
}
