/**
 * The two packages in other projects: packed, installed by npm, compiled by old and new versions of
 * TypeScript, run by test runners, and bundled into one file that is deployed alone.
 *
 * Needs access to an npm registry.
 */
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { brokenLinks, markdownFiles } from "../markdown.ts";
import { isNightly } from "../prerequisites.ts";
import { launchServer, makeDirectory, type Server, startServer, untilReady } from "./process.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const tools = [
  // The oldest version that reads the types of Node.js 26.
  "ts-5.6@npm:typescript@5.6.3",
  "ts-7@npm:typescript@7.1.2",
  "@types/node@26.6.13",
  "esbuild@0.28.2",
  "jest@30.5.2",
  "vitest@5.1.2",
];

const directory = makeDirectory();
const project = join(directory.path, "project");
const installed = join(project, "node_modules/quorumq");
const installedServer = join(project, "node_modules/quorumq-server");
/** A project that has only the client package. */
const producer = join(directory.path, "producer");
const install = ["install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefer-offline"];
let server: Server;

function run(command: string, args: readonly string[], cwd = project) {
  // keeps the user's npm settings and cache
  const env = { ...process.env, GRPC: grpc(), QUORUMQ_URL: server.url };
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

function readJson(folder: string, path: string) {
  return JSON.parse(readFileSync(join(folder, path), "utf8"));
}

/** Returns the names of the packages that npm has installed for one of ours, at any depth. */
function installedFor(name: string): Set<string> {
  // `.peer` would also match pg, which is a peer of its own dependency pg-pool.
  const direct = `#${name} > *:not(#quorumq):not(#bullmq)`;
  const selector = `${direct}, ${direct} *`;
  const found: { name: string }[] = JSON.parse(runsWell("npm", ["query", "--silent", selector]));
  return new Set(found.map((one) => one.name));
}

function write(name: string, text: string): void {
  writeFileSync(join(project, name), text);
}

before(async () => {
  server = await startServer(join(directory.path, "data"));
  const pack = [join(root, "deploy/build/packages.mjs"), directory.path];
  const tarballs = execFileSync(process.execPath, pack, { encoding: "utf8" }).trim().split("\n");
  for (const folder of [project, producer]) {
    mkdirSync(folder);
    writeFileSync(join(folder, "package.json"), '{ "name": "project", "private": true }');
  }
  runsWell("npm", [...install, ...tarballs, ...tools]);
  runsWell("npm", [...install, ...tarballs.filter((path) => !path.includes("-server-"))], producer);
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

/** Creates a task and prints its id. */
const program = `import { createClient } from "quorumq";
const client = createClient({ grpc: process.env.GRPC, timeoutMs: 10000 });
client.tasks
  .enqueue("mail", { to: "ada@example.org" })
  .then(({ id }) => console.log("created", id))
  .finally(() => client.close());
`;

describe("each package", () => {
  const sboms = { quorumq: "dist/client/sbom.cdx.json", "quorumq-server": "dist/sbom.cdx.json" };
  const packages = Object.entries(sboms).map(([name, sbom]) => ({
    name,
    sbom,
    folder: join(project, "node_modules", name),
  }));
  const librariesOf = (folder: string, sbom: string): { name: string; version: string }[] =>
    readJson(folder, sbom).components;

  test("has an SBOM, and together they list every runtime library and no tooling", () => {
    const { dependencies, bundledLibraries, devDependencies } = readJson(root, "package.json");
    const components = packages.flatMap(({ folder, sbom }) => librariesOf(folder, sbom));
    const listed = new Set(components.map(({ name, version }) => `${name}@${version}`));
    const versions = { ...dependencies, ...devDependencies };
    for (const name of [...Object.keys(dependencies), ...bundledLibraries]) {
      assert.ok(listed.has(`${name}@${versions[name]}`), name);
    }
    assert.ok(!components.some(({ name }) => name === "esbuild" || name === "typescript"));
  });

  test("bundles no library that it also installs", () => {
    for (const { name, folder, sbom } of packages) {
      // The SBOM has an entry for each bundled library, and one for each direct dependency.
      const direct = Object.keys(readJson(folder, "package.json").dependencies);
      const all = installedFor(name);
      const listed = librariesOf(folder, sbom).map((library) => library.name);
      assert.deepEqual(listed.filter((library) => all.has(library)).sort(), direct.sort(), name);
    }
  });

  test("accepts every version of its peers, and needs none of them", () => {
    for (const { folder } of packages) {
      const { peerDependencies, peerDependenciesMeta } = readJson(folder, "package.json");
      for (const [peer, range] of Object.entries(peerDependencies)) {
        assert.deepEqual([range, peerDependenciesMeta[peer]], ["*", { optional: true }], peer);
      }
    }
  });

  test("includes the documentation, and every link in it works", () => {
    for (const { folder } of packages) {
      assert.deepEqual(markdownFiles(folder, "src/docs"), markdownFiles(root, "src/docs"));
      assert.deepEqual(brokenLinks(folder), []);
    }
  });
});

describe("quorumq-server", () => {
  test("loads its core libraries from node_modules", async () => {
    write(
      "loaded.cjs",
      'process.on("exit", () => require("node:fs").writeFileSync(__dirname + "/loaded.txt", Object.keys(require.cache).join("\\n")));',
    );
    const env = { NODE_OPTIONS: `--require ${join(project, "loaded.cjs")}` };
    const script = join(installedServer, "dist/main.cjs");
    const node = await launchServer(join(directory.path, "installed-data"), env, undefined, script);
    await untilReady(node);
    node.signal("SIGTERM");
    await node.ended;
    const loaded = readFileSync(join(project, "loaded.txt"), "utf8");
    const core = ["classic-level", "@grpc/grpc-js", "@grpc/proto-loader", "fastify", "prom-client"];
    for (const name of core)
      assert.ok(loaded.includes(join(project, "node_modules", name, "/")), name);
  });

  test("has a test kit that shares errors, definitions and types with the application's SDK", () => {
    write(
      "kit.mts",
      `import { type Client, defineTask, FailTask, QuorumQError, TaskFailedError } from "quorumq";
import { createTestServer, runHandler } from "quorumq-server/testing";
const half = defineTask({ name: "half", handler(n: number) { if (n % 2) throw new FailTask("odd"); return n / 2; } });
const server = await createTestServer({ tasks: [half] });
const client: Client = server.client;
const odd = await client.tasks.enqueue(half, 1);
const two: number = await runHandler(half, 4);
// @ts-expect-error a payload of another type
export const wrong = () => runHandler(half, "4");
console.log(
  two,
  await odd.result().catch((error) => error instanceof TaskFailedError),
  await runHandler(half, 1).catch((error) => error instanceof FailTask),
  await server.advance(-1).catch((error) => error instanceof QuorumQError),
);
await server.close();`,
    );
    const options = ["--strict", "--target", "es2022", "--module", "nodenext", "--types", "node"];
    tool("ts-7/bin/tsc", [...options, "kit.mts"]);
    assert.equal(runsWell(process.execPath, ["kit.mjs"]), "2 true true true\n");
    const declarations = readdirSync(join(installedServer, "dist/testing/types"), {
      recursive: true,
    });
    assert.ok(!declarations.some((path) => path.includes("client")), "a copy of the SDK's types");
  });

  test("runs its command by npx, also where install scripts are off", () => {
    const args = ["--no-install", "quorumq", "--url", server.url, "enqueue", "from-npx", "{}"];
    assert.match(runsWell("npx", args), /[0-9a-f-]{36}/);
  });
});

describe("quorumq", () => {
  test("installs in at most 10 MB of disk, without a native addon", (t) => {
    const modules = join(producer, "node_modules");
    const paths = readdirSync(modules, { recursive: true, encoding: "utf8" });
    const bytes = paths.reduce((sum, path) => sum + statSync(join(modules, path)).blocks * 512, 0);
    t.diagnostic(`${bytes} bytes`);
    assert.ok(bytes <= 10_000_000, `${bytes} bytes`);
    assert.deepEqual(
      paths.filter((path) => path.endsWith(".node")),
      [],
    );
  });

  test("has examples that need no other package", () => {
    const folder = join(producer, "node_modules/quorumq/dist/client/examples");
    for (const name of readdirSync(folder).filter((one) => one.endsWith(".js"))) {
      const text = readFileSync(join(folder, name), "utf8");
      assert.doesNotMatch(text, /^(import|\}) .*"(?!node:|\.\/|quorumq["/])[^"]+";$/m, name);
    }
    runsWell(process.execPath, [join(folder, "pipeline.js")], producer);
  });

  test("is one copy for import and require", () => {
    write(
      "copies.mjs",
      `import { createRequire } from "node:module";
import { FailTask, QuorumQError } from "quorumq";
const required = createRequire(import.meta.url)("quorumq");
const same = required.FailTask === FailTask && required.QuorumQError === QuorumQError;
console.log(same, createRequire(import.meta.url)("quorumq/package.json").name);`,
    );
    assert.equal(runsWell(process.execPath, ["copies.mjs"]), "true quorumq\n");
  });

  test("has types for TypeScript from 5.6 on, in every moduleResolution", () => {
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
      "ts-5.6": [
        "commonjs node",
        ...(isNightly ? ["node16 node16", "nodenext nodenext", "esnext bundler"] : []),
      ],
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
      `const { createClient } = require("quorumq");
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
    for (const name of readdirSync(folder).filter((one) => one.endsWith(".map"))) {
      const map = JSON.parse(readFileSync(join(folder, name), "utf8"));
      assert.equal(map.sourcesContent.length, map.sources.length);
      assert.ok(map.sourcesContent.every((text: unknown) => typeof text === "string"));
    }
  });
});
