/**
 * The maxima of the reference. Each row uses one at exactly its value, end to end, and checks that
 * one more is rejected with an error that names the field and the rule. The values are written out,
 * so that a changed constant fails here until the reference is changed too.
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { UntypedTask } from "../../../src/clients/typescript/index.ts";
import { runCli, startCli } from "../cli/run.ts";
import {
  assertRejected,
  type Create,
  checkAck,
  producers,
  send,
  type Target,
  toProtoName,
  type Work,
  withPlainStream,
  workers,
} from "./clients.ts";

const KiB = 1024;
const MiB = 1024 * KiB;
const tenYears = 315_360_000;

interface Row {
  readonly name: string;
  /** Whether the row runs only at night. */
  readonly isHeavy?: boolean;
  /** @param id - a name that no other row uses */
  run(target: Target, id: string): Promise<void>;
}

const range = (count: number) => Array.from({ length: count }, (_, i) => i);
/** Returns a string whose JSON has this many bytes. */
const json = (bytes: number) => "x".repeat(bytes - 2);
/** Returns one of many distinct names. */
const nameOf = (id: string, i: number, length = 128) => `${id}.${i}.`.padEnd(length, "n");
const names = (id: string, count: number, length?: number) =>
  range(count).map((i) => nameOf(id, i, length));
const text = (length: number) => "x".repeat(length);
const same = (value: number) => value;

/** Returns the row once for each client. */
function forEach<Client>(
  clients: Readonly<Record<string, Client>>,
  name: string,
  run: (target: Target, id: string, client: Client) => Promise<void>,
  isHeavy = false,
): Row[] {
  return Object.entries(clients).map(([kind, client]) => {
    return { name: `${name} (${kind})`, isHeavy, run: (target, id) => run(target, id, client) };
  });
}

// Tasks

/** The field, its maximum, and its value for a given size. */
const taskFields: readonly (readonly [string, number, (size: number) => unknown])[] = [
  ["payload", MiB, json],
  ["webhook", 2048, (length) => "http://127.0.0.1:1/".padEnd(length, "x")],
  ["traceParent", 256, text],
  ["traceState", 512, text],
  ["timeLimitSeconds", 86_400, same],
  ["tags", 16, (count) => names("tag", count, 64)],
  ["tags", 64, (length) => names("tag", 16, length)],
  ["schedule", 128, text],
  ["workflowId", 128, text],
  ["workflowTask", 128, text],
  ["leaseSeconds", 86_400, same],
  ["backoffSeconds", 604_800, same],
  ["backoffMaxSeconds", 604_800, same],
  ["doneRetentionSeconds", tenYears, same],
  ["failedRetentionSeconds", tenYears, same],
  ["startWithinSeconds", tenYears, same],
  ["maxCrashes", 1000, same],
  ["fairnessKey", 128, text],
  ["cost", 1_000_000_000, same],
];
const largestFields = Object.fromEntries(taskFields.map(([name, max, of]) => [name, of(max)]));
/** Fields that a worker does not receive. */
const createFields = [
  ["idempotencyKey", 256, text],
  ["delaySeconds", tenYears, same],
] as const;

