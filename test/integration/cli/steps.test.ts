/** The commands for steps, signals and batches. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { type Client, createClient, FailTask } from "../../../src/clients/typescript/index.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { assertHas, runInProcess } from "./in-process.ts";
import { reaching } from "./run.ts";

const directory = makeDirectory();
let server: Server;
let client: Client;

before(async () => {
  server = await startServer(join(directory.path, "data"), { QUORUMQ_STORAGE_NUM_SHARDS: "4" });
  client = createClient(server.url);
});

after(async () => {
  await client.close();
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

/** Returns the standard output, or the standard error of a usage or server error. */
async function run(line: string, expected = 0, stdin = ""): Promise<string> {
  const { code, stdout, stderr } = await runInProcess(line, { env: reaching(server), stdin });
  assert.equal(code, expected, `${line}\n${stdout}${stderr}`);
  return stdout || stderr;
}

const json = async (line: string) => JSON.parse(await run(`${line} --json`));

test("a refused retry fails and leads to its reason, and canceled tasks are counted", async () => {
  const worker = client.createWorker({
    queues: ["undone"],
    handler: async (_, { step }) => {
      await step
        .run("ship", () => Promise.reject(new FailTask("no")))
        .catch(async (error) => {
          await step.cleanup.run("refund", () => null);
          throw error;
        });
    },
  });
  await worker.start();
  const id = (await run("enqueue undone 1")).trim();
  await run(`task result ${id} --wait 30s`, 1);
  await worker.stop();
  assert.match(await run("queue retry undone", 5), /^0 retried, 1 rejected.* task retry <id>/u);
  const [{ fingerprint }] = (await json("task errors --queue undone")).groups;
  const { stderr } = await runInProcess("task errors --queue undone", { env: reaching(server) });
  assert.match(stderr, /has compensated: .* --from-step/u);
  await run(`queue retry undone --error-fingerprint ${fingerprint}`, 5);
  assert.doesNotMatch(await run(`task get ${id}`), /to retry it/u);
  assert.match(await run(`task retry ${id}`, 5), /compensation.* "ship" .*--from-step/u);
  await run(`task cancel ${(await run("enqueue undone 2")).trim()}`);
  assertHas(await json("queue get undone"), { failed: 1, canceled: 1 });
  assert.match(await run("status"), /1 failed, 1 canceled/u);
});

test("an operator sees what a task waits for, signals it, and retries it from a step", async () => {
  const calls: string[] = [];
  const worker = client.createWorker({
    queues: ["approve"],
    handler: async (_, { step }) => {
      await step.run("quote", () => calls.push("quote") && "x".repeat(5000));
      const approval = await step.waitFor("approved", { timeout: "7d" });
      await step.run("charge", () => calls.push("charge"));
      return approval;
    },
  });
  const handle = await client.tasks.enqueue("approve", 1, { idempotencyKey: "order-7" });
  const { id } = handle;
  assert.match(await run(`task steps ${id}`), /no steps or signals/u);
  await worker.start();
  while ((await client.tasks.get(id)).waitsFor !== "signal");
  const shown = await run(`task get ${id}`);
  assert.match(shown, /^waits for +signal$/mu);
  assert.match(shown, /^quote +run +completed .* \(omitted\)$/mu);
  assert.match(shown, /^approved +signal +waiting .* for approved until 20/mu);
  assert.match(await run(`task steps ${id.slice(-12)} --step quote`), /^result +"x{5000}"$/mu);

  assert.equal(await run(`task signal ${id} other`), `${id} received other\n`);
  await run(`task signal ${id} piped --file -`, 0, "12345678901234567890");
  const signal = 'task signal --idempotency-key order-7 approved {"by":"ada"} --signal-id a';
  assertHas(await json(signal), { taskId: id, duplicate: false });
  assert.deepEqual(await handle.result(), { by: "ada" });
  assert.match(await run(signal), /had already received approved/u);
  await run(`task signal ${id} approved`, 5);
  assert.match(await run(`task steps ${id}`), /^approved +signal +completed .* \{"by":"ada"\}$/mu);
  assert.match(await run(`task steps ${id}`), /^UNREAD SIGNAL.*\nother .*\npiped .*\n$/mu);
  assert.match(await run(`task steps ${id} --json`), /"payload":12345678901234567890/u);
  assert.equal((await json(`task get ${id}`)).steps.length, 3);

  await run(`task retry ${id} --from-step unknown --repeat`, 4);
  assert.match(await run(`task retry ${id}`, 5), /has completed.* repeat/u);
  await run("task retry --idempotency-key order-7 --from-step charge --repeat");
  await handle.result();
  assert.deepEqual(calls, ["quote", "charge", "charge"]);
  assert.match(await run(`task get ${id}`), /dropped the step "charge": completed at/u);
  await worker.stop();
  await run(`task retry ${id} --from-step approved --discard-signals --repeat`);
  assert.doesNotMatch(await run(`task steps ${id}`), /"ada"/u);
});

