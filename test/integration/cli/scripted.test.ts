/**
 * Runs commands against a server with scripted responses, for cases that would need a huge data
 * set.
 */
import assert from "node:assert/strict";
import { createServer, type Server } from "node:http";
import { afterEach, test } from "node:test";
import { freePorts, makeDirectory, portsEnv } from "../process.ts";
import { runCli } from "./run.ts";

let server: Server | undefined;
afterEach(() => server?.close());

interface Seen {
  readonly path: string;
  readonly body: { readonly limit?: number };
}

/** Serves these responses in order, then repeats the last one. */
async function script(responses: readonly object[]): Promise<{ url: string; seen: Seen[] }> {
  const seen: Seen[] = [];
  server = createServer((request, response) => {
    let text = "";
    request.setEncoding("utf8").on("data", (chunk: string) => {
      text += chunk;
    });
    request.on("end", () => {
      const reply = responses[Math.min(seen.length, responses.length - 1)];
      seen.push({ path: request.url ?? "", body: text === "" ? {} : JSON.parse(text) });
      response.writeHead(200, { "content-type": "application/json" });
      response.end(JSON.stringify(reply));
    });
  });
  const listening = server;
  const { http } = await freePorts();
  await new Promise<void>((resolve) => listening.listen(http, "127.0.0.1", resolve));
  return { url: `http://127.0.0.1:${http}`, seen };
}

test("purge continues while the server has more tasks, and adds up the counts", async () => {
  const { url, seen } = await script([
    { purged: 100_000 },
    { purged: 40, more: true },
    { purged: 7 },
  ]);
  const args = ["--json", "--url", url, "queue", "purge", "q", "--state", "failed", "--yes"];
  const { code, stdout } = await runCli(args);
  assert.deepEqual([code, JSON.parse(stdout)], [0, { queue: "q", purged: 100_047 }]);
  assert.equal(seen.length, 3);
});

test("retry stops at its limit, and each request covers only the remainder", async () => {
  const { url, seen } = await script([{ retried: 100_000 }, { retried: 20_000 }]);
  const args = ["--json", "--url", url, "queue", "retry", "q", "--limit", "120000"];
  const { code, stdout } = await runCli(args);
  assert.deepEqual([code, JSON.parse(stdout)], [0, { queue: "q", retried: 120_000 }]);
  assert.deepEqual(
    seen.map(({ body }) => body.limit),
    [100_000, 20_000],
  );
});

test("status fails if it shows a shard without a leader, even if the election has ended since", async () => {
  const groups = [{ shard: 0, leaderId: "", term: 1, members: [] }];
  const { url } = await script([{ nodes: [], groups, problems: [], warnings: [], shards: [] }]);
  const { code, stdout } = await runCli(["--json", "--url", url, "status"]);
  assert.deepEqual([code, JSON.parse(stdout).problems], [1, ["1 of 1 shards have no leader"]]);
});

test("doctor checks peers that are reachable, unreachable, or on another version", async () => {
  const { url } = await script([{ nodes: [{ id: "n2", version: "99.0.0" }], leader: "n2" }]);
  const { host } = new URL(url);
  const directory = makeDirectory();
  const ports = await freePorts();
  const env = {
    ...portsEnv(ports),
    QUORUMQ_STORAGE_PATH: `${directory.path}/data`,
    RAFT_ENABLED: "true",
    RAFT_SELF_ID: "n1",
    RAFT_BIND_ADDR: `127.0.0.1:${ports.metrics + 1}`,
    RAFT_PEERS: `n1=127.0.0.1:${ports.metrics + 1},n2=${host},n3=127.0.0.1:1`,
    RAFT_PEER_HTTP_ADDRS: `n2=${url}`,
  };
  const { stdout } = await runCli(["doctor", "--json"], { env });
  const { checks } = JSON.parse(stdout) as {
    checks: { name: string; level: string; detail: string }[];
  };
  const of = (name: string) => checks.filter((check) => check.name === name);
  assert.deepEqual(
    of("peer n2").map(({ level, detail }) => [level, /is reachable|99\.0\.0/.exec(detail)?.[0]]),
    [
      ["ok", "is reachable"],
      ["warn", "99.0.0"],
    ],
  );
  assert.deepEqual(
    of("peer n3").map(({ level }) => level),
    ["warn"],
  );
  directory.remove();
});