const taskRows: Row[] = [
  ...forEach(producers, "the largest task reaches every worker", async (target, id, create) => {
    for (const [i, work] of Object.values(workers).entries()) {
      const task = { ...largestFields, queue: nameOf(id, i), priority: 9, maxAttempts: 1000 };
      await create(target, [task as UntypedTask]);
      const [received] = await work(target, { queues: [task.queue], count: 1 });
      for (const [name, value] of Object.entries(task))
        assert.deepEqual(received?.[name], value, name);
    }
  }),
  ...forEach(producers, "no task field can exceed its maximum", async (target, id, create) => {
    const withField = (name: string, value: unknown) =>
      create(target, [{ queue: id, payload: 1, [name]: value }]);
    const named = (name: string) => (create === producers["gRPC"] ? toProtoName(name) : name);
    for (const [name, max, of] of [...taskFields, ...createFields]) {
      await assertRejected(withField(name, of(max + 1)), named(name), max);
    }
    await withField("delaySeconds", tenYears);
    await withField("idempotencyKey", nameOf(id, 0, 256));
    await assertRejected(withField("queue", text(129)), named("queue"), 128);
  }),
  ...forEach(workers, "a claim has 1,000 tasks from 256 queues", async (target, id, work) => {
    const queues = names(id, 256);
    const { webhook, payload, ...fields } = largestFields;
    const tasks = range(1000).map((i) => ({ ...fields, queue: nameOf(id, i % 256), payload: i }));
    const create = producers[work === workers.HTTP ? "HTTP" : "gRPC"] as Create;
    await create(target, tasks);
    const received = await work(target, { queues, count: 1000 });
    assert.equal(new Set(received.map((task) => task.payload)).size, 1000);
    const above = work(target, { queues: names(id, 257), count: 1 });
    await assertRejected(above, work === workers.gRPC ? "commands" : "queues", 256);
  }),
  ...forEach(workers, "payloads of 1 MiB are claimed in parts", async (target, id, work) => {
    const tasks = range(5).map(() => ({ queue: id, payload: json(MiB) }));
    await producers["SDK"]?.(target, tasks);
    assert.equal((await work(target, { queues: [id], count: 5 })).length, 5);
  }),
  ...forEach(workers, "a result has 1 MiB", async (target, id, work) => {
    const { id: taskId } = await target.http.tasks.enqueue(id, 1);
    await work(target, { queues: [id], count: 1, result: json(MiB) });
    assert.equal((await target.http.tasks.getResult(taskId)).result?.result, json(MiB));
    await target.http.tasks.enqueue(id, 2);
    const above = work(target, { queues: [id], count: 1, result: json(MiB + 1) });
    await assertRejected(above, "result", MiB);
  }),
  ...forEach(workers, "a log keeps 1,000 lines and 64 KiB", async (target, id, work) => {
    const logOf = async (log: readonly string[]) => {
      const { id: taskId } = await target.http.tasks.enqueue(id, 1);
      await work(target, { queues: [id], count: 1, log });
      return (await target.http.tasks.getLog(taskId)).lines.map((line) => line.text);
    };
    // A stream takes more lines than are kept.
    const short = names("line", work === workers.HTTP ? 1000 : 1999, 16);
    assert.deepEqual(await logOf(short), short.slice(-1000));
    const long = names("line", 1000, 1000);
    assert.deepEqual(await logOf(long), long.slice(-65));
  }),
  {
    name: "an HTTP batch has 1,000 items",
    async run(target, id) {
      const tasks = range(1001).map(() => ({ queue: id, payload: 1 }));
      await assertRejected(send(target, "POST /tasks/bulk", { tasks }), "tasks", 1000);
      const results = tasks.map(() => ({}));
      await assertRejected(send(target, "POST /tasks/bulk/results", { results }), "results", 1000);
    },
  },
  {
    name: "the acks of a gRPC batch of 100,000 tasks fit the default receive limit",
    isHeavy: true,
    run: async (target, queue) =>
      producers["gRPC"]?.(
        target,
        range(100_000).map(() => ({ queue, payload: 1 })),
      ),
  },
  {
    name: "an error has 1 MiB, and a list of such tasks is paged",
    async run(target, id) {
      const { http } = target;
      await http.tasks.enqueueMany(range(6).map((payload) => ({ queue: id, payload })));
      for (const i of range(3)) {
        const task = await http.workers.claim({ queues: [id], waitSeconds: 5 });
        const fail = (error: string) =>
          http.workers.fail(task?.id ?? "", { leaseToken: task?.leaseToken, error });
        if (i === 0) await assertRejected(fail(text(MiB + 1)), "error", MiB);
        await fail(text(MiB));
      }
      await withPlainStream(target, "worker", async ({ write, next }) => {
        for (const i of range(3)) {
          write({ ready: { commands: [id], count: 1 } });
          const { id: taskId, leaseToken } = (await next()).task.task;
          const fail = async (error: string) => {
            write({ result: { taskId, leaseToken, status: "FAILED", error } });
            checkAck((await next()).resultAck);
          };
          if (i === 0) await assertRejected(fail(text(MiB + 1)), "error", MiB);
          await fail(text(MiB));
        }
      });
      assert.ok((await http.tasks.list({ queue: id, limit: 1000 })).items.length < 6);
      const sizes: unknown[] = [];
      for await (const { error } of http.tasks.list({ queue: id })) sizes.push(error?.length);
      assert.deepEqual(sizes, range(6).fill(MiB));
    },
  },
  {
    name: "the CLI passes on a payload and a result of 1 MiB",
    async run(target, id) {
      const env = { QUORUMQ_URL: target.url };
      const created = await runCli(["enqueue", id, "--file", "-"], {
        env,
        stdin: JSON.stringify(json(MiB)),
      });
      assert.equal(created.code, 0, created.stderr);
      const worker = startCli(["work", id, "--exec", "cat"], { env });
      try {
        const { result } = await target.http.tasks.getResult(created.stdout.trim(), {
          waitSeconds: 30,
        });
        assert.equal(result?.result, json(MiB));
      } finally {
        worker.child.kill("SIGTERM");
        await worker.ended;
      }
    },
  },
];

