/** Rotates `raft.secret` in a running cluster. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { isNightly } from "../../prerequisites.ts";
import { type Env, makeDirectory } from "../process.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";

const [first, second, third] = ["first", "second", "third"].map((text) => text.repeat(8));
const directory = makeDirectory();
const file = join(directory.path, "secrets.yaml");
let cluster: Cluster;

function write(secret = "", previousSecret = ""): void {
  writeFileSync(file, JSON.stringify({ raft: { secret, previousSecret } }), { mode: 0o600 });
}

before(async () => {
  write(first);
  cluster = await Cluster.start({ env: { QUORUMQ_CONFIG: file } });
});
after(async () => {
  await cluster.stop();
  directory.remove();
});

/** Creates a task, which requires a quorum. */
async function create(): Promise<void> {
  const { url } = await cluster.leader();
  const response = await fetch(`${url}/v1/tasks`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ queue: "a", payload: 1 }),
  });
  assert.equal(response.status, 202, await response.text());
}

/** Restarts a node and waits until it has rejoined, so that the next one can be stopped. */
async function restart(node: ClusterNode, env: Env = {}): Promise<void> {
  await node.end("SIGTERM");
  await node.start(env);
  await cluster.until("all nodes know the leader", async () => {
    const groups = (await Promise.all(cluster.up.map((one) => one.groups()))).flat();
    const terms = new Set(groups.map(({ term }) => term));
    return (groups.every(({ leaderId }) => leaderId !== "") && terms.size === 1) || null;
  });
  await create();
}

/** Makes all nodes reload the file, and waits for the given log message. */
async function reload(message: string): Promise<void> {
  for (const { server } of cluster.nodes) {
    const from = server?.output.stdout.length ?? 0;
    server?.signal("SIGHUP");
    await cluster.until(message, async () => {
      return server?.output.stdout.slice(from).includes(message) || null;
    });
  }
}

test("SIGHUP reloads both secrets from the configuration file; an invalid file changes nothing", async () => {
  const [node] = cluster.nodes as [ClusterNode];
  write("short", "short");
  await reload("keeping the current ones");
  write(second, first);
  await reload("tokens reloaded");
  // This node knows only the new secret; the others accept both.
  write(second);
  await restart(node);
  await reload("tokens reloaded");
  await node.end("SIGTERM");
  write(first);
  await node.launch();
  await cluster.until("the old secret is rejected", async () => {
    return node.log.includes("the shared secrets differ") || null;
  });
  await node.kill();
  write(second);
  await node.start();
});

if (isNightly) {
  test("nodes restart one by one with the new and the previous secret, then with the new one only", async () => {
    for (const previous of [second, ""]) {
      write(third, previous);
      for (const node of cluster.nodes) await restart(node);
    }
  });
}
