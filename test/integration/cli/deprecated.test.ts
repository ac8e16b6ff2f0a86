/** Every former command, flag and variable keeps its meaning, and warns. Its replacement does not. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { type Env, makeDirectory, type Server, startServer } from "../process.ts";
import { assertHas, runInProcess } from "./in-process.ts";
import { reaching, runCli } from "./run.ts";

const directory = makeDirectory();
const profiles = { QUORUMQ_PROFILES: join(directory.path, "profiles") };
const steps = join(directory.path, "steps.json");
const nowhere = "http://127.0.0.1:1";
let server: Server;

before(async () => {
  server = await startServer(join(directory.path, "data"));
  writeFileSync(steps, '[{"name": "a", "queue": "steps", "payload": 1, "key": "c7"}]');
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

interface Printed {
  readonly id: string;
  readonly [name: string]: unknown;
}

/** Runs a command that must succeed with one warning for each replacement, and parses its JSON. */
async function run(
  line: string,
  replacements: readonly string[] = [],
  env?: Env,
): Promise<Printed> {
  const options = { env: { ...profiles, ...(env ?? reaching(server)) }, stdin: "1\n2\n" };
  const { code, stdout, stderr } = await runInProcess(`--json --timeout 1m ${line}`, options);
  assert.equal(code, 0, `${line}: ${stdout}${stderr}`);
  const named = [
    ...stderr.matchAll(/^quorumq: warning: .* is deprecated; use ("[^"]+"|[\w-]+)/gmu),
  ];
  const found = named.map(([, name = ""]) => name.replaceAll('"', ""));
  assert.deepEqual(found.sort(), [...replacements].sort(), line);
  return JSON.parse(stdout) as Printed;
}

type FlagCase = readonly [former: string, current: string, expected: object];

/** Checks both spellings of each flag. `effectOf` gets the flag and a name that is not in use. */
function testFlags(
  command: string,
  cases: readonly FlagCase[],
  effectOf: (flag: string, name: string, warnings: readonly string[]) => Promise<unknown>,
): void {
  for (const [i, [former, current, expected]] of cases.entries()) {
    test(`${command} ${former} means ${current}`, async () => {
      const name = `${command.replace(" ", "-")}-${i}`;
      assertHas(await effectOf(former, `old-${name}`, current.split(" ", 1)), expected);
      assertHas(await effectOf(current, `new-${name}`, []), expected);
    });
  }
}

const taskDefaults: readonly FlagCase[] = [
  ["--backoff fixed", "--backoff-policy fixed", { backoffPolicy: "fixed" }],
  ["--backoff-base 90", "--backoff-seconds 1m30s", { backoffSeconds: 90 }],
  ["--keep-done 3600", "--done-retention 1h", { doneRetentionSeconds: 3600 }],
  ["--keep-dead=86400", "--dead-retention 1d", { deadRetentionSeconds: 86_400 }],
];

testFlags(
  "enqueue",
  [
    ["--for c7", "--fairness-key c7", { fairnessKey: "c7" }],
    ["--tag a --tag b", "--tags a,b", { tags: ["a", "b"] }],
    ["--workflow w", "--workflow-id w", { workflowId: "w" }],
    ["--step s", "--workflow-task s", { workflowTask: "s" }],
    ...taskDefaults,
  ],
  async (flag, name, warnings) => {
    return run(`task get ${(await run(`enqueue ${name} ${flag} 1`, warnings)).id}`);
  },
);

testFlags(
  "queue set",
  [
    ["--limit a b", "--limits a b", { limits: ["a", "b"] }],
    ["--key-weight a=2", "--key-weights a=2", { keyWeights: ["a=2"] }],
    ["--breaker 3", "--breaker-failures 3", { breakerFailures: 3 }],
    ["--key-breaker 3", "--key-breaker-failures 3", { keyBreakerFailures: 3 }],
    ["--breaker-rest 120", "--breaker-seconds 2m", { breakerSeconds: 120 }],
    ["--webhook-end dead", "--webhook-states dead", { webhookStates: ["dead"] }],
    ["--dead-letters bin", "--dead-letter-queue bin", { deadLetterQueue: "bin" }],
    ...taskDefaults,
  ],
  (flag, name, warnings) => run(`queue set ${name} ${flag}`, warnings),
);

const time = "2100-01-01T00:00:00.000Z";
testFlags(
  "schedule set",
  [
    [`--at ${time}`, `--times ${time}`, { times: [time] }],
    [`--start ${time} --every 60`, `--start-at ${time} --every 1m`, { startAt: time }],
    [`--end ${time} --every 3600`, `--end-at ${time} --every 1h`, { endAt: time }],
  ],
  async (flag, name, warnings) => {
    await run(`schedule preview ${flag}`, warnings);
    await run(`schedule set ${name} scheduled ${flag}`, warnings);
    return run(`schedule show ${name}`, ["schedule get"]);
  },
);

test("--key is the idempotency key, and its warning names the fairness key", async () => {
  const { id } = await run("enqueue charges 1 --key c12", ["--idempotency-key"]);
  assertHas(await run("enqueue charges 1 -k c12", ["--idempotency-key"]), { id, duplicate: true });
  assertHas(await run("enqueue charges 1 --idempotency-key c12"), { id, duplicate: true });
  assertHas(await run("task get -k c12", ["--idempotency-key"]), { id, fairnessKey: undefined });
  assertHas(await run("task log --key c12", ["--idempotency-key"]), { lines: [] });
  const env = reaching(server);
  assert.equal((await runInProcess("task result --key c12", { env })).code, 75);
  const { stdout, stderr } = await runInProcess("enqueue charges 1 --key c13", { env });
  assert.match(stdout, /^[0-9a-f-]{36}\n$/u);
  assert.match(stderr, /^quorumq: warning: .*the idempotency key.*use --fairness-key\)\n$/u);
});

