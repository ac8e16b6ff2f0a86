/**
 * Conventions that the linter cannot check: pure code, unique exported names,
 * and that the hand-written parts of the documentation match the code.
 */

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join, posix } from "node:path";
import { describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { constants, MiB, messageBytesFor } from "../src/common/base/constants/index.ts";
import { errorCodes } from "../src/common/base/errors.ts";
import { operations } from "../src/engine/queue/transition.ts";
import { parseConfig } from "../src/server/config/config.ts";
import { configKeyNames, envName } from "../src/server/config/keys.ts";
import { nonKeyVariables } from "../src/server/config/sources.ts";
import { markdownFiles } from "./markdown.ts";

const root = fileURLToPath(new URL("..", import.meta.url));

interface Source {
  readonly path: string;
  readonly text: string;
  /** The text without comments. */
  readonly code: string;
}

const sources = ["src", "test", "bench"].flatMap(sourcesOf);
/** The example applications are packages of their own. */
const inSrc = sources.filter(({ path }) => /^src\/(?!examples\/(nestjs|service)\/)/.test(path));

function sourcesOf(folder: string): Source[] {
  if (!existsSync(join(root, folder))) return [];
  const names = readdirSync(join(root, folder), { recursive: true, encoding: "utf8" });
  return names
    .filter((name) => /\.(ts|tsx|cts|mjs)$/.test(name) && !/node_modules|generated\//.test(name))
    .map((name) => {
      const path = `${folder}/${name}`;
      const text = readFileSync(join(root, path), "utf8");
      return { path, text, code: withoutComments(text) };
    });
}

/** Strips comments. Assumes that a line comment starts its line or follows a space. */
function withoutComments(text: string): string {
  return text.replace(/\/\*[\s\S]*?\*\//g, "").replace(/(^|\s)\/\/.*$/gm, "$1");
}

/** Returns the first group of every match. */
function captures(text: string, pattern: RegExp): string[] {
  return [...text.matchAll(pattern)].map((match) => match[1] ?? "");
}

function groupByKey(pairs: readonly (readonly [string, string])[]): [string, string[]][] {
  const groups = new Map<string, string[]>();
  for (const [key, value] of pairs) groups.set(key, [...(groups.get(key) ?? []), value]);
  return [...groups];
}

function read(path: string): string {
  const full = join(root, path);
  return existsSync(full) ? readFileSync(full, "utf8") : "";
}

/** First cells of the rows of all tables of a document, without backticks. */
function firstCells(document: string): string[] {
  return [...document.matchAll(/^\| *`?([^|`]+?)`? *\|/gm)].map((match) => match[1] ?? "");
}

const docs = ["features", "reference", "operations"]
  .flatMap((folder) => markdownFiles(root, `src/docs/${folder}`))
  .map(read)
  .join("\n");

/** Returns the core, each feature's state and commands, and the feature files that they import. */
function pureSources(): Set<Source> {
  const roots =
    /^src\/((common\/base|engine\/raft|engine\/queue)\/|server\/features\/[^/]+\/(state|commands|module)[./])/;
  const pure = new Set(inSrc.filter(({ path }) => roots.test(path)));
  const byPath = new Map(inSrc.map((source) => [source.path, source]));
  for (const { path, code } of pure) {
    for (const specifier of captures(code, /^import (?!type )[^;]*?"(\.[^"]+)";$/gm)) {
      const imported = byPath.get(posix.join(path, "..", specifier));
      if (imported?.path.startsWith("src/server/features/")) pure.add(imported);
    }
  }
  return pure;
}

describe("code", () => {
  test("only the shared tables name workflows, batches or single-shard queues below the features", () => {
    const below = /^src\/(common|engine|server\/(auth|edge|monitoring|router))\//;
    const tables = [
      "common/api/schemas/queues.ts",
      "common/api/schemas/tasks.ts",
      "common/base/constants/index.ts",
      "common/base/errors.ts",
      "common/base/task/fields.ts",
      "common/base/task/home-shard.ts",
      "common/base/task/metadata.ts",
      "common/base/task/owner.ts",
      "common/base/task/queue-settings.ts",
      "common/base/task/references.ts",
      "common/base/task/steps.ts",
      "server/auth/rights.ts",
    ];
    const names = /workflow|single.?shard|batchId|"batch"|batch_closed|eventLog|maxCompleted/i;
    const found = inSrc.filter(({ path, code }) => below.test(path) && names.test(code));
    assert.deepEqual(found.map(({ path }) => path.slice("src/".length)).sort(), tables);
  });

  test("the core and the features' state machines are deterministic and synchronous", () => {
    const pure = [...pureSources()];
    assert.ok(pure.some(({ path }) => path.startsWith("src/server/features/")));
    const banned = /Math\.random|\basync\b|\bawait\b|\bPromise\b|localeCompare|["']node:/;
    const impure = pure.filter(({ code }) => banned.test(code)).map(({ path }) => path);
    assert.deepEqual(impure, []);
  });

  test("every exported name is declared once in src", () => {
    const declaration =
      /^export (?:declare |async |abstract )*(?:const|let|function\*?|class|interface|type) (\w+)/gm;
    // The files of the SDK's web build replace others, and so have the same exports.
    const originals = inSrc.filter(({ path }) => !path.startsWith("src/clients/typescript/web/"));
    const declared = originals.flatMap(({ path, code }) =>
      // Overloads, or a value and its type, share a name within one file.
      [...new Set(captures(code, declaration))].map((name) => [name, path] as const),
    );
    const duplicates = groupByKey(declared).filter(([, paths]) => paths.length > 1);
    assert.deepEqual(
      duplicates.map(([name, paths]) => `${name}: ${paths.join(" ")}`),
      [],
    );
  });

  test("only Transition and offline tools write a task's state", () => {
    const writersOf = (pattern: RegExp) =>
      inSrc
        .filter(
          ({ path, code }) => !path.startsWith("src/engine/shard/rebuild/") && pattern.test(code),
        )
        .map(({ path }) => path)
        .sort();
    assert.deepEqual(writersOf(/\.set\w*\(\s*(\w+,\s*)?col\.STATE/), [
      "src/engine/queue/transition.ts",
    ]);
    // Only the setters, the decoder and the hot path of Transition index the columns directly.
    assert.deepEqual(
      writersOf(/\bcolumns(\[.*\] [-+]?= |\.fill\()/).filter((path) => !/dashboard/.test(path)),
      ["state/block-codec", "state/block", "state/state", "transition"].map(
        (name) => `src/engine/queue/${name}.ts`,
      ),
    );
  });

  test("every table of transitions.md that lists operations lists them all", () => {
    const tables = read("src/docs/internals/transitions.md").split("\n| Operation |").slice(1);
    assert.ok(tables.length > 0);
    for (const table of tables) {
      const names = captures(captures(table, /^\| (`.*?) \|/gm).join(), /`(\w+)`/g);
      assert.deepEqual(names.sort(), Object.keys(operations).sort());
    }
  });

  test("random numbers come from an injected source", () => {
    const adapters = ["src/common/platform/system.ts", "src/clients/typescript/system.ts"];
    for (const { path, code } of inSrc) {
      if (!adapters.includes(path)) assert.doesNotMatch(code, /Math\.random/, path);
    }
  });

  test("every to-do comment names its owner", () => {
    const left = new RegExp(["FIX", "ME|XX", "X|TO", "DO(?!\\([a-z]+\\): )"].join(""));
    for (const { path, text } of sources) assert.doesNotMatch(text, left, path);
  });

  test("comments name no document outside the repository", () => {
    const elsewhere = new RegExp(
      `\\b(${["DES" + "IGN", "SPE" + "C", "FAU" + "LTS"].join("|")})\\b`,
    );
    for (const { path, text } of sources) assert.doesNotMatch(text, elsewhere, path);
  });

  test("no test is disabled or focused, and only `requires` skips one", () => {
    const off =
      /\b(test|it|describe|suite|t|context)\.(only|skip|todo)\(|\b(only|todo): true|", \{\s+skip[:,\s]/;
    for (const { path, code } of sources) assert.doesNotMatch(code, off, path);
  });

  test("no object is spread only to fit its fields on one line", () => {
    for (const { path, code } of sources) assert.doesNotMatch(code, /[.]{3}\{/, path);
  });

  test("the constants are consistent with each other", () => {
    const c = constants;
    const messageBytes = messageBytesFor(c.payloadBytesMax);
    assert.ok(c.blockTasks <= 256, "a task's offset is one byte");
    assert.ok(c.keyedBlockTasks <= c.blockTasks, "the log's decoder accepts every merged block");
    assert.ok(c.entryCommands <= 4096, "12 bits of the lease token");
    assert.ok(messageBytes < c.blockBytes, "a message fits into a block");
    assert.ok(messageBytes < c.grpcPartialBytes, "a connection receives any message");
    assert.ok(c.payloadBytesMax + MiB <= c.clientMessageBytes, "the SDK receives any task");
    assert.ok(c.freeStopBytes >= 2 * c.writeBufferBytes, "both write buffers fit");
    assert.ok(c.freeStopBytes < c.freeCriticalBytes, "levels of free space in order");
    assert.ok(c.freeCriticalBytes < c.freeReserveBytes / 2, "levels of free space in order");
    assert.ok(
      c.drainMs + c.drainAppliedMs + 2 * c.leaderTransferMs < c.stopSeconds * 1000,
      "closing follows draining",
    );
    assert.ok(
      c.grpcPartialBytes + messageBytes < c.grpcPartialBytesNode,
      "one connection cannot exhaust the node's budget",
    );
    assert.ok(c.entryBytes <= c.proposerBytes, "an entry fits into the proposer");
    assert.ok(c.appendBytes / 6 <= c.appendEntries, "maximum entries per append");
    assert.ok(c.blockBytes + 4 * MiB <= c.frameBytes, "a block fits into a frame");
    assert.ok(c.peerWaitMs < c.peerCallMs, "a wait ends before its call times out");
  });

  test("every implementation of a storage interface passes its contract", () => {
    const ports = [
      {
        suite: "contract/kv-suite.ts",
        form: /^(src\/engine\/storage\/level|test\/sim)\/(level|memory)-kv\.ts$/,
      },
      {
        suite: "contract/files-suite.ts",
        form: /^(src\/engine\/storage|test\/sim)\/(node|memory)-files\.ts$/,
      },
    ];
    for (const { suite, form } of ports) {
      const actual = sources.filter((source) => form.test(source.path));
      assert.ok(actual.length >= 2, `${suite}: needs a real and a simulated implementation`);
      for (const { path } of actual) {
        const name = path.split("/").at(-1) ?? "";
        const isCovered = sources.some(
          ({ path: from, code }) =>
            from.endsWith(".test.ts") && code.includes(`/${name}"`) && code.includes(suite),
        );
        assert.ok(isCovered, `${path} has no run of ${suite}`);
      }
    }
  });

  test("every package is named in the import rules", () => {
    const rules = read(".dependency-cruiser.cjs");
    const specifiers = inSrc.flatMap(({ code }) =>
      [...code.matchAll(/^(?:import|\} from) .*?"([^."][^"]*)";$/gm)].map(
        (match) => match[1] ?? "",
      ),
    );
    const packages = specifiers
      .filter((name) => !name.startsWith("node:") && !name.startsWith("quorumq"))
      .map((name) => name.split("/", name.startsWith("@") ? 2 : 1).join("/"));
    assert.ok(packages.includes("fastify"));
    for (const name of new Set(packages)) {
      assert.ok(rules.includes(`"${name}"`), `${name} has no row that may import it`);
    }
  });

  test("package.json lists exactly the packages that src imports as runtime libraries", () => {
    const packageImport =
      /(?:\bfrom |\bimport |\bimport\()"(?!node:|quorumq)((?:@[\w.-]+\/)?\w[\w.-]*)[/"]/g;
    const imported = new Set(inSrc.flatMap(({ code }) => captures(code, packageImport)));
    // The validators that the build generates import its helpers.
    imported.add("ajv");
    const { dependencies, peerDependencies, bundledLibraries } = JSON.parse(read("package.json"));
    assert.deepEqual(
      [...imported].sort(),
      [...Object.keys({ ...dependencies, ...peerDependencies }), ...bundledLibraries].sort(),
    );
  });
});

