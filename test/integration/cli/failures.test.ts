/** How an operator finds out what failed and why, and runs it again. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { assertHas, runInProcess } from "./in-process.ts";
import { reaching, runCli, startCli } from "./run.ts";

const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(join(directory.path, "data"));
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

async function run(line: string): Promise<string> {
  const { code, stdout, stderr } = await runInProcess(line, { env: reaching(server) });
  assert.equal(code, 0, `${line}: ${stdout}${stderr}`);
  return stdout.trim();
}

async function runJson<T>(line: string): Promise<T> {
  return JSON.parse(await run(`--json ${line}`)) as T;
}

async function post(path: string, body: object): Promise<{ id: string; leaseToken: string }> {
  const headers = { "content-type": "application/json" };
  const request = { method: "POST", headers, body: JSON.stringify(body) };
  const response = await fetch(`${server.url}/v1/tasks/${path}`, request);
  assert.equal(response.status, 200, await response.clone().text());
  return (await response.json()) as { id: string; leaseToken: string };
}

/** Claims a task and fails its attempt. */
async function nack(queue: string, exception: { message: string }): Promise<void> {
  const { id, leaseToken } = await post("claim", { queues: [queue], waitSeconds: 30 });
  await post(`${id}/nack`, { leaseToken, error: exception.message, exception });
}

const typeError = {
  type: "TypeError",
  message: "no name",
  stack: "TypeError: no name\n    at render (/app/mail.js:7:3)",
  causes: [{ type: "DbError", message: "gone\u001b[2J", stack: "\tat Pool.get(Pool.java:9)" }],
};
const rangeError = { type: "RangeError", message: "too far", stack: "    at go (/app/go.js:1:1)" };

test("task get shows the class, message, stack and causes of each attempt", async () => {
  const id = await run("enqueue thrown 1 --max-attempts 3 --backoff-seconds 1ms");
  for (const exception of [typeError, rangeError, typeError]) await nack("thrown", exception);
  const text = await run(`task get ${id}`);
  assert.deepEqual(text.slice(text.indexOf("attempt 1:")).split("\n"), [
    "attempt 1: TypeError: no name",
    "      at render (/app/mail.js:7:3)",
    "caused by: DbError: gone\\u001b[2J",
    "      at Pool.get(Pool.java:9)",
    "",
    "attempt 2: RangeError: too far",
    "      at go (/app/go.js:1:1)",
    "",
    "attempt 3: the same error as attempt 1",
  ]);
  assertHas(await runJson(`task get ${id}`), { exception: typeError });
});

test("task errors groups the tasks, and a retry selects one group", async () => {
  const long = { ...rangeError, message: "too far\nsee the manual" };
  for (const exception of [typeError, typeError, typeError, long]) {
    await run("enqueue grouped 1 --max-attempts 1");
    await nack("grouped", exception);
  }
  const table = await run("task errors --queue grouped");
  const [, fingerprint] =
    /^(\w+) +grouped +3 .* TypeError: no name .*mail\.js:7/mu.exec(table) ?? [];
  assert.ok(fingerprint, table);
  assert.match(table, /RangeError: too far +go /u);
  const group = `--error-fingerprint ${fingerprint}`;
  assert.equal((await runJson<{ tasks: [] }>(`task list ${group}`)).tasks.length, 3);
  assert.equal(await run(`queue retry grouped ${group}`), "3 retried");
  assert.match(await run(`queue retry grouped ${group}`), /^0 retried: .*task errors/u);
  assertHas(await runJson("queue get grouped"), { ready: 3, failed: 1 });
});

test("task list starts with the newest, and short ids select tasks", async () => {
  const ids: string[] = [];
  for (const payload of [1, 2, 3]) ids.push(await run(`enqueue listed ${payload}`));
  const listed = async (flags: string) => {
    const { tasks } = await runJson<{ tasks: { id: string }[] }>(`task list -q listed${flags}`);
    return tasks.map(({ id }) => id);
  };
  assert.deepEqual(await listed(" --order oldest"), ids);
  assert.deepEqual(await listed(""), [...ids].reverse());
  const [id = ""] = ids;
  const short = id.slice(-12);
  assertHas(await runJson(`task get ${short}`), { id });
  assert.equal(await run(`task cancel ${short}`), `${id} canceled`);
  assert.equal(await run(`queue retry listed --state canceled --id ${short}`), "1 retried");
  const missing = await runInProcess("task log ffffffffffff", { env: reaching(server) });
  assert.equal(missing.code, 4);
});

test("work --exec reports the exit code and standard error, which the counts and workflows show", async () => {
  const file = join(directory.path, "workflow.json");
  writeFileSync(file, '[{"name": "cut", "queue": "exec", "payload": 100}]');
  await run(`workflow create ${file} --id video-7`);
  const id = await run("enqueue exec 3 --max-attempts 1");
  await run("enqueue exec 0");
  const command = "echo first >&2; echo last >&2; exit $(cat)";
  const worked = await runCli(["work", "exec", "-n", "3", "-e", command], {
    env: reaching(server),
  });
  assert.equal(worked.code, 0, worked.stderr);
  const exception = {
    type: "CommandError",
    message: "exit 3: last",
    stack: "first\nlast\n[exit code 3]",
  };
  assertHas(await runJson(`task get ${id}`), { exception, failureReason: "out_of_attempts" });
  assert.match(await run("task errors -q exec -s failed"), /CommandError: last/u);
  assert.match(
    await run("queue get exec"),
    /COMPLETED +FAILED +CANCELED +OLDEST.*\nexec +0 +0 +0 +0 +1 +2 /u,
  );
  const status = await runInProcess("status", { env: reaching(server) });
  assert.match(status.stdout, /^tasks: .* 1 completed, \d+ failed, \d+ canceled$/mu);
  assert.match(await run("workflow get video-7"), /^cut +exec +failed .* \d+( m?s)? +last$/mu);
  assert.match(await run("workflow list --state failed --text video"), /^video-7 +failed/mu);
  assert.equal(await run("workflow list --state completed"), "");
});

test("worker list shows an idle worker with its queues", async (t) => {
  const args = ["work", "idle", "--worker-id", "w7", "--exec", "true"];
  const worker = startCli(args, { env: reaching(server) });
  t.after(() => worker.child.kill("SIGKILL"));
  const deadline = performance.now() + 50_000;
  while (!/^w7 +idle +0 +idle /mu.test(await run("worker list"))) {
    assert.ok(performance.now() < deadline, worker.output.stderr);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
});
