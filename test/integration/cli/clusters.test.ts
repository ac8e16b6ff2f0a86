/** One CLI worker serves two clusters, one of which is drained. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { runCli, startCli } from "./run.ts";

const directory = makeDirectory();
const servers: Server[] = [];
after(async () => {
  for (const server of servers) {
    server.signal("SIGKILL");
    await server.ended;
  }
  directory.remove();
});

test("a cluster is drained while a worker serves two", async () => {
  const env = { QUORUMQ_PROFILES: directory.path };
  const names = ["east", "west"];
  for (const name of names) {
    const server = await startServer(join(directory.path, name));
    servers.push(server);
    const set = ["profile", "set", name, "--url", server.url];
    assert.equal((await runCli(set, { env })).code, 0);
  }
  const both = ["--profile", "east,west"];
  const stdin = Array.from({ length: 20 }, (_, n) => `${n}\n`).join("");
  for (const name of names) {
    const many = await runCli(["--profile", name, "enqueue", "mail", "--lines"], { env, stdin });
    assert.equal(many.code, 0, many.stderr);
  }
  const worker = startCli([...both, "work", "mail", "--exec", "cat"], { env });
  const drained = await runCli(["--profile", "east", "queue", "close", "--all", "--wait", "30"], {
    env,
  });
  assert.equal(drained.code, 0, drained.stdout + drained.stderr);
  // A task that east rejects goes to west, and its result is read from there.
  const wait = ["enqueue", "mail", '"late"', "--wait", "20"];
  for (let i = 0; i < 2; i++) {
    const late = await runCli([...both, ...wait], { env });
    assert.equal(late.stdout.trim(), '"late"', late.stderr);
    assert.match(late.stderr, /^in west$/mu);
  }
  worker.child.kill("SIGTERM");
  assert.equal((await worker.ended).code, 0);
  const one = await runCli([...both, "status"], { env });
  assert.equal(one.code, 64);
  assert.match(one.stderr, /only enqueue and work accept several profiles/u);
});
