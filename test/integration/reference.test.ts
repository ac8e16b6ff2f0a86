/** Runs the examples in src/docs. Ports and paths are replaced by the test's own. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { chmodSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { markdownFiles } from "../markdown.ts";
import { openPage } from "./browser.ts";
import { Cluster, type ClusterNode } from "./cluster/cluster.ts";
import { needsBrowser } from "./dashboard/browser.ts";
import { DocumentBlocks } from "./document-blocks.ts";
import {
  freePort,
  freePorts,
  makeDirectory,
  runQuorumq,
  spawnQuorumq,
  startServer,
  untilReady,
} from "./process.ts";

const run = promisify(execFile);
const root = fileURLToPath(new URL("../..", import.meta.url));
/** Pages whose examples are run by other tests, by the file that runs them. */
const testedElsewhere = Object.values({
  "developer-guide.test.ts": /\/guide\//,
  "client/docs.test.ts": /\/(sdk|multi-cluster)\.md$/,
  "python/python.test.ts": /\/python\.md$/,
  "worker/sandbox.test.ts": /\/workers\.md$/,
  "testing/runners.test.ts": /\/reference\/testing\.md$/,
  "operations.test.ts and long/containers.test.ts": /\/(running|backup|upgrading)\.md$/,
  "cli/placement.test.ts": /\/placement\.md$/,
  "cli/recovery.test.ts": /\/recovery\.md$/,
  "cli/event-log.test.ts": /\/event-log\.md$/,
  "client/transactions.test.ts": /\/transactions\.md$/,
  "unit/testing/middleware.test.ts": /\/middleware\.md$/,
  "telemetry.test.ts": /\/tracing\.md$/,
  "identity-providers.test.ts": /\/identity-providers\.md$/,
});
const pages = markdownFiles(root, "src/docs").filter(
  (page) => !page.includes("/internals/") && !testedElsewhere.some((pattern) => pattern.test(page)),
);
const blocks = new DocumentBlocks(...pages);