describe("docs", () => {
  test("the map has a row for every folder of src, and no other rows", () => {
    const map = new Set(
      firstCells(read("src/ARCHITECTURE.md")).flatMap((cell) =>
        cell.split(/, /).map((name) => name.replace(/\/$/, "")),
      ),
    );
    const folders = new Set(
      inSrc.map(({ path }) => path.split("/").slice(1, -1).join("/")).filter((path) => path !== ""),
    );
    for (const folder of folders) {
      // A folder inside a folder with a row needs no row.
      const parts = folder.split("/");
      const paths = parts.map((_, i) => parts.slice(0, i + 1).join("/"));
      assert.ok(
        paths.some((path) => map.has(path)),
        `src/ARCHITECTURE.md: no row for ${folder}`,
      );
    }
    for (const name of [...map].filter((cell) => cell.startsWith("src/"))) {
      assert.ok(existsSync(join(root, name)), `src/ARCHITECTURE.md: ${name} does not exist`);
    }
  });

  test("the map names files that exist", () => {
    const named = read("src/ARCHITECTURE.md").matchAll(
      /`([a-z][\w-]*(?:\/[\w.-]+)+\.(?:ts|cts|md|proto))`/g,
    );
    const gone = [...named]
      .map(([, path = ""]) => path)
      .filter((path) => !existsSync(join(root, "src", path)) && !existsSync(join(root, path)));
    assert.deepEqual([...new Set(gone)], []);
  });

  test("every error code has its row with its HTTP status, and every row has its code", () => {
    const page = read("src/docs/reference/errors.md");
    const rows = [...page.matchAll(/^\| *`?([a-z_]+)`? *\| *(\d{3})\b/gm)];
    const documented = new Map(rows.map((match) => [match[1] ?? "", Number(match[2])]));
    for (const [code, { http }] of Object.entries(errorCodes)) {
      assert.equal(documented.get(code), http, `errors.md: row of ${code}`);
    }
    for (const code of documented.keys())
      assert.ok(Object.hasOwn(errorCodes, code), `a row for an unknown code: ${code}`);
  });

  test("the reference's configuration is valid, and its environment names exist", () => {
    const blocks = [
      ...read("src/docs/reference/configuration.md").matchAll(/^```yaml\n([\s\S]*?)^```/gm),
    ]
      .map((match) => match[1] ?? "")
      .filter((block) => !block.startsWith("-"));
    assert.ok(blocks.length > 0);
    for (const block of blocks) {
      const files = { read: () => block, mode: () => 0o600, exists: () => false };
      parseConfig({ argv: ["--config=quorumq.yaml"], env: {}, files });
    }
    const names = new Set([...nonKeyVariables, ...configKeyNames.map(envName)]);
    for (const [name] of docs.matchAll(/\bQUORUMQ_[A-Z_]*[A-Z]/g)) {
      assert.ok(names.has(name), `${name} is no environment name`);
    }
  });

  test("limits that the docs name exist", () => {
    const named = [...docs.matchAll(/`limits\.([a-zA-Z]+)`/g)].map((match) => match[1] ?? "");
    for (const name of named) {
      const isThere =
        Object.hasOwn(constants, name) || configKeyNames.some((key) => key === `limits.${name}`);
      assert.ok(isThere, `limits.${name}`);
    }
  });

  // The generated table has only the metrics that a standalone node registers when it starts.
  test("every metric that the code names is in the generated table", () => {
    const named = inSrc.flatMap(({ code }) => captures(code, /["'`](quorumq_[a-z0-9_]+)/g));
    const generated = new Set(captures(docs, /^\| `(quorumq_[a-z0-9_]+)/gm));
    assert.deepEqual(
      named.filter((name) => !generated.has(name)),
      [],
    );
  });
});

describe("the bad-input catalogue", () => {
  // Number of rows in each section.
  const sections = new Map([
    ["5.1", 27],
    ["5.2", 15],
    ["5.3", 11],
    ["5.4", 25],
    ["5.5", 18],
  ]);
  const rows = new Map(
    [...read("test/README.md").matchAll(/^\| (5\.[1-5]-\d\d) \| (.+?) \|$/gm)].map((match) => [
      match[1] ?? "",
      match[2] ?? "",
    ]),
  );

  test("every row is listed in test/README.md", () => {
    const wanted = [...sections].flatMap(([section, count]) =>
      Array.from({ length: count }, (_, i) => `${section}-${String(i + 1).padStart(2, "0")}`),
    );
    assert.deepEqual([...rows.keys()], wanted);
  });

  test("every row with a file has a test there that carries its id", () => {
    for (const [id, place] of rows) {
      for (const [, file] of place.matchAll(/`([^`]+\.test\.ts)`/g)) {
        const source = sources.find(({ path }) => path === `test/${file ?? ""}`);
        assert.ok(source !== undefined, `${id}: test/${file ?? ""} does not exist`);
        assert.match(
          source.code,
          new RegExp(`["'\`]${id.replace(".", "\\.")}\\b`),
          `${id} in ${file ?? ""}`,
        );
      }
    }
  });

  test("every test that carries an id is listed", () => {
    for (const { path, code } of sources.filter((source) => source.path.endsWith(".test.ts"))) {
      for (const [, id] of code.matchAll(/["'`](5\.[1-5]-\d\d)\b/g)) {
        const place = rows.get(id ?? "") ?? "";
        assert.ok(
          place.includes(`\`${path.slice("test/".length)}\``),
          `${id ?? ""}: ${path} is not listed`,
        );
      }
    }
  });
});

describe("bugs of other implementations", () => {
  const rows = new Map(
    [...read("test/README.md").matchAll(/^\| B(\d+) \| (.+?) \|$/gm)].map(
      ([, id, where]) => [Number(id), where ?? ""] as const,
    ),
  );
  const filesOf = (where: string) =>
    [...where.matchAll(/`([^`]+)`/g)].map(([, file]) => file ?? "");

  test("every row about consensus names test files that exist", () => {
    assert.deepEqual(
      [...rows.keys()],
      Array.from({ length: 48 }, (_, i) => i + 1),
    );
    for (const [id, where] of rows) {
      assert.ok(filesOf(where).length > 0, `B${id}`);
      for (const file of filesOf(where)) {
        assert.ok(existsSync(join(root, "test", file)), `B${id}: ${file}`);
        if (/planted|exhaustive/.test(file)) {
          assert.match(read(`test/${file}`), new RegExp(`id: "B${id}[a-z]?"`), `B${id} in ${file}`);
        }
      }
    }
  });

  test("every transcript of a bug is in its row", () => {
    const names = readdirSync(join(root, "test/unit/engine/raft/testdata"));
    assert.ok(names.length >= 40);
    for (const name of names) {
      for (const [, id] of name.matchAll(/(?<![a-z])b(\d\d)_/g)) {
        const where = rows.get(Number(id)) ?? "";
        assert.ok(
          filesOf(where).includes(`unit/engine/raft/testdata/${name}`),
          `${name} in the row of B${id}`,
        );
      }
    }
  });
});

describe("faults of real processes", () => {
  const rows = new Map(
    [...read("test/README.md").matchAll(/^\| (R\d+) \| (.+?) \|$/gm)].map(
      ([, id, where]) => [id ?? "", where ?? ""] as const,
    ),
  );
  const filesOf = (where: string) =>
    [...where.matchAll(/`([^`]+\.test\.ts)`/g)].map(([, file]) => file ?? "");
  const named = /\btest\(\s*["'`]((?:R\d+(?:, )?)+):/g;

  test("every row names test files that exist", () => {
    const ids = Array.from({ length: 30 }, (_, i) => `R${i + 1}`);
    assert.deepEqual([...rows.keys()], ids);
    for (const [id, where] of rows) {
      for (const file of filesOf(where)) {
        const source = sources.find(({ path }) => path === `test/${file}`);
        assert.ok(source !== undefined, `${id}: test/${file} does not exist`);
        if (!/integration\/(cluster|long)\//.test(file)) continue;
        assert.match(source.code, new RegExp(`["'\`][R\\d, ]*\\b${id}[:,]`), `${id} in ${file}`);
      }
    }
  });

  test("every test that carries an id is in its row", () => {
    for (const { path, code } of sources.filter((source) => source.path.endsWith(".test.ts"))) {
      for (const [, ids] of code.matchAll(named)) {
        for (const id of (ids ?? "").split(", ")) {
          const files = filesOf(rows.get(id) ?? "");
          assert.ok(files.includes(path.slice("test/".length)), `${id}: ${path} is not listed`);
        }
      }
    }
  });
});
