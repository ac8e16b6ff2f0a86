/**
 * The Python client (src/clients/python): its checks, the unittest modules of this folder, and the
 * examples of its reference. Installs the packages of requirements.txt from PyPI.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { appendFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, before, describe, type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import pg from "pg";
import { aesGcmCodec, createClient } from "../../../src/clients/typescript/index.ts";
import { outboxMigration } from "../../../src/clients/typescript/outbox/format.ts";
import { errorCodes } from "../../../src/common/base/errors.ts";
import { program, requires } from "../../prerequisites.ts";
import { checkInPython, pythonSeeds } from "../../programs/python.ts";
import { Cluster } from "../cluster/cluster.ts";
import { DocumentBlocks } from "../document-blocks.ts";
import { needsPostgres, type Postgres, startPostgres } from "../postgres.ts";
import {
  type Env,
  entry,
  makeDirectory,
  runQuorumq,
  type Server,
  startServer,
} from "../process.ts";
import { outboxCases } from "./outbox-cases.ts";

const here = fileURLToPath(new URL(".", import.meta.url));
const root = join(here, "../../..");
const source = join(root, "src/clients/python");
const page = "src/docs/reference/python.md";
const blocks = new DocumentBlocks(page);
const directory = makeDirectory();
const environment = join(directory.path, "venv");
const pytestWithPlugins = `python -m pytest -q -p no:cacheprovider -o "quorumq_command=${process.execPath} ${entry}"`;
const pytest = `${pytestWithPlugins} -p no:django`;
const timeoutMs = 300_000;
const stepExamples = ["approval.py", "fan_out.py", "squares.py", "videos.py"];
let server: Server;

/** Starts a shell command in the virtual environment. `ended` never rejects. */
function launch(command: string, cwd: string, more: Env = {}) {
  const env = {
    ...process.env,
    PATH: `${join(environment, "bin")}:${process.env["PATH"]}`,
    PYTHONPATH: here,
    PYTHONPYCACHEPREFIX: join(directory.path, "bytecode"),
    PYTHONDONTWRITEBYTECODE: "",
    QUORUMQ_URL: server.url,
    QUORUMQ_TOKEN: "",
    ...more,
  };
  const options = { cwd, env, timeout: timeoutMs, killSignal: "SIGKILL" } as const;
  let kill = (_: NodeJS.Signals): boolean => false;
  const ended = new Promise<{ isOk: boolean; stdout: string; stderr: string }>((resolve) => {
    const child = execFile("sh", ["-c", `exec ${command}`], options, (error, stdout, stderr) =>
      resolve({ isOk: error === null, stdout, stderr }),
    );
    kill = (signal) => child.kill(signal);
  });
  return { ended, kill };
}

async function run(command: string, cwd = directory.path, env: Env = {}): Promise<string> {
  const { isOk, stdout, stderr } = await launch(command, cwd, env).ended;
  assert.ok(isOk, `${command}\n${stdout}${stderr}`);
  return stdout;
}

/** Runs `use` while a worker runs, which must then exit cleanly on SIGTERM. */
async function withWorker(worker: ReturnType<typeof launch>, use: () => Promise<unknown>) {
  try {
    await use();
  } finally {
    worker.kill("SIGTERM");
    const { isOk, stderr } = await worker.ended;
    assert.ok(isOk, stderr);
  }
}

/** Writes the examples whose first lines name these files, and returns their folder. */
function writeExamples(folder: string, ...names: readonly string[]): string {
  const cwd = join(directory.path, folder);
  for (const name of names) {
    mkdirSync(dirname(join(cwd, name)), { recursive: true });
    writeFileSync(join(cwd, name), blocks.take("python", `# ${name}\n`));
  }
  return cwd;
}

async function stop(node: Server): Promise<void> {
  node.signal("SIGTERM");
  await node.ended;
}

async function checkTls(t: TestContext): Promise<void> {
  const cwd = writeExamples("tls", "secure.py");
  const made = await runQuorumq(["certs", "--out", "certs", "n1", "billing", "shop"], {}, cwd);
  assert.equal(made.code, 0, made.stderr);
  const token = "a-long-random-text-of-32-bytes-or-more";
  const entries = [
    { token, subject: "by-token" },
    { certificate: "billing", subject: "billing" },
    { certificate: "shop", subject: "shop" },
  ].map((entry) => ({ ...entry, roles: ["producer", "worker"] }));
  writeFileSync(join(cwd, "tokens.yaml"), JSON.stringify(entries), { mode: 0o600 });
  writeFileSync(join(cwd, "token"), `${token}\n`);
  const node = await startServer(join(cwd, "data"), {
    QUORUMQ_TLS_CERT: join(cwd, "certs/n1.pem"),
    QUORUMQ_TLS_KEY: join(cwd, "certs/n1-key.pem"),
    QUORUMQ_TLS_CA: join(cwd, "certs/ca.pem"),
    QUORUMQ_TLS_CLIENTS: "optional",
    AUTH_TOKENS_FILE: join(cwd, "tokens.yaml"),
  });
  t.after(() => stop(node));
  const url = node.url.replace("http:", "https:");
  await run("python -m unittest test_tls", cwd, { QUORUMQ_URL: url });
  const example = readFileSync(join(cwd, "secure.py"), "utf8");
  writeFileSync(join(cwd, "secure.py"), example.replace("https://localhost:8080", url));
  assert.equal(await run("python secure.py", cwd), "by-token\n");
}

