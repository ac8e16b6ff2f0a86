/** Port 0, and `quorumq dev`. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, type TestContext, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { entry, launchServer, makeDirectory, runQuorumq } from "../process.ts";

const directory = makeDirectory();
after(() => directory.remove());

async function until(what: string, holds: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = performance.now() + 60_000;
  while (!(await holds())) {
    assert.ok(performance.now() < deadline, what);
    await pause(50);
  }
}

const getJson = async <T>(url: string) => (await (await fetch(url)).json()) as T;
const isListening = (url: string) => fetch(`${url}/livez`).then(Boolean, () => false);

interface DevNode {
  readonly id: string;
  readonly url: string;
  readonly pid: number;
}

async function startDev(t: TestContext, ...flags: string[]) {
  const args = [entry, "dev", "--nodes", "3", "--port", "0", "--json", ...flags];
  const child = spawn(process.execPath, args, { env: {}, stdio: ["ignore", "pipe", "pipe"] });
  t.after(() => child.kill("SIGKILL"));
  let stderr = "";
  child.stderr.on("data", (text) => {
    stderr += text;
  });
  const exited = once(child, "exit");
  const [line] = await Promise.race([once(createInterface(child.stdout), "line"), exited]);
  assert.equal(typeof line, "string", stderr);
  const cluster = JSON.parse(line) as { directory: string; nodes: [DevNode, DevNode, DevNode] };
  const isGone = async () =>
    !(await Promise.all(cluster.nodes.map(({ url }) => isListening(url)))).includes(true);
  return { ...cluster, child, exited, isGone, stderr: () => stderr };
}

/** Creates a task, and retries while the cluster elects a leader. */
async function enqueue(url: string): Promise<string> {
  let id: string | undefined;
  await until("a task is created", async () => {
    const headers = { "content-type": "application/json" };
    const body = '{"command":"mail","payload":1}';
    const response = await fetch(`${url}/v1/codeq/tasks`, { method: "POST", headers, body });
    ({ id } = (await response.json()) as { id?: string });
    return id !== undefined;
  });
  return id as string;
}

const hasTask = async (url: string, id: string) =>
  (await fetch(`${url}/v1/tasks/${id}`).catch(() => null))?.status === 200;

for (const [mode, env] of Object.entries({
  "one process": {},
  "one process per shard": { QUORUMQ_PROCESSES: "shards", QUORUMQ_STORAGE_NUM_SHARDS: "2" },
})) {
  test(`a node with ${mode} reports and advertises the ports that 0 has selected`, async (t) => {
    const path = join(directory.path, mode);
    const settings = { ...env, QUORUMQ_READY_FILE: `${path}.json` };
    const node = await launchServer(path, settings, { http: 0, grpc: 0, metrics: 0 });
    t.after(() => node.signal("SIGKILL"));
    await until("the file exists", () => existsSync(`${path}.json`));
    const { pid, url, grpc, metrics } = JSON.parse(readFileSync(`${path}.json`, "utf8"));
    assert.equal(pid, node.pid);
    const { nodes } = await getJson<{ nodes: { http: string; grpc: string }[] }>(
      `${url}/cluster/nodes`,
    );
    assert.deepEqual([nodes[0]?.http, nodes[0]?.grpc], [url, grpc]);
    assert.ok((await fetch(`http://${metrics}/metrics`)).ok);
    const socket = connect(Number(grpc.split(":")[1]), "127.0.0.1");
    await once(socket, "connect");
    socket.destroy();
    node.signal("SIGTERM");
    const { code, stdout } = await node.ended;
    assert.equal(code, 0);
    const line = stdout.split("\n").find((one) => one.includes("node listens")) ?? "";
    for (const address of [new URL(url).host, grpc, metrics]) assert.ok(line.includes(address));
    assert.ok(!existsSync(`${path}.json`));
  });
}

test("a local cluster survives a killed node, starts it again, and ends on Ctrl-C", async (t) => {
  const dev = await startDev(t, "--restart", "1s");
  const [first, second] = dev.nodes;
  const before = await enqueue(first.url);
  process.kill(first.pid, "SIGKILL");
  const during = await enqueue(second.url);
  await until("the node has started again", () => /n1 has started again/.test(dev.stderr()));
  for (const id of [before, during]) await until("it has the task", () => hasTask(first.url, id));
  dev.child.kill("SIGINT");
  assert.deepEqual(await dev.exited, [0, null]);
  assert.ok(await dev.isGone());
  assert.ok(!existsSync(dev.directory));
});

test("the nodes exit with a killed command, and a directory keeps their tasks", async (t) => {
  const flags = ["--dir", join(directory.path, "kept")];
  const killed = await startDev(t, ...flags);
  const id = await enqueue(killed.nodes[0].url);
  killed.child.kill("SIGKILL");
  await until("no node is left", killed.isGone);
  const next = await startDev(t, ...flags);
  await until("the task is there", () => hasTask(next.nodes[2].url, id));
  next.child.kill("SIGTERM");
  assert.deepEqual(await next.exited, [0, null]);
  assert.ok(existsSync(next.directory));
});

test("a local cluster reports invalid flags, also those of its nodes", async () => {
  const own = await runQuorumq(["dev", "--nodes", "2"]);
  assert.deepEqual([own.code, /--nodes must be 1, 3, 5 or 7/.test(own.stderr)], [64, true]);
  const passed = await runQuorumq(["dev", "--nodes", "1", "--port", "0", "--", "--nothing", "1"]);
  assert.deepEqual([passed.code, /unknown configuration key/.test(passed.stderr)], [78, true]);
});