test("an operator sees which step fails, and skips a cleanup that no worker runs", async () => {
  const worker = client.createWorker({
    queues: ["ship"],
    handler: (_, { step }) =>
      step.run("label", () => Promise.reject(new TypeError("no address")), { backoffSeconds: 600 }),
  });
  const handle = await client.tasks.enqueue("ship", 1);
  const { id } = handle;
  await worker.start();
  for await (const { state } of handle.events()) if (state === "delayed") break;
  await worker.stop();
  const shown = await run(`task get ${id}`);
  assert.match(shown, /^label +run +retrying +1 .*no address$/mu);
  assert.match(shown, /^ +1 .* nacked .* "label", attempt 1 .*no address$/mu);
  assert.match(await run(`task steps ${id} --step label`), /TypeError: no address\n +at /u);

  assert.equal(await run(`task cancel ${id}`), `${id} ready · cleans up, then canceled\n`);
  assert.match(
    await run(`task get ${id}`),
    /^to skip the cleanup +quorumq task cancel .* --force$/mu,
  );
  assert.equal(await run(`task cancel ${id} --force`), `${id} canceled\n`);
});

test("a batch is filled, fails, is retried and is deleted", async () => {
  const create = 'batch create --id import-7 --on-success {"queue":"report","payload":7}';
  assert.equal(await run(create), "import-7\n");
  assertHas(await json(create), { id: "import-7", duplicate: true });
  await run("enqueue rows --lines --batch-id import-7", 0, "1\n2\n3\n");
  assert.match(await run("batch close import-7 --wait 10ms", 75), /^ready +3$/mu);
  await run("enqueue rows 4 --batch-id import-7", 5);
  await run("batch delete import-7 --yes", 5);

  let broken: unknown = 2;
  const handler = (task: { json(): unknown }) => {
    const row = task.json();
    if (row === broken) throw new FailTask("bad row");
    return { row };
  };
  await client.createWorker({ queues: ["rows"], handler }).start();
  assert.match(await run("batch get import-7 --wait 1m", 1), /^state +failed$/mu);
  assert.match(await run("batch list --state failed"), /^import-7 +failed +3 +0 +2 +1 /mu);
  assert.match(await run("batch results import-7 --state failed"), /^ID.*\n.* failed +bad row\n$/u);
  broken = null;
  const { onSuccessTaskId } = await json("batch retry import-7 --wait 1m");
  assert.match(await run(`task get ${onSuccessTaskId}`), /^follows batch +import-7$/mu);
  assert.match(await run("batch results import-7"), / completed +\{"row":2\}$/mu);
  assert.equal((await json("batch results import-7")).results.length, 3);
  await run("batch delete import-7", 64);
  await run("batch delete import-7 --yes");
  await run("batch get import-7", 4);
});

test("canceling a batch with --wait succeeds, and long results are printed in pages", async () => {
  const id = (await run("batch create --close-within 1h --retention 1h")).trim();
  await run(`enqueue idle --lines --batch-id ${id}`, 0, "1\n".repeat(1001));
  assert.match(await run(`batch cancel ${id} --wait 1m`), /^canceled +1001$/mu);
  const lines = (await run(`batch results ${id}`)).split("\n");
  const count = (text: string) => lines.filter((line) => line.includes(text)).length;
  assert.deepEqual([count("QUEUE"), count(" idle ")], [2, 1001]);
});

test("a task is canceled by its idempotency key", async () => {
  const id = (await run("enqueue unserved 1 --idempotency-key order-8")).trim();
  assert.equal(await run("task cancel --idempotency-key order-8"), `${id} canceled\n`);
});

test("invalid arguments are named", async () => {
  for (const [line, code, text] of [
    ["task signal only-one", 64, /name of the signal/u],
    ["task signal --idempotency-key k name 1 2", 64, /name of the signal/u],
    ["task signal id name 1 --file x", 64, /give it once/u],
    ["task signal id name yes", 65, /payload: not JSON; quote a string as '"text"' \(/u],
    ["task steps", 64, /either a task id or --idempotency-key/u],
    ["task cancel", 64, /either a task id or --idempotency-key/u],
    ["task retry", 64, /either a task id or --idempotency-key/u],
    ["batch create --on-finish report", 65, /--on-finish: not JSON/u],
    ["batch create --on-finish []", 65, /--on-finish: must be a JSON object/u],
    ["batch list --state done", 64, /--state: must be one of/u],
  ] as const) {
    assert.match(await run(line, code), text);
  }
});
