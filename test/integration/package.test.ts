/**
 * The package in other projects: packed, installed by npm, compiled by old and new versions of
 * TypeScript, run by test runners, and bundled into one file that is deployed alone.
 *
 * Needs access to an npm registry.
 */
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { brokenLinks, markdownFiles } from "../markdown.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const tools = [
  "ts-5.0@npm:typescript@5.0.4",
  "ts-5.6@npm:typescript@5.6.3",
  "ts-7@npm:typescript@7.0.2",
  "@types/node@20.19.43",
  "esbuild@0.28.2",
  "jest@30.5.2",
  "vitest@4.0.15",
];

const directory = makeDirectory();
const project = join(directory.path, "project");
const installed = join(project, "node_modules/quorumq");
let server: Server;

function run(command: string, args: readonly string[], cwd = project) {
  // keeps the user's npm settings and cache
  const env = { ...process.env, GRPC: grpc() };
  const { status, stdout, stderr } = spawnSync(command, args, {
    cwd,
    env,
    encoding: "utf8",
    timeout: 300_000,
  });
  return { status, output: `${stdout}${stderr}` };
}

function grpc(): string {
  return `127.0.0.1:${server.ports.grpc}`;
}

function runsWell(command: string, args: readonly string[], cwd = project): string {
  const { status, output } = run(command, args, cwd);
  assert.equal(status, 0, `${command} ${args.join(" ")}\n${output}`);
  return output;
}

/** Runs a program of one of the project's packages. */
function tool(name: string, args: readonly string[]): string {
  return runsWell(process.execPath, [join(project, "node_modules", name), ...args]);
}

function write(name: string, text: string): void {
  writeFileSync(join(project, name), text);
}

