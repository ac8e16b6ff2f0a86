/**
 * What the SDK's types accept and reject. The test compiles a program in which invalid lines are
 * marked, and the compiler must reject exactly those lines.
 */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";

const root = fileURLToPath(new URL("../..", import.meta.url));
const directory = mkdtempSync(join(tmpdir(), "quorumq-types-"));
after(() => rmSync(directory, { recursive: true }));

const head = `
import {
  createClient, type TaskHandler, type WorkerTask,
} from ${JSON.stringify(join(root, "src/clients/typescript/index.ts"))};
const client = createClient();
`;

/** Line numbers of compile errors, and of lines marked `// wrong`; they count from 1. */
function compile(body: string): { readonly rejected: number[]; readonly marked: number[] } {
  const path = join(directory, "program.mts");
  const text = head + body;
  writeFileSync(path, text);
  const marked = text.split("\n").flatMap((line, i) => (line.endsWith("// wrong") ? [i + 1] : []));
  const flags = ["--noEmit", "--pretty", "false", "--strict", "--exactOptionalPropertyTypes"];
  const modules = ["--module", "nodenext", "--target", "es2023", "--allowImportingTsExtensions"];
  const types = ["--types", "node", "--typeRoots", join(root, "node_modules/@types")];
  const options = [...flags, ...modules, ...types, "--skipLibCheck", "--ignoreConfig"];
  const tsc = join(root, "node_modules/typescript/bin/tsc");
  const { stdout } = spawnSync(process.execPath, [tsc, ...options, path], { encoding: "utf8" });
  const rejected = [...stdout.matchAll(/program\.mts\((\d+),\d+\): error/gu)].map(([, line]) =>
    Number(line),
  );
  assert.doesNotMatch(stdout, /^error/mu, stdout);
  const elsewhere = stdout.split("\n").filter((line) => /error TS/u.test(line));
  assert.ok(
    elsewhere.every((line) => line.includes("program.mts")),
    stdout,
  );
  return { rejected: [...new Set(rejected)], marked };
}

function check(body: string): void {
  const { rejected, marked } = compile(body);
  assert.deepEqual(rejected, marked);
}

test("a pino logger is accepted, and events have the types of their details", () => {
  const pino = JSON.stringify(join(root, "node_modules/pino/pino.js"));
  check(`
import { pino } from ${pino};
const logger = pino();
createClient({ logger });
createClient({ logger: console.log }); // wrong
const worker = client.createWorker({ handler: () => 1 });
worker
  .on("completed", ({ task, durationMs }) => task.queue === "mail" && durationMs.toFixed())
  .on("retried", ({ delayMs }) => delayMs.toFixed())
  .on("connected", ({ nodeId }) => nodeId.length)
  .once("drained", () => worker.stop());
worker.on("complete", () => 1); // wrong
worker.on("claimed", ({ durationMs }) => durationMs); // wrong
`);
});

test("without a definition any queue accepts any payload, and the worker gets unknown", () => {
  check(`
const queue: string = "q" + 1;
await client.tasks.enqueue(queue, { any: [1] });
await client.tasks.enqueueMany([{ queue, payload: {} }, { queue: "r", payload: 1 }]);
await client.tasks.enqueue("q", 1, { priority: "high" }); // wrong
client.createWorker({
  queues: [queue],
  handler: (task, { abortSignal }) => {
    const value: unknown = task.json();
    const { to } = task.json(); // wrong
    return { value, queue: task.queue.length, signal: abortSignal.aborted };
  },
});
const handler: TaskHandler = (task: WorkerTask) => task.id;
client.createWorker({ handler });
`);
});

test("options accept undefined, as unset settings often are", () => {
  const { rejected, marked } = compile(`
    const unset = process.env["UNSET"];
    const seconds = unset === undefined ? undefined : Number(unset);
    createClient({ token: unset, logger: undefined });
    await client.tasks.enqueue("a", 1, { delaySeconds: seconds, idempotencyKey: unset, tags: undefined });
    client.createWorker({
      handler: () => undefined, concurrency: seconds, queues: undefined, onError: undefined,
    });
  `);
  assert.deepEqual(rejected, marked);
});
