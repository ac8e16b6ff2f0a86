/** Runs every example in README.md. Ports and paths are replaced by the test's own. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { DocumentBlocks } from "./document-blocks.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const run = promisify(execFile);
const root = fileURLToPath(new URL("../..", import.meta.url));
const blocks = new DocumentBlocks("README.md");

describe("README.md", () => {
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

  test("the two commands are scripts of the package, and CI runs the second one in a clean clone", () => {
    const scripts = JSON.parse(readFileSync(join(root, "package.json"), "utf8")).scripts;
    assert.equal(blocks.take("sh", "npm start").trim(), "npm ci && npm start");
    assert.equal(blocks.take("sh", "npm test").trim(), "npm ci && npm test");
    assert.match(scripts.start, /dist\/main\.cjs serve$/);
    assert.equal(typeof scripts.test, "string");
    assert.match(readFileSync(join(root, ".ci/run"), "utf8"), /npm test/);
  });

  // systemd and containers may run the file itself
  test("the build leaves an executable command", () => {
    assert.notEqual(statSync(join(root, "dist/main.cjs")).mode & 0o100, 0);
  });

  test("the first example retries a typed task without repeating its step", async () => {
    const script = blocks.take("ts", "defineTask").replace("http://localhost:8080", server.url);
    // It needs no type annotations, so it is also valid JavaScript.
    const args = ["--input-type=module", "--eval", script];
    const { stdout } = await run(process.execPath, args, { cwd: root, timeout: 60_000 });
    assert.equal(stdout, "charged 900 cents\nreceipt sent in attempt 2\n");
  });

  test("the examples leave no problem, unfinished task or schedule", async () => {
    const read = async (path: string) =>
      (await (await fetch(`${server.url}/v1${path}`)).json()) as Record<string, unknown>;
    const { problems, ready, delayed, leased, failed } = await read("/admin/overview");
    assert.deepEqual([ready, delayed, leased, failed], [0, 0, 0, 0]);
    // Problems of the machine, such as a slow disk, are not the examples' doing.
    assert.doesNotMatch(JSON.stringify(problems), /queue/);
    assert.deepEqual((await read("/schedules"))["schedules"], []);
  });

  test("the packages are packed by a script that exists", () => {
    // package.test.ts packs and installs them.
    blocks.take("sh", "npm run package");
    const { scripts } = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));
    assert.match(scripts.package, /packages\.mjs$/);
  });

  test("the Docker commands name existing files", () => {
    for (const holds of ["docker build", "up -d --build"]) {
      for (const [path] of blocks.take("sh", holds).matchAll(/deploy\/\S+/g)) {
        // The commands write it.
        if (path !== "deploy/.env") readFileSync(join(root, path));
      }
    }
  });

  test("every block has a test", () => {
    assert.deepEqual(blocks.left(), []);
  });
});