test("--once gives the lines the same keys as --idempotency-key-prefix", async () => {
  await run("enqueue lines --lines --once import", ["--idempotency-key-prefix"]);
  assertHas(await run("enqueue lines --lines --idempotency-key-prefix import"), { duplicates: 2 });
});

test("a former flag cannot be combined with its replacement, and a value is never taken for one", async () => {
  const env = reaching(server);
  for (const line of [
    "enqueue q 1 --for a --fairness-key a",
    `status --url ${nowhere} --http ${nowhere}`,
  ]) {
    const { code, stderr } = await runInProcess(line, { env });
    assert.equal(code, 64);
    assert.match(stderr, /cannot be used with .*, which replaces it/u);
  }
  assertHas(await run("task list --text --key"), { tasks: [] });
  assertHas(await run("queue get show"), { queue: "show" });
  assertHas(await run("enqueue groups 1"), { queue: "groups" });
});

test("unique keeps its flags, values and output", async () => {
  const warning = ["enqueue --unique-key"];
  const first = await run("unique index c7 --for waiting --delay 600 --within 900", warning);
  assertHas(first, { outcome: "created", payload: {}, state: "delayed" });
  const { id } = first;
  const env = reaching(server);
  const kept = await runInProcess("unique index c7 --for unended --on-repeat first", { env });
  assert.equal(kept.stdout, `first ${id}\n`);
  assert.equal((await runInProcess("unique index c7 --on-repeat refuse", { env })).code, 5);
  const later = "--for waiting --on-repeat postpone --delay 700 --latest 800";
  assertHas(await run(`unique index c7 ${later}`, warning), { id, outcome: "postponed" });
  assertHas(await run("enqueue index 2 --unique-key c7"), { id, outcome: "kept" });
  const replace = "--unique-for waiting --on-duplicate replace --delay 10m --max-delay 1h";
  const replaced = await run(`enqueue index 3 --unique-key c7 ${replace}`);
  assertHas(replaced, { outcome: "replaced" });
  assertHas(await run(`task get ${replaced.id}`), { payload: 3 });
  await run("enqueue index 4 --unique-key c8 --unique 15m");
  assert.equal((await runInProcess("enqueue index 1 --unique 5m", { env })).code, 64);
});

test("drain closes, drain --undo opens, and queue pause --for ends by itself", async () => {
  const env = reaching(server);
  for (const target of ["moving", "--all"]) {
    await run(`drain ${target}`, ["queue close"]);
    assert.equal((await runInProcess("enqueue moving 1", { env })).code, 5);
    await run(`drain ${target} --undo`, ["queue open"]);
    await run("enqueue moving 1");
  }
  assert.equal((await runInProcess("drain moving -w 0", { env })).code, 75);
  await run("queue pause moving --for 3600", ["--duration"]);
  const queue = await run("queue --no-color show moving", ["queue get"]);
  assertHas(queue, { ready: 2, paused: true, closed: true });
  assert.equal(typeof queue["pausedUntil"], "string");
});