// Workflows

type WorkflowItem = UntypedTask & { readonly name: string; readonly after?: readonly string[] };

const byName = (items: readonly WorkflowItem[]) =>
  Object.fromEntries(items.map(({ name, ...task }) => [name, task]));

const step = (name: string, queue: string, more: Partial<WorkflowItem> = {}): WorkflowItem => {
  return { name, queue, payload: 1, ...more };
};

/** Creates a workflow in requests of 1,000 tasks. */
async function createWorkflow({ http }: Target, key: string, tasks: readonly WorkflowItem[]) {
  await http.workflows.create({ id: key, tasks: byName(tasks.slice(0, 1000)) });
  if (tasks.length > 1000) await http.workflows.addTasks(key, byName(tasks.slice(1000)));
}

async function runJoin(target: Target, id: string, work: Work): Promise<void> {
  const after = names("part", 1999);
  const join = step("join", `${id}.join`, { after, payload: json(MiB) });
  await createWorkflow(target, id, [...after.map((name) => step(name, id)), join]);
  await assertRejected(
    target.http.workflows.addTasks(id, byName([step("more", id)])),
    "tasks",
    2000,
  );
  await workers.gRPC(target, { queues: [id], count: 1999, result: json(256) });
  const [task] = await work(target, { queues: [join.queue], count: 1 });
  const results = after.map((name) => task?.results[name]);
  // 256 KiB hold exactly 1,024 of the results.
  assert.ok(results.slice(0, 1024).every((one) => one?.result === json(256)));
  assert.ok(results.slice(1024).every((one) => one?.omitted));
  assert.equal((await target.http.workflows.get(id)).state, "completed");
}

async function runDense(target: Target, id: string, work: Work): Promise<void> {
  const first = names("first", 1000);
  const second = range(1000).map((i) => {
    const after = range(20).map((n) => first[(i + n) % 1000] as string);
    return step(nameOf("second", i), `${id}.second`, { after, fairnessKey: `k${i}` });
  });
  await target.http.workflows.create({
    id,
    tasks: byName(first.map((name) => step(name, id, { fairnessKey: name }))),
  });
  await target.http.workflows.addTasks(id, byName(second.slice(1)));
  const above = { ...(second[0] as WorkflowItem), after: first.slice(0, 21) };
  await assertRejected(target.http.workflows.addTasks(id, byName([above])), "tasks", 20_000);
  await target.http.workflows.addTasks(id, byName(second.slice(0, 1)));
  await work(target, { queues: [id], count: 1000 });
  const tasks = await work(target, { queues: [`${id}.second`], count: 1000 });
  assert.ok(tasks.every(({ results }) => Object.keys(results).length === 20));
  assert.equal((await target.http.workflows.get(id)).state, "completed");
}