/** Writes the project of the reference, and returns its folder. */
async function createDjangoProject(folder: string, ...names: readonly string[]): Promise<string> {
  const cwd = writeExamples(folder, "shop/tasks.py", ...names);
  await run("django-admin startproject config .", cwd);
  const settings = blocks.take("python", "# settings.py");
  const url = "http://localhost:8080";
  appendFileSync(join(cwd, "config/settings.py"), settings.replace(url, server.url));
  return cwd;
}

function describeOutbox(): void {
  let postgres: Postgres;
  before(async () => {
    postgres = await startPostgres();
  });
  after(() => postgres.stop());

  test("psycopg, SQLAlchemy and the pytest fixture", async () => {
    const cwd = join(directory.path, "outbox");
    mkdirSync(cwd);
    writeFileSync(join(cwd, "cases.json"), JSON.stringify(outboxCases()));
    const env = { DATABASE_URL: postgres.url(), BOUNCER_URL: (await postgres.startBouncer())() };
    await run(`${pytest} ${join(here, "test_outbox.py")}`, cwd, env);
  });

  test("the example runs with a relay", async (t) => {
    const cwd = writeExamples("orders", "tasks.py", "worker.py", "orders.py");
    const admin = new pg.Pool({ connectionString: postgres.url() });
    await admin.query("CREATE DATABASE orders").finally(() => admin.end());
    const pool = new pg.Pool({ connectionString: postgres.url("orders") });
    const client = createClient(server.url);
    t.after(async () => {
      await client.close();
      await pool.end();
    });
    await pool.query(`${outboxMigration}; CREATE TABLE orders (customer text)`);
    await client.outbox(pool).createRelay().start();
    const env = { DATABASE_URL: postgres.url("orders") };
    await withWorker(launch("python worker.py", cwd), async () => {
      assert.equal(await run("python orders.py", cwd, env), "sent to ada\n");
    });
  });

  test("Django's task backend", async () => {
    const cwd = await createDjangoProject("django-outbox", "shop/registration.py");
    const { hostname: HOST, port: PORT, username: USER } = new URL(postgres.url());
    const database = { ENGINE: "django.db.backends.postgresql", NAME: "shop", HOST, PORT, USER };
    const databases = `DATABASES = ${JSON.stringify({ default: database })}\n`;
    appendFileSync(join(cwd, "config/settings.py"), `\n${databases}`);
    writeExamples("django-outbox", "config/production.py");
    const file = join(here, "test_django_outbox.py");
    await run(`${pytestWithPlugins} --ds config.production ${file}`, cwd);
  });

  test("Django creates the tables of `quorumq relay migrate`", () => {
    const text = readFileSync(join(source, "quorumq/django/outbox.sql"), "utf8");
    assert.equal(text.slice(text.indexOf("\n") + 1), `${outboxMigration};\n`);
  });
}

