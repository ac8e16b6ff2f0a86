/**
 * Follows each page of src/docs/guide against its own node, and runs the example service.
 *
 * A `ts` block that starts with `// name.ts` is a file, and any other continues the previous one. A
 * `console` block has commands after `$ ` and their output, in which `…` stands for any text.
 */

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import {
  appendFileSync,
  cpSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { findLibrary, installPackages } from "./installed-packages.ts";
import { needsPostgres, startPostgres } from "./postgres.ts";
import { entry, makeDirectory, startServer } from "./process.ts";
import { until } from "./shard-processes.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const guide = join(root, "src/docs/guide");
const example = join(root, "src/examples/service");
const directory = makeDirectory();
const project = directory.path;
after(() => directory.remove());

/** Installs the packages of the example service. All but our own are links into this repository. */
function createProject(): void {
  const manifest = JSON.parse(readFileSync(join(example, "package.json"), "utf8"));
  const own = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));
  installPackages(project);
  mkdirSync(join(project, "node_modules/@types"), { recursive: true });
  for (const [name, version] of Object.entries({
    ...manifest.dependencies,
    ...manifest.devDependencies,
  })) {
    const isOwn = name.startsWith("quorumq");
    assert.equal(version, isOwn ? own.version : findLibrary(name).version, name);
    if (!isOwn) symlinkSync(findLibrary(name).folder, join(project, "node_modules", name));
  }
  // Only the guide uses these packages.
  for (const name of ["bullmq", "pg", "@types/pg"])
    symlinkSync(join(root, "node_modules", name), join(project, "node_modules", name));
  for (const name of ["package.json", "tsconfig.json"])
    cpSync(join(example, name), join(project, name));
  cpSync(example, join(project, "shop"), {
    recursive: true,
    filter: (path) => !path.endsWith("node_modules"),
  });
}

function blocksOf(path: string) {
  const blocks = readFileSync(path, "utf8").matchAll(/^```(\w*)\n([\s\S]*?)^```$/gm);
  return [...blocks].map(([, language, text = ""]) => ({ language, text }));
}

/** Writes the files of a page into a folder of the project. */
function writeFiles(page: string): string {
  const folder = join(project, page.replace(".md", ""));
  mkdirSync(folder);
  let file = "";
  for (const { text } of blocksOf(join(guide, page)).filter(({ language }) => language === "ts")) {
    file = /^\/\/ (\S+\.ts)\n/.exec(text)?.[1] ?? file;
    assert.notEqual(file, "", `${page}: the first block names its file`);
    appendFileSync(join(folder, file), text);
  }
  return folder;
}

/** Replaces npx, which takes longer to start than most examples take to run. */
const npx = `npx() {
  case $1 in
    quorumq) node "${entry}" "\${@:2}" ;;
    tsx) node --import tsx "\${@:2}" ;;
    vitest) node "${findLibrary("vitest").folder}/vitest.mjs" "\${@:2}" --root . ;;
    tsc) node "${root}/node_modules/typescript/bin/tsc" "\${@:2}" ;;
    *) return 127 ;;
  esac
}
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
`;

/** Set for the page about the outbox. */
let databaseUrl = "";

function environmentOf(url: string) {
  const PATH = process.env["PATH"] ?? "";
  return { PATH, NO_COLOR: "1", QUORUMQ_URL: url, DATABASE_URL: databaseUrl };
}

async function runShell(script: string, cwd: string, url = ""): Promise<string> {
  const options = { cwd, env: environmentOf(url), timeout: 180_000 };
  const run = promisify(execFile)("bash", ["-ec", `exec 2>&1\n${npx}${script}`], options);
  return (await run.catch((error) => assert.fail(`${script}\n${error.stdout}`))).stdout;
}

async function startNode(t: TestContext, folder: string, env = {}): Promise<string> {
  const server = await startServer(join(folder, "data"), env);
  t.after(async () => {
    server.signal("SIGTERM");
    await server.ended;
  });
  return server.url;
}

/** Runs the commands of a `console` block, and compares their output with the text below them. */
async function runSession(text: string, folder: string, url: string): Promise<void> {
  const lines = text.split(/(?<=\n)/);
  const script = lines.flatMap((line) => (line.startsWith("$ ") ? [line.slice(2)] : [])).join("");
  const shown = lines.filter((line) => !line.startsWith("$ ")).join("");
  const parts = shown.split(/…\n?/).map(RegExp.escape);
  assert.match(await runShell(script, folder, url), new RegExp(`^${parts.join("[^]*?")}$`));
}