const workflowRows: Row[] = [
  ...forEach(workers, "a join receives 1,999 results", runJoin),
  ...forEach(workers, "a workflow has 2,000 tasks and 20,000 dependencies", runDense, true),
  {
    name: "each of 1,000 tasks in a request has its own queue, key and cost",
    async run(target, id) {
      const tasks = range(1001).map((i) =>
        step(`t${i}`, `${id}.${i}`, { fairnessKey: `k${i}`, cost: i + 1 }),
      );
      await assertRejected(target.http.workflows.create({ tasks: byName(tasks) }), "tasks", 1000);
      const made = await target.http.workflows.create({ id, tasks: byName(tasks.slice(0, 1000)) });
      assert.equal(new Set(Object.values(made.tasks).map((task) => task.id)).size, 1000);
      for (const [i, work] of [workers.HTTP, workers.gRPC, workers.SDK, workers.gRPC].entries()) {
        const queues = tasks.slice(250 * i, 250 * (i + 1)).map(({ queue }) => queue);
        for (const { fairnessKey: key, cost, queue } of await work(target, {
          queues,
          count: 250,
        })) {
          assert.deepEqual([key, queue], [`k${Number(cost) - 1}`, `${id}.${Number(cost) - 1}`]);
        }
      }
      assert.equal((await target.http.workflows.get(id)).state, "completed");
    },
  },
  {
    name: "the payloads of a workflow request total 4 MiB",
    async run(target, id) {
      const tasks = range(4).map((i) => step(`t${i}`, id, { payload: json(MiB) }));
      const above = target.http.workflows.create({ tasks: byName([...tasks, step("more", id)]) });
      await assertRejected(above, "tasks", 4 * MiB);
      await target.http.workflows.create({ tasks: byName(tasks) });
      await workers.gRPC(target, { queues: [id], count: 4 });
    },
  },
  {
    name: "a task depends on at most 1,999 others",
    run: ({ http }, id) =>
      assertRejected(
        http.workflows.create({ tasks: byName([step("a", id, { after: names("t", 2000, 8) })]) }),
        "after",
        1999,
      ),
  },
];

// Other features

interface Request {
  readonly field: string;
  readonly max: number;
  /** `$` stands for the row's name. */
  readonly endpoint: string;
  body(size: number, id: string): object;
}

const times = (count: number) => range(count).map((i) => new Date(4e12 + i * 1000).toISOString());
const yearly = { queue: "scheduled", payload: 1, cron: "@yearly" };

const requests: readonly Request[] = [
  {
    field: "keyWeights",
    max: 100,
    endpoint: "PUT /queues/$",
    body: (n) => ({ keyWeights: names("k", n).map((key) => `${key}=1000`) }),
  },
  {
    field: "copyTo",
    max: 8,
    endpoint: "PUT /queues/$",
    body: (n, id) => ({ copyTo: names(id, n).map((queue) => `${queue}=${text(64)}`) }),
  },
  {
    field: "ids",
    max: 1000,
    endpoint: "POST /queues/$/retry",
    body: (n) => ({
      ids: range(n).map((i) => `01890a5d-ac96-774b-bcce-${String(i).padStart(8, "0")}0000`),
    }),
  },
  {
    field: "uniqueKey",
    max: 256,
    endpoint: "POST /tasks/unique",
    body: (n, id) => ({ queue: id, payload: json(MiB), uniqueKey: text(n) }),
  },
  {
    field: "payload",
    max: 64 * KiB,
    endpoint: "PUT /schedules/$",
    body: (n) => ({ ...yearly, payload: json(n) }),
  },
  {
    field: "times",
    max: 1000,
    endpoint: "PUT /schedules/$",
    body: (n, id) => ({ queue: id, payload: json(64 * KiB), times: times(n) }),
  },
  {
    field: "elections",
    max: 1000,
    endpoint: "POST /elections/campaign",
    body: (n, id) => ({
      elections: names(id, n).map((election) => ({
        election,
        candidate: text(128),
        value: "é".repeat(1024),
      })),
    }),
  },
  {
    field: "value",
    max: 1024,
    endpoint: "POST /elections/campaign",
    body: (n, election) => ({ elections: [{ election, candidate: "a", value: "€".repeat(n) }] }),
  },
  {
    field: "payload",
    max: 64 * KiB,
    endpoint: "POST /elections/$/notifications",
    body: (n) => ({ channel: text(128), payload: json(n) }),
  },
  {
    field: "resources",
    max: 1000,
    endpoint: "POST /groups/$/add",
    body: (n) => ({ resources: names("r", n) }),
  },
];