before(async () => {
  server = await startServer(join(directory.path, "data"));
  mkdirSync(project);
  const pack = ["pack", root, "--ignore-scripts", "--silent", "--pack-destination", directory.path];
  execFileSync("npm", pack);
  const packed = readdirSync(directory.path).find((name) => name.endsWith(".tgz")) ?? "";
  write("package.json", '{ "name": "project", "private": true }');
  const quiet = ["--no-audit", "--no-fund", "--ignore-scripts", "--prefer-offline"];
  runsWell("npm", ["install", ...quiet, join("..", packed), ...tools]);
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

/** Creates a task and prints its id. */
const program = `import { createClient } from "quorumq/client";
const client = createClient({ grpc: process.env.GRPC, timeoutMs: 10000 });
client.tasks
  .enqueue("mail", { to: "ada@example.org" })
  .then(({ id }) => console.log("created", id))
  .finally(() => client.close());
`;

describe("an installed package", () => {
  test("has an SBOM that lists every runtime library and no tooling", () => {
    const readJson = (path: string) => JSON.parse(readFileSync(join(installed, path), "utf8"));
    const { dependencies, bundledLibraries, devDependencies } = readJson("package.json");
    const components: { name: string; version: string }[] =
      readJson("dist/sbom.cdx.json").components;
    const listed = new Set(components.map(({ name, version }) => `${name}@${version}`));
    const versions = { ...dependencies, ...devDependencies };
    for (const name of [...Object.keys(dependencies), ...bundledLibraries]) {
      assert.ok(listed.has(`${name}@${versions[name]}`), name);
    }
    assert.ok(!components.some(({ name }) => name === "esbuild" || name === "typescript"));
  });

  test("includes the documentation, and every link in it works", () => {
    assert.deepEqual(markdownFiles(installed, "src/docs"), markdownFiles(root, "src/docs"));
    assert.deepEqual(brokenLinks(installed), []);
  });

  test("is one copy for import and require, by both of its names", () => {
    write(
      "copies.mjs",
      `import { createRequire } from "node:module";
import { FailTask, QuorumQError } from "quorumq";
import * as client from "quorumq/client";
const required = createRequire(import.meta.url)("quorumq");
const same = [client, required].every(
  (one) => one.FailTask === FailTask && one.QuorumQError === QuorumQError,
);
console.log(same, createRequire(import.meta.url)("quorumq/package.json").name);`,
    );
    assert.equal(runsWell(process.execPath, ["copies.mjs"]), "true quorumq\n");
  });

  test("has types for TypeScript from 5.0 on, in every moduleResolution", () => {
    write(
      "types.ts",
      `import { createClient, defineTask, FailTask, type WorkerTask } from "quorumq";
const cut = defineTask({ name: "cut", handler: (video: { id: number }) => ({ url: \`/\${video.id}\` }) });
const show = defineTask({ name: "show", after: { cut }, handler: (_, { results }) => results.cut.url });
const client = createClient();
export const url: Promise<{ url: string }> = client.tasks.enqueue(cut, { id: 1 }).then((handle) => handle.result());
export const workflow = client.workflows.create({ tasks: { cut: cut.with({ id: 1 }), show: show.with({}) } });
// @ts-expect-error a missing dependency
client.workflows.create({ tasks: { show: show.with({}) } });
import { createClient as same } from "quorumq/client";
export const isSame: boolean = same === createClient;
export const worker = client.createWorker({
  queues: ["mail"],
  handler: (task: WorkerTask) => { if (task.queue === "mail") return task.json(); throw new FailTask("no"); },
});
// @ts-expect-error a payload of another type
client.tasks.enqueue(cut, { id: "1" });
`,
    );
    const options = ["--noEmit", "--strict", "--target", "es2022", "--types", "node", "types.ts"];
    const kinds = {
      "ts-5.0": ["commonjs node", "node16 node16", "esnext bundler"],
      "ts-5.6": ["nodenext nodenext"],
      "ts-7": ["commonjs bundler", "nodenext nodenext"],
    };
    for (const [compiler, settings] of Object.entries(kinds)) {
      for (const [i, setting] of settings.entries()) {
        const [module = "", resolution = ""] = setting.split(" ");
        // the declarations themselves are checked once for each compiler, because that takes 5 s
        const skip = ["--skipLibCheck", String(i > 0)];
        const how = ["--module", module, "--moduleResolution", resolution, ...skip];
        tool(`${compiler}/bin/tsc`, [...how, ...options]);
      }
    }
  });

  test("loads in Jest and in Vitest", () => {
    write(
      "sdk.jest.js",
      `const { createClient } = require("quorumq/client");
test("the SDK is there", () => expect(typeof createClient).toBe("function"));`,
    );
    write(
      "sdk.vitest.mjs",
      `import { createClient } from "quorumq";
import { expect, test } from "vitest";
test("the SDK is there", () => expect(typeof createClient).toBe("function"));`,
    );
    tool("jest/bin/jest.js", ["--testMatch", "**/*.jest.js"]);
    write("vitest.config.mjs", 'export default { test: { include: ["*.vitest.mjs"] } };');
    tool("vitest/vitest.mjs", ["run"]);
  });

  test("creates a task from a single ESM or CommonJS bundle, without a banner", () => {
    write("program.mjs", program);
    const deployed = join(directory.path, "deployed");
    mkdirSync(deployed);
    for (const [format, file] of [
      ["cjs", "program.cjs"],
      ["esm", "program.mjs"],
    ] as const) {
      const out = `--outfile=${join(deployed, file)}`;
      const how = ["program.mjs", "--bundle", "--platform=node", `--format=${format}`, out];
      runsWell(join(project, "node_modules/.bin/esbuild"), [...how, "--log-level=warning"]);
      assert.match(runsWell(process.execPath, [file], deployed), /^created \S+\n$/);
    }
  });

  test("has source maps that refer to no missing file", () => {
    const folder = join(installed, "dist/client");
    for (const name of ["index.js.map", "index.cjs.map"]) {
      const map = JSON.parse(readFileSync(join(folder, name), "utf8"));
      assert.equal(map.sourcesContent.length, map.sources.length);
      assert.ok(map.sourcesContent.every((text: unknown) => typeof text === "string"));
    }
  });

  test("runs its command by npx, also where install scripts are off", () => {
    const args = ["--no-install", "quorumq", "--url", server.url, "queue", "list"];
    assert.match(runsWell("npx", args), /mail/);
  });
});