describe("the Python client", requires(program("python3")), () => {
  before(async () => {
    server = await startServer(join(directory.path, "data"), {
      QUORUMQ_STORAGE_NUM_SHARDS: "4",
    });
    await run(`python3 -m venv ${environment}`);
    const pinned = `--quiet --no-compile --requirement ${join(here, "requirements.txt")}`;
    await run(`${blocks.take("sh", "pip install").trim()} ${pinned}`, root);
  });
  after(async () => {
    await stop(server);
    directory.remove();
  });

  // These tests mostly wait, for leases and for the last claim of each worker.
  describe("with one node", { concurrency: 3 }, () => {
    describe("the outbox", { ...needsPostgres, concurrency: 1 }, describeOutbox);

    for (const name of [
      "test_worker.AbortTest",
      "test_worker.AsyncTest",
      "test_worker.OutcomeTest",
      "test_steps.StepTest",
      "test_steps.AsyncStepTest",
      "test_steps.InterruptedStepTest",
      "test_steps.LateCompensationTest",
      "test_steps.RestoredErrorTest",
      "test_restarts",
      "test_values",
      "test_schemas",
      "test_arrival",
      "test_codec",
      "test_middleware",
      "test_batches",
      "test_faults",
      "test_client",
    ]) {
      test(name, async () => void (await run(`python -m unittest ${name}`)));
    }

    for (const style of ["async", "blocking"] as const) {
      test(`random programs agree with a run without crashes, in ${style} handlers`, async () => {
        const python = join(environment, "bin/python");
        for (const seed of pythonSeeds)
          await checkInPython({ url: server.url, python, style, seed });
      });
    }

    test("the shared scenarios, definitions, namespaces and the pytest fixture", async () => {
      const cwd = writeExamples("pytest", "tasks.py", "test_mail.py");
      const files = ["test_scenarios.py", "test_definitions.py"].map((name) => join(here, name));
      await run(`${pytest} test_mail.py ${files.join(" ")}`, cwd);
    });

    test("TLS, client certificates and tokens", checkTls);

    test("the examples run, and exchange tasks with the TypeScript client", async (t) => {
      const names = [
        "tasks.py",
        "worker.py",
        "produce.py",
        "invoices.py",
        "payouts.py",
        "failure.py",
        "pages.py",
      ];
      const cwd = writeExamples("examples", ...names);
      const client = createClient(server.url);
      t.after(() => client.close());
      await withWorker(launch("python worker.py", cwd), async () => {
        assert.equal(await run("python produce.py", cwd), "sent to ada@example.org\n");
        const handle = await client.tasks.enqueue("mail", { to: "node" });
        assert.equal(await handle.result(), "sent to node");
      });
      await client.createWorker({ queues: ["node"], handler: () => ({ from: "Node" }) }).start();
      const script = "print(quorumq.Client().tasks.enqueue('node', 1).result(60))";
      assert.equal(await run(`python -c "import quorumq; ${script}"`), "{'from': 'Node'}\n");
      assert.equal(await run("python invoices.py", cwd), "created\nkept\n");
      assert.equal(await run("python payouts.py", cwd), "('maxAttempts',)\n");
      assert.equal(await run("python failure.py", cwd), "failed no such account KeyError\n");
      assert.equal(await run("python pages.py", cwd), "2 pages\n");
    });

    test("the examples of steps and batches run", async () => {
      const cwd = writeExamples("steps", ...stepExamples);
      assert.equal(await run("python approval.py", cwd), "paid 700\n");
      assert.match(await run("python fan_out.py", cwd), /^publishing .*:publish\n3 words\n$/u);
      assert.equal(await run("python squares.py", cwd), "completed 2470\n");
      assert.equal(await run("python videos.py", cwd), "published 7.mp4\n");
    });

    test("encrypted values pass between TypeScript and Python during a key rotation", async (t) => {
      const [oldKey, newKey] = [Buffer.alloc(32, 1), Buffer.alloc(32, 2)];
      const client = createClient(server.url, { codec: aesGcmCodec({ keys: [oldKey, newKey] }) });
      t.after(() => client.close());
      const value = {
        text: "Zoë",
        at: new Date("2030-01-02T03:04:05.678Z"),
        big: 2n ** 60n,
        map: new Map([[1, new Set(["a"])]]),
        bytes: new Uint8Array([255]),
      };
      const received: unknown[] = [];
      await client
        .createWorker({
          queues: ["to-typescript"],
          handler: (task) => {
            received.push(task.json());
            return value;
          },
        })
        .start();
      const { id } = await client.tasks.enqueue("to-python", value);
      await run(`python ${join(here, "exchange.py")} ${id}`);
      assert.deepEqual(received, [value]);
      assert.deepEqual(await client.tasks.handle("to-python", id).result(), value);
    });

    test("the recipe for Sentry reports an error with the trace of its request", async () => {
      await run("python -m unittest test_sentry", writeExamples("sentry", "tracking.py"));
    });

    test("the Django recipe", async () => {
      const cwd = await createDjangoProject("django", "shop/accounts.py");
      const env = { DJANGO_SETTINGS_MODULE: "config.settings" };
      await withWorker(launch(blocks.take("sh", "quorumq_worker"), cwd), () =>
        run("python -m unittest test_django", cwd, env),
      );
      await run(`${pytest} ${join(here, "test_django_worker.py")}`, cwd, env);
    });
  });

  test("three nodes, whose leader is killed under load", async (t) => {
    const cluster = await Cluster.start();
    t.after(() => cluster.stop());
    const leader = await cluster.leader();
    const env = { QUORUMQ_URL: leader.url, LEADER_PID: String(leader.server?.pid) };
    await run("python -m unittest test_failover", directory.path, env);
  });

  test("ruff and mypy --strict accept the package and the examples", async () => {
    await run("ruff check --no-cache", source);
    await run("ruff format --no-cache --check", source);
    const names = [
      "produce.py",
      "tasks.py",
      "invoices.py",
      "payouts.py",
      "pages.py",
      "orders.py",
      ...stepExamples,
    ];
    const examples = writeExamples("typed", ...names);
    const paths = `quorumq ${join(here, "typed_usage.py")} ${examples}`;
    await run(`mypy --cache-dir /dev/null ${paths}`, source);
  });

  test("the retry rules are those of the error table", async () => {
    const sets = "sorted(t.AMBIGUOUS | t._LATER | t._ELSEWHERE)";
    const retried = await run(`python -c "import quorumq._transport as t; print(*${sets})"`);
    // As in the TypeScript client, errors that can last for hours are reported at once.
    const longLasting = ["insufficient_storage", "upgrading"];
    const expected = Object.entries(errorCodes)
      .filter(([code, { retry }]) => retry !== "never" && !longLasting.includes(code))
      .map(([code]) => code);
    assert.deepEqual(retried.trim().split(" "), [...expected, "unavailable"].sort());
  });

  test("every example has a test", () => assert.deepEqual(blocks.left(), []));
});