/** Its commands need Redis, so bullmq/import.test.ts and bullmq/switch.test.ts run them. */
const importPage = "bullmq-import.md";
const outboxPage = "outbox.md";

createProject();
const pages = readdirSync(guide).map((page) => ({ page, folder: writeFiles(page) }));

test("the guide and the example service compile", async () => {
  await runShell("npx tsc", project);
});

for (const { page, folder } of pages) {
  test(`${page} prints what it shows`, page === outboxPage ? needsPostgres : {}, async (t) => {
    const url = await startNode(t, folder);
    if (page === outboxPage) {
      const postgres = await startPostgres();
      t.after(() => postgres.stop());
      databaseUrl = postgres.url();
    }
    for (const name of readdirSync(folder).filter((name) => name.endsWith(".ts"))) {
      const text = readFileSync(join(folder, name), "utf8");
      writeFileSync(join(folder, name), text.replaceAll("http://localhost:8080", url));
    }
    for (const { language, text } of blocksOf(join(guide, page))) {
      if (language === "console") await runSession(text, folder, url);
      else if (language === "sql")
        await runShell(`psql "$DATABASE_URL" <<'END'\n${text}END`, folder);
      // The project and the node stand for these commands.
      else if (language !== "ts" && page !== importPage)
        assert.equal(text, "npm install zod tsx vitest\nnpx quorumq serve\n");
    }
  });
}

test("the tests of the example service pass", async () => {
  assert.match(await runShell("npx vitest run", join(project, "shop")), /Tests {2}4 passed/);
});

test("the example service handles the requests of its README, and stops on SIGTERM", {
  timeout: 180_000,
}, async (t) => {
  const cwd = join(project, "shop");
  const env = { ...environmentOf(await startNode(t, cwd)), PORT: "0" };
  const service = spawn(process.execPath, ["--import", "tsx", "main.ts"], {
    cwd,
    env,
    stdio: ["ignore", "pipe", "inherit"],
  });
  t.after(() => service.kill("SIGKILL"));
  const exited = once(service, "exit");
  const expected = new Set([": Welcome!", "booked 700 cents", ": Download https://"]);
  for await (const line of createInterface({ input: service.stdout })) {
    const port = /^listening .*port: (\d+)/.exec(line)?.[1];
    if (port !== undefined) {
      const script = blocksOf(join(example, "README.md"))
        .map(({ text }) => text)
        .join("");
      const output = await runShell(script.replaceAll("localhost:3000", `127.0.0.1:${port}`), cwd);
      assert.match(output, /^(\{"id":"[^"]+"\}\n){3}\{"state":"\w+","progress":[\d.]+\}\n$/);
    }
    for (const text of expected)
      if (line.includes(text) && expected.delete(text) && expected.size === 0)
        service.kill("SIGTERM");
  }
  assert.deepEqual([...expected], []);
  assert.deepEqual(await exited, [0, null]);
});

test("the example service is rolled forward and back while both versions run", {
  timeout: 180_000,
}, async (t) => {
  const [older, newer] = [join(project, "shop"), join(project, "shop-2")];
  mkdirSync(newer);
  for (const name of readdirSync(older).filter((one) => one.endsWith(".ts"))) {
    const text = readFileSync(join(older, name), "utf8");
    writeFileSync(
      join(newer, name),
      text.replace("maxAttempts: 8", "maxAttempts: 3").replace("nightly:", "daily:"),
    );
  }
  const url = await startNode(t, newer, { QUORUMQ_DEFINITIONS_ROLLBACK_SECONDS: "4" });
  const start = async (cwd: string) => {
    const env = { ...environmentOf(url), PORT: "0" };
    const service = spawn(process.execPath, ["--import", "tsx", "main.ts"], { cwd, env });
    t.after(() => service.kill("SIGKILL"));
    for await (const line of createInterface({ input: service.stdout }))
      if (line.startsWith("listening")) break;
    return service;
  };
  const inForce = async () => {
    const read = async (path: string) => (await fetch(`${url}/v1/${path}`)).json();
    const { maxAttempts } = (await read("queues/welcome-mail")) as { maxAttempts: number };
    const { schedules } = (await read("schedules")) as { schedules: { name: string }[] };
    return [maxAttempts, ...schedules.map(({ name }) => name)].join(" ");
  };
  const first = await start(older);
  assert.equal(await inForce(), "8 report.nightly");
  const second = await start(newer);
  assert.equal(await inForce(), "3 report.daily");
  first.kill("SIGTERM");
  await start(older);
  assert.equal(await inForce(), "3 report.daily");
  second.kill("SIGTERM");
  await until("the rollback", async () => (await inForce()) === "8 report.nightly");
});