const requestRows = requests.map(
  ({ field, max, endpoint, body }): Row => ({
    name: `${endpoint} takes ${field} up to ${max}`,
    async run(target, id) {
      const request = (size: number) => send(target, endpoint.replace("$", id), body(size, id));
      await target.http.tasks.enqueue(id, 1);
      await assertRejected(request(max + 1), field, max);
      assert.doesNotMatch(JSON.stringify(await request(max)), /"code":/u);
    },
  }),
);

const featureRows: Row[] = [
  {
    name: "300 tasks with their own keys are copied to 8 queues, each with 8 limits",
    async run(target, id) {
      const { http } = target;
      const [copyTo, limits] = [names(id, 8), names(id, 9)];
      for (const name of limits) await http.limits.set(name, { concurrency: 10_000 });
      await assertRejected(http.queues.set(id, { limits }), "limits", 8);
      await http.queues.set(id, { copyTo });
      for (const queue of copyTo) await http.queues.set(queue, { limits: limits.slice(1) });
      await http.tasks.enqueueMany(
        range(300).map((i) => ({ queue: id, payload: i, fairnessKey: `k${i}` })),
      );
      const copies = await workers.gRPC(target, { queues: copyTo, count: 2400 });
      assert.equal(new Set(copies.map((task) => task.id)).size, 2400);
    },
  },
  {
    name: "the copy of the largest failed task has all its tags and its id",
    async run(target, id) {
      const { http } = target;
      const tags = names("tag", 16, 64);
      await http.queues.set(id, { deadLetterQueue: `${id}.dead` });
      for (const work of Object.values(workers)) {
        const failed = await http.tasks.enqueue(id, json(MiB), { tags, maxAttempts: 1 });
        const { leaseToken } = (await http.workers.claim({ queues: [id], waitSeconds: 5 })) ?? {};
        const nack = (bytes: number) =>
          http.workers.nack(failed.id, { leaseToken, error: text(bytes) });
        await assertRejected(nack(4 * KiB + 1), "error", 4 * KiB);
        await nack(4 * KiB);
        const [copy] = await work(target, { queues: [`${id}.dead`], count: 1 });
        assert.deepEqual(copy?.["tags"], [...tags, failed.id]);
      }
    },
  },
  {
    name: "a backfill creates 1,000 tasks of 64 KiB",
    isHeavy: true,
    async run(target, id) {
      await target.http.schedules.set(
        id,
        { queue: id, payload: json(64 * KiB) },
        { cron: "0 0 * * *" },
      );
      const period = { from: "2020-01-01T00:00:00Z", to: "2025-01-01T00:00:00Z" };
      const { runs } = await send(target, `POST /schedules/${id}/backfill`, period);
      assert.equal(runs.length, 1000);
      await workers.gRPC(target, { queues: [id], count: 1000 });
    },
  },
  {
    name: "1,000 schedules of 64 KiB are listed",
    isHeavy: true,
    async run({ http }, id) {
      const all = names(id, 1000).sort();
      const set = (name: string) =>
        http.schedules.set(name, { queue: id, payload: json(64 * KiB) }, { cron: "@yearly" });
      for (const i of range(20)) await Promise.all(all.slice(50 * i, 50 * (i + 1)).map(set));
      const listed: string[] = [];
      for await (const { name, queue } of http.schedules.list({ limit: 1000 })) {
        if (queue === id) listed.push(name);
      }
      assert.deepEqual(listed, all);
    },
  },
  {
    name: "a group has 10,000 resources",
    isHeavy: true,
    async run(target, id) {
      const { http } = target;
      for (const i of range(10)) await http.groups.addResources(id, names(`r${i}`, 1000));
      assert.equal((await http.groups.get(id)).resourceList.length, 10_000);
      const above = send(target, `POST /groups/${id}/add`, { resources: ["more"] });
      await assert.rejects(above, /overloaded: .*10000 resources/u);
    },
  },
];

/** Registers a test for each row. @param target - returns the server, once the tests run */
export function testMaxima(
  target: () => Target | Promise<Target>,
  { withHeavy }: { readonly withHeavy: boolean },
) {
  for (const [i, row] of [...taskRows, ...workflowRows, ...requestRows, ...featureRows].entries()) {
    if (withHeavy || !row.isHeavy)
      test(row.name, { timeout: 120_000 }, async () => row.run(await target(), `row${i}`));
  }
}