describe("the examples in src/docs", () => {
  const directory = makeDirectory();
  after(() => directory.remove());

  test("every command is in the table of commands", async () => {
    const text = readFileSync(join(root, "src/docs/reference/cli.md"), "utf8");
    const section = text.slice(text.indexOf("## Commands"), text.indexOf("## Connecting"));
    const cells = [...section.matchAll(/^\| ([a-z][^|]*?) \|/gm)].map((match) => match[1] ?? "");
    const listed = cells.flatMap((cell) => cell.split(/[^a-z]+/));
    const { stdout } = await runQuorumq(["--help"]);
    const list = stdout.slice(stdout.indexOf("Commands:"), stdout.indexOf("Exit codes"));
    const names = [...list.matchAll(/^ {2}([a-z]+)\b/gm)].map((match) => match[1] ?? "");
    assert.ok(names.length > 10);
    const missing = names.filter((name) => name !== "help" && !listed.includes(name));
    assert.deepEqual(missing, []);
  });

  test("the tokens file is valid", async () => {
    const path = join(directory.path, "tokens.yaml");
    writeFileSync(path, blocks.take("yaml", "tokenSha256"));
    chmodSync(path, 0o600);
    const issuers = join(directory.path, "issuers.yaml");
    const both = blocks.take("yaml", "tenantClaim") + blocks.take("yaml", "signIn");
    writeFileSync(issuers, both);
    chmodSync(issuers, 0o600);
    const guarded = await startServer(join(directory.path, "guarded"), {
      AUTH_TOKENS_FILE: path,
      QUORUMQ_AUTH_ISSUERS_FILE: issuers,
    });
    const sendRequest = (token: string) =>
      fetch(`${guarded.url}/v1/tasks`, {
        method: "POST",
        headers: { "content-type": "application/json", authorization: `Bearer ${token}` },
        body: '{"queue":"mail","payload":1}',
      });
    assert.equal((await sendRequest("a-long-random-text-of-32-bytes-or-more")).status, 202);
    assert.equal((await sendRequest("another-long-random-text-of-32-bytes-or-more")).status, 401);
    guarded.signal("SIGTERM");
    await guarded.ended;
  });

  test("the configuration is valid", async () => {
    const path = join(directory.path, "quorumq.yaml");
    writeFileSync(path, blocks.take("yaml", "retention"));
    const { code, stdout } = await runQuorumq(["config", "--config", path, "--json"]);
    assert.equal(code, 0);
    assert.match(stdout, /\/var\/lib\/quorumq/);
  });

  test("three nodes with the configuration for a cluster accept a task over TLS", async (t) => {
    const path = (name: string) => join(directory.path, "etc", name);
    const names = ["n1", "n2", "n3"];
    const hosts = names.map((name, index) => `${name}=127.0.0.${index + 1}`);
    assert.equal((await runQuorumq(["certs", ...hosts, "--out", path("")])).code, 0);
    const token = randomBytes(32).toString("hex");
    const tokens = `- { token: "${token}", subject: mailer, roles: [producer] }`;
    writeFileSync(path("tokens.yaml"), tokens, { mode: 0o600 });
    const { http, grpc, metrics } = await freePorts();
    const shared = blocks
      .take("yaml", "quorumq.yaml on n1")
      .replaceAll("10.0.0.", "127.0.0.")
      .replaceAll("/etc/quorumq", path(""))
      .replaceAll(/\b8080\b/g, `${http}`)
      .replaceAll(":9092", `:${grpc}`)
      .replaceAll(":7000", `:${await freePort()}`)
      .replace("changeme", `"${randomBytes(32).toString("hex")}"`);
    const nodes = names.map((name, index) => {
      const host = `127.0.0.${index + 1}`;
      const own = shared
        .replaceAll(/(?<![=/])127\.0\.0\.1/g, host)
        .replaceAll(/\bn1(?!=)/g, name)
        .replace("bootstrap: true", name === "n1" ? "$&" : "");
      writeFileSync(path(`${name}.yaml`), own, { mode: 0o600 });
      const env = { QUORUMQ_STORAGE_PATH: path(name), METRICS_ADDR: `${host}:${metrics}` };
      const { child, ...node } = spawnQuorumq(["serve", "--config", path(`${name}.yaml`)], env);
      const signal = (signalName: NodeJS.Signals) => void child.kill(signalName);
      t.after(() => {
        signal("SIGKILL");
        return node.ended;
      });
      return { ...node, signal, url: `http://${host}:${http}` };
    });
    await Promise.all(nodes.map((node) => untilReady(node)));
    for (const { url } of nodes) {
      const env = { QUORUMQ_URL: url.replace("http:", "https:"), QUORUMQ_TOKEN: token };
      const args = ["enqueue", "mail", "1", "--tls-ca", path("ca.pem")];
      const { code, stderr } = await runQuorumq(args, env);
      assert.equal(code, 0, stderr);
    }
    const url = `${nodes[0]?.url}`.replace("http:", "https:");
    const untrusted = await runQuorumq(["status", "--url", url, "--timeout", "2s"]);
    assert.match(untrusted.stderr, /certificate.*; pass the server's CA with --tls-ca/u);
  });

  test("one instance of an application is elected, and resources are divided among owners", async () => {
    const node = await startServer(join(directory.path, "applications"));
    const elector = blocks.take("js", "createLeaderElector");
    const owner = blocks.take("js", "createOwner");
    const script = `
      import { createClient } from "quorumq";
      const client = createClient("${node.url}");
      const start = (token) => { console.log("leads", token > 0); elector.stop(); };
      const stop = () => console.log("stopped");
      const refresh = () => undefined;
      const parts = new Set();
      const forward = (part) => { if (parts.add(part).size === 4) { console.log("owns 4"); owner.stop(); } };
      ${elector}
      ${owner}`;
    const args = ["--input-type=module", "--eval", script];
    const { stdout } = await run(process.execPath, args, { cwd: root, timeout: 20_000 });
    assert.deepEqual(stdout.trim().split("\n").sort(), ["leads true", "owns 4", "stopped"]);
    node.signal("SIGTERM");
    await node.ended;
  });

  test("a handler reports progress, and a browser page shows it", needsBrowser, async (t) => {
    const page = await openPage();
    t.after(() => page.close());
    const node = await startServer(join(directory.path, "events"), {
      QUORUMQ_HTTP_CORS_ORIGINS: page.origin,
    });
    t.after(() => node.signal("SIGTERM"));
    const shown = blocks.take("html", "EventSource");
    const handler = blocks.take("js", "printPages");
    const post = async (path: string, body: object) =>
      (await fetch(`${node.url}/v1${path}`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify(body),
      }).then((response) => response.json())) as Readonly<Record<string, string>>;
    const { id } = await post("/tasks", { queue: "print", payload: { pages: [1, 2] } });
    const { link } = await post(`/tasks/${id}/link`, { scope: "progress" });
    const script = `
      import { createClient, defineTask } from "quorumq";
      const print = () => new Promise((resolve) => setTimeout(resolve, 1500));
      ${handler}
      const worker = createClient("${node.url}").createWorker({ tasks: [printPages] });
      worker.on("completed", () => worker.stop());
      await worker.start();`;
    const work = () =>
      run(process.execPath, ["--input-type=module", "--eval", script], { cwd: root });
    // The handler finishes within seconds, so the page must be ready first.
    const worked = page.hasBegun.then(work);
    const names = { server: node.url, task: id, link };
    const pageScript = `const seen = [];
        new MutationObserver(() => {
          if (seen.length === 0) fetch("/begun");
          seen.push(document.querySelector("output").value);
          if (seen.at(-1).startsWith("completed")) fetch("/done", { method: "POST", body: seen.join() });
        }).observe(document.querySelector("output"), { childList: true });`;
    const text = await page.run(
      `<script>const { server, task, link } = ${JSON.stringify(names)};</script>${shown}<script>${pageScript}</script>`,
    );
    assert.match(text, /leased page 2,.*completed page 2/u);
    await worked;
    const log = (await (await fetch(`${node.url}/v1/tasks/${id}/log`)).json()) as {
      lines: object[];
    };
    assert.equal(log.lines.length, 2);
  });

  test("a batch runs its tasks, and lists their results", async (t) => {
    const node = await startServer(join(directory.path, "batches"));
    t.after(() => node.signal("SIGTERM"));
    const script = blocks
      .take("js", "importRow.with({ row })")
      .replace("createClient()", `createClient("${node.url}")`);
    const args = ["--input-type=module", "--eval", script];
    const { stdout } = await run(process.execPath, args, { cwd: root, timeout: 60_000 });
    assert.match(stdout, /completed \S*3/u);
    assert.equal(stdout.match(/row:/gu)?.length, 3);
  });

  test("a published definition holds for a task from another producer", async (t) => {
    const node = await startServer(join(directory.path, "definitions"));
    t.after(() => node.signal("SIGTERM"));
    const script = `${blocks.take("js", "export const payout")}
      import { createClient } from "quorumq";
      const client = createClient("${node.url}");
      await client.definitions.publish([payout]);
      const { id } = await client.tasks.enqueue("payouts", { account: "a" });
      console.log((await client.tasks.get(id)).maxAttempts);
      await client.close();`;
    const args = ["--input-type=module", "--eval", script];
    const { stdout } = await run(process.execPath, args, { cwd: root, timeout: 60_000 });
    assert.equal(stdout.trim(), "1");
  });

  test("a queue gets a limit, and a task names its key", async () => {
    const node = await startServer(join(directory.path, "limits"));
    const script = blocks
      .take("sh", "limit set stripe")
      .replace(/^quorumq/gm, "node dist/main.cjs");
    const env = {
      ...process.env,
      QUORUMQ_URL: node.url,
    };
    const sets = (blocks.take("sh", "--breaker") + blocks.take("sh", "--copy-to")).replace(
      /^quorumq/gm,
      "node dist/main.cjs",
    );
    await run("bash", ["-euc", sets], { cwd: root, env });
    const { stdout } = await run("bash", ["-euc", script], { cwd: root, env });
    const id = stdout.trim().split("\n").at(-1);
    const task = (await (await fetch(`${node.url}/v1/tasks/${id}`)).json()) as {
      fairnessKey?: string;
    };
    assert.equal(task.fairnessKey, "customer-12", stdout);
    const limit = await (await fetch(`${node.url}/v1/limits/stripe`)).json();
    const { concurrency, queues } = limit as { concurrency: number; queues: string[] };
    assert.deepEqual([concurrency, queues], [25, ["charges"]]);
    node.signal("SIGTERM");
    await node.ended;
  });

  test("an ordered queue holds the second task of a key", async () => {
    const node = await startServer(join(directory.path, "ordered"));
    const script = blocks.take("sh", "--ordered").replace(/^quorumq/gm, "node dist/main.cjs");
    const env = {
      ...process.env,
      QUORUMQ_URL: node.url,
    };
    const { stdout } = await run("bash", ["-euc", script], { cwd: root, env });
    const id = stdout.trim().split("\n").at(-1);
    const task = await (await fetch(`${node.url}/v1/tasks/${id}`)).json();
    assert.equal((task as { waitsFor?: string }).waitsFor, "earlier task");
    node.signal("SIGTERM");
    await node.ended;
  });

  test("the commands add and remove members, and transfer leadership", async () => {
    const cluster = await Cluster.start();
    try {
      const [node] = cluster.nodes as [ClusterNode];
      const fourth = await cluster.prepare("n4");
      await fourth.launch();
      const script = blocks
        .take("sh", "admin/members")
        .replaceAll("localhost:8080", `127.0.0.1:${node.ports.http}`)
        .replaceAll("10.0.0.4:7000", `127.0.0.1:${fourth.raftPort}`);
      const { stdout } = await run("bash", ["-euc", script]);
      const responses = stdout.split("}{").map((text) => `{${text.replace(/^\{|\}$/g, "")}}`);
      const [added, removed, moved] = responses.map(
        (text) => JSON.parse(text) as { readonly voters: string[]; readonly learners: string[] },
      );
      assert.ok(added && [...added.voters, ...added.learners].includes("n4"), stdout);
      assert.ok(removed && !removed.voters.includes("n2"), stdout);
      assert.ok(moved, stdout);
      assert.equal((await cluster.leader()).id, "n3");
    } finally {
      await cluster.stop();
    }
  });

  test("every block has a test", () => assert.deepEqual(blocks.left(), []));
});
