/** Operations on the directory of a killed node whose newest tasks are only in the journal. */
import assert from "node:assert/strict";
import { cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { initFenceFile } from "../../../src/engine/storage/fence-file.ts";
import { createNodeFiles } from "../../../src/engine/storage/node-files.ts";
import {
  type Env,
  freePorts,
  makeDirectory,
  portsEnv,
  runQuorumq,
  type Server,
  startServer,
} from "../process.ts";

const root = makeDirectory();
const killed = join(root.path, "killed");
const names = ["first-task", "second-task", "third-task"];
const storeOf = (path: string) => join(path, "shard-0", "db-1");
const journalOf = (path: string) => join(storeOf(path), "JOURNAL");

async function create(server: Server, queue: string, payload: string): Promise<void> {
  const response = await fetch(`${server.url}/v1/tasks`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ queue, payload }),
  });
  assert.equal(response.status, 202, await response.text());
}

/** Starts a node, and kills the node after `use`. */
async function withNode<T>(
  path: string,
  use: (server: Server) => Promise<T>,
  env?: Env,
): Promise<T> {
  const server = await startServer(path, env);
  try {
    return await use(server);
  } finally {
    server.signal("SIGKILL");
    await server.ended;
  }
}

/** Creates a task in another queue, and waits until a checkpoint has saved that task. */
async function passCheckpoint(server: Server): Promise<void> {
  await create(server, "other", "");
  const metrics = async () => (await fetch(`${server.url}/metrics`)).text();
  while (!/^quorumq_overlay_rows\{.*\} 0$/mu.test(await metrics()));
}

async function payloads(server: Server): Promise<string[]> {
  const response = await fetch(`${server.url}/v1/tasks?queue=q&state=ready`);
  const { tasks } = (await response.json()) as { tasks: { payload: string }[] };
  return tasks.map(({ payload }) => payload).sort();
}

async function run(path: string, ...args: readonly string[]) {
  const ports = portsEnv(await freePorts());
  return runQuorumq(args, { ...ports, QUORUMQ_STORAGE_PATH: path, QUORUMQ_DEV: "true" });
}

/** A copy of the directory in which the payload `name` is damaged. */
function copyOf(as: string, name?: string): string {
  const path = join(root.path, as);
  cpSync(killed, path, { recursive: true });
  const bytes = readFileSync(journalOf(path));
  if (name !== undefined) bytes.write("????", bytes.indexOf(name));
  writeFileSync(journalOf(path), bytes);
  return path;
}

before(async () => {
  const store = storeOf(killed);
  const holders = () =>
    readdirSync(store).filter((file) => readFileSync(join(store, file)).includes("-task"));
  // On a slow machine the next checkpoint may come before the kill.
  for (let tries = 0; tries === 0 || holders().join() !== "JOURNAL"; tries++) {
    assert.ok(tries < 20, "new tasks are in the journal alone");
    rmSync(killed, { recursive: true, force: true });
    await withNode(killed, async (server) => {
      // The journal is created after the first checkpoint.
      for (let i = 0; i < 2; i++) await passCheckpoint(server);
      for (const name of names) await create(server, "q", name);
    });
  }
});

after(() => root.remove());

test("a torn last write is dropped, and later tasks survive the next kill", async () => {
  const path = copyOf("torn", "third-task");
  // The fence may know of the write, which a real power cut would not allow.
  initFenceFile(createNodeFiles(), join(path, "shard-0"));
  await withNode(path, (server) => create(server, "q", "x"));
  assert.deepEqual(await withNode(path, payloads), ["first-task", "second-task", "x"]);
});

test("a restore from the directory has the tasks of the journal", async () => {
  const path = join(root.path, "restored");
  const { code, stderr } = await run(path, "restore", copyOf("snapshot"));
  assert.equal(code, 0, stderr);
  assert.deepEqual(await withNode(path, payloads), names);
});

test("damage before the last write stops the node, and recover names the journal", async () => {
  const path = copyOf("damaged", "second-task");
  assert.equal((await run(path, "serve")).code, 74);
  const { stdout } = await run(path, "recover", "--accept-loss", "--yes");
  assert.match(stdout, /JOURNAL: the writes \d+ to \d+ are lost/u);
  assert.ok((await withNode(path, payloads)).includes("first-task"));
});

test("a journal that was deleted to free space stops the node", async () => {
  const path = copyOf("deleted");
  rmSync(journalOf(path));
  const { code, stdout, stderr } = await run(path, "serve");
  assert.equal(code, 74);
  assert.match(stdout + stderr, /JOURNAL: 0 bytes instead of/u);
});