test("limit key reads without a rule, and overrides with one", async () => {
  await run("limit set api --key-concurrency 2");
  assertHas(await run("limit show api", ["limit get"]), { keyConcurrency: 2 });
  const set = await run("limit key api c7 --concurrency 0 --for 3600", ["limit set-key"]);
  assertHas(set, { fairnessKey: "c7", concurrency: 0 });
  assert.equal(typeof set["expiresAt"], "string");
  assert.deepEqual(
    await run("limit key api c7", ["limit get-key"]),
    await run("limit get-key api c7"),
  );
  assertHas(await run("limit set-key api c8 --rate 5 --period 1m"), { periodSeconds: 60 });
});

test("workflow create --key is the id, and a task's key in the file is its fairness key", async () => {
  await run(`workflow create ${steps} -k v7 --keep 3600`, ["--id", "--retention", "fairnessKey"]);
  const { id, tasks } = await run("workflow show v7", ["workflow get"]);
  assert.equal(id, "v7");
  const [{ taskId }] = tasks as [{ taskId: string }];
  assertHas(await run(`task get ${taskId}`), { fairnessKey: "c7", workflowId: "v7" });
});

test("the plural nouns keep their subcommands", async () => {
  assert.deepEqual(await run("elections", ["election"]), await run("election list"));
  assert.deepEqual(await run("elections show e", ["election get"]), await run("election get e"));
  assertHas(await run("groups add outbox a b", ["group"]), { changed: 2 });
  assert.deepEqual(await run("groups", ["group"]), await run("group list"));
  assert.deepEqual(await run("groups show outbox", ["group get"]), await run("group get outbox"));
});

test("bench --seconds is the duration", async () => {
  const line = "bench --seconds 0.5 --warm-up 0 --batch 1 --producers 1 --workers 1";
  assertHas(await run(line, ["--duration"]), { seconds: 0.5, lost: 0 });
});

test("--http, --grpc, their variables and their profiles keep working", async () => {
  const grpc = `127.0.0.1:${server.ports.grpc}`;
  await run(`--http ${server.url} queue list`, ["--url"], { QUORUMQ_URL: nowhere });
  await run("queue list", ["QUORUMQ_URL"], { QUORUMQ_HTTP: server.url });
  // A gRPC address needs no HTTP.
  await run(`--grpc ${grpc} enqueue direct 1`, ["--url"], { QUORUMQ_URL: nowhere });
  const both = ["QUORUMQ_URL", "QUORUMQ_URL"];
  await run("enqueue direct 1", both, { QUORUMQ_HTTP: nowhere, QUORUMQ_GRPC: grpc });
  await run(`profile set old --http ${nowhere} --grpc ${grpc}`, ["--url", "--url"], {});
  await run("--profile old enqueue direct 1", [], {});
  assertHas(await run("profile show old", ["profile get"], {}), { http: nowhere, grpc });
  assertHas(await run("profile remove old", ["profile delete"], {}), { removed: "old" });
});

test("--url overrides a gRPC address of lower precedence, and the variables must agree", async () => {
  await run("profile set stale --grpc 127.0.0.1:1", ["--url"], {});
  const stale = { QUORUMQ_HTTP: nowhere, QUORUMQ_GRPC: "127.0.0.1:1" };
  await run(`--url ${server.url} enqueue direct 1`, [], stale);
  await run("--profile stale enqueue direct 1");
  const env = { ...reaching(server), QUORUMQ_HTTP: nowhere };
  assert.match((await runInProcess("status", { env })).stderr, /differs from QUORUMQ_URL/u);
});

test("help and completion show only current names", async () => {
  const former =
    /^ *(-\w, )?(show|drain|unique|elections|groups|key|--(http|grpc|key|for|once|tag|backoff|breaker|keep-done|at))\s/mu;
  for (const command of ["", "enqueue", "queue", "queue set", "limit", "schedule set"]) {
    const { stdout } = await runInProcess(`${command} --help`.trim(), {});
    assert.match(stdout, /^Usage/u);
    assert.doesNotMatch(stdout, former);
  }
  for (const words of [[""], ["queue", ""], ["enqueue", "--"]]) {
    const { stdout } = await runCli(["complete", "--", ...words]);
    assert.match(stdout, /^(enqueue|get|--fairness-key)\s/mu);
    assert.doesNotMatch(stdout, former);
  }
});
