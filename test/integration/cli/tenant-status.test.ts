/** `quorumq status` shows each token the problems of the queues that it may see. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { makeDirectory, startServer } from "../process.ts";
import { reaching, runCli } from "./run.ts";

test("a tenant's admin sees the problems of its own queues, and no others", async (t) => {
  const directory = makeDirectory();
  const entries = [
    { subject: "own", tenantId: "acme", roles: ["admin"] },
    { subject: "other", tenantId: "beta", roles: ["admin"] },
    { subject: "restricted", tenantId: "acme", roles: ["admin"], queues: ["x"] },
    { subject: "worker", tenantId: "acme", roles: ["worker"] },
  ].map((entry) => ({ ...entry, token: entry.subject.padEnd(40, "t") }));
  const file = join(directory.path, "tokens.json");
  writeFileSync(file, JSON.stringify(entries), { mode: 0o600 });
  const server = await startServer(join(directory.path, "data"), { AUTH_TOKENS_FILE: file });
  t.after(async () => {
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });
  const env = { ...reaching(server), QUORUMQ_TOKEN: entries[0]?.token ?? "" };
  const url = `http://127.0.0.1:${server.ports.http}`;
  const set = await fetch(`${url}/v1/queues/mail`, {
    method: "PUT",
    headers: { authorization: `Bearer ${env.QUORUMQ_TOKEN}`, "content-type": "application/json" },
    body: JSON.stringify({ limits: ["absent"] }),
  });
  assert.equal(set.status, 200);
  const { code, stdout } = await runCli(["status"], { env });
  assert.match(stdout, /queue mail: no limit is named absent/u);
  assert.equal(code, 0, "the problem of a queue does not make the cluster unhealthy");
  for (const token of [...entries.slice(1).map((entry) => entry.token), "unknown"]) {
    const health = await fetch(`${url}/health`, { headers: { authorization: `Bearer ${token}` } });
    assert.equal(health.status, 200);
    assert.doesNotMatch(await health.text(), /mail/u, token);
  }
});
