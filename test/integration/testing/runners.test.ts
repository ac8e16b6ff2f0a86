/**
 * The built SDK and test kit in real Vitest, Jest and node:test, around their fake timers. The test
 * files are generated, because each runner needs its own imports.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { appendFileSync, cpSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { DocumentBlocks } from "../document-blocks.ts";
import { findLibrary, installPackages } from "../installed-packages.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";

const directory = makeDirectory();
const project = join(directory.path, "project");
let server: Server;

before(async () => {
  // A copy, because runners transform the files of a linked package.
  installPackages(project);
  symlinkSync(findLibrary("vitest").folder, join(project, "node_modules/vitest"));
  writeFileSync(join(project, "package.json"), "{}");
  server = await startServer(join(directory.path, "data"));
});

after(async () => {
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

function run(args: readonly string[]): Promise<string> {
  const env = { PATH: process.env["PATH"] ?? "", REAL_URL: server.url, NO_COLOR: "1" };
  return new Promise((resolve, reject) => {
    execFile(process.execPath, args, { cwd: project, env, timeout: 240_000 }, (error, out, err) =>
      error ? reject(new Error(`${error.message}\n${out}`)) : resolve(out + err),
    );
  });
}

/** Uses `test`, `assert`, `fake`, `restore`, `sdk` and `kit`. */
const body = `
const mail = sdk.defineTask({
  name: "mail",
  options: { backoffPolicy: "fixed", backoffSeconds: "10m" },
  handler: ({ to }, { task }) => {
    if (task.attempt < 3) throw new TypeError("down");
    return to;
  },
});

test("the test kit works before, during and after fake timers", async () => {
  const lasting = await kit.createTestServer({ tasks: [mail] });
  for (const change of [() => undefined, restore, fake, restore]) {
    change();
    const fresh = await kit.createTestServer({ tasks: [mail] });
    for (const server of [lasting, fresh]) {
      const handle = await server.client.tasks.enqueue(mail, { to: "ada" });
      await server.advance("1d");
      assert.equal(await handle.result().catch((error) => error.code), "ada");
      assert.equal((await handle.get()).attemptHistory[0].exception.type, "TypeError");
    }
    assert.equal(await kit.runHandler(mail, { to: "bob" }, { attempt: 3 }), "bob");
    await assert.rejects(fresh.advance("soon"), sdk.QuorumQError);
    await fresh.close();
  }
  assert.equal((await fetch(lasting.url + "/readyz")).status, 200);
  await lasting.close();
});
`;

/** Like `body`, for a real server. */
const sdkBody = `
test("a client of a real server works before, during and after fake timers", async () => {
  const echo = sdk.defineTask({ name: "echo-" + Math.random().toString(36).slice(2), handler: (n) => n });
  const clients = ["grpc", "http"].map((transport) => sdk.createClient(process.env.REAL_URL, { transport }));
  await clients[0].createWorker({ tasks: [echo] }).start();
  for (const change of [() => undefined, restore, fake, restore]) {
    const pending = clients.map((client) => client.tasks.enqueue(echo, 1));
    change();
    pending.push(...clients.map((client) => client.tasks.enqueue(echo, 1)));
    for (const handle of await Promise.all(pending)) assert.equal(await handle.result(), 1);
  }
  fake();
  await Promise.all(clients.map((client) => client.close()));
  restore();
});
`;

/** Writes two test files: one installs fake timers before the import, and one only after it. */
function writeTests(folder: string, extension: string, head: string): string[] {
  mkdirSync(join(project, folder));
  const load = extension === "mjs" ? "await import" : "require";
  const imports = `const sdk = ${load}("quorumq"); const kit = ${load}("quorumq-server/testing");`;
  return Object.entries({ early: "fake();", late: "" }).map(([name, first]) => {
    const path = join(folder, `${name}.test.${extension}`);
    writeFileSync(join(project, path), [head, first, imports, sdkBody, first, body].join("\n"));
    return path;
  });
}

test("Vitest, with threads and with forks", async () => {
  const head = `import assert from "node:assert/strict"; import { test, vi } from "vitest";
const fake = () => vi.useFakeTimers(); const restore = () => vi.useRealTimers();`;
  writeTests("vitest", "mjs", head);
  const vitest = [join(findLibrary("vitest").folder, "vitest.mjs"), "run", "--dir", "vitest"];
  for (const pool of ["threads", "forks"]) {
    const output = await run([...vitest, "--pool", pool, "--testTimeout", "100000"]);
    assert.match(output, /Tests {2}4 passed/);
  }
});

test("Jest, whose fake timers include nextTick and queueMicrotask", async () => {
  const head = `const assert = require("node:assert/strict");
const fake = () => jest.useFakeTimers(); const restore = () => jest.useRealTimers();`;
  writeTests("jest", "js", head);
  const config = JSON.stringify({ roots: ["jest"], transform: {}, testTimeout: 100_000 });
  const flags = ["--config", config, "--runInBand", "--cacheDirectory", join(project, "cache")];
  const output = await run([join(findLibrary("jest").folder, "bin/jest.js"), ...flags]);
  assert.match(output, /Tests: +4 passed/);
  assert.doesNotMatch(output, /did not exit/);
});

test("node:test, which exits only if nothing is left open", async () => {
  const head = `import assert from "node:assert/strict"; import { mock, test } from "node:test";
const restore = () => mock.timers.reset(); const fake = () => { restore(); mock.timers.enable(); };`;
  for (const path of writeTests("node", "mjs", head))
    assert.match(await run(["--test-reporter", "tap", path]), /# pass 2\n/);
});

test("a sandbox runs its handler, and the kit prints nothing", async () => {
  const definition = `import { defineTask } from "quorumq";
const sandbox = { kind: "thread", module: import.meta.url };
export const next = defineTask({ name: "next", sandbox, handler: (n) => n + 1 });`;
  const program = `import { createTestServer } from "quorumq-server/testing";
import { next } from "./next.mjs";
const server = await createTestServer({ tasks: [next] });
const handle = await server.client.tasks.enqueue(next, 1, { delaySeconds: "1h" });
await server.advance("1d");
console.log(await handle.result());
await server.close();`;
  writeFileSync(join(project, "next.mjs"), definition);
  writeFileSync(join(project, "sandbox.mjs"), program);
  assert.equal(await run(["sandbox.mjs"]), "2\n");
});

test("the kit rejects an SDK of another version", async () => {
  const other = join(project, "other/node_modules");
  for (const name of ["quorumq", "quorumq-server"])
    cpSync(join(project, "node_modules", name), join(other, name), { recursive: true });
  appendFileSync(
    join(other, "quorumq/dist/client/index.cjs"),
    '\nmodule.exports = { ...module.exports, sdkVersion: "9.9.9" };',
  );
  writeFileSync(join(project, "other/main.cjs"), 'require("quorumq-server/testing");');
  await assert.rejects(run(["other/main.cjs"]), /quorumq 9\.9\.9: install the same version/);
});

test("the documented example passes, and may write no file", async () => {
  const blocks = new DocumentBlocks("src/docs/reference/testing.md");
  writeFileSync(join(project, "example.mjs"), blocks.take("js", "createTestServer"));
  const flags = ["--permission", "--allow-net", "--allow-fs-read=*", "--test-reporter", "tap"];
  assert.match(await run([...flags, "example.mjs"]), /# pass 2\n/);
  assert.deepEqual(blocks.left(), []);
});
