/**
 * Runs the examples in src/docs/operations, and compares the documented alerts with the rules.
 */
import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { parse } from "yaml";
import { DocumentBlocks } from "./document-blocks.ts";
import { entry, makeDirectory, type Server, startServer } from "./process.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const document = readFileSync(join(root, "src/docs/operations/alerts.md"), "utf8");
const blocks = new DocumentBlocks(
  ...["running", "backup", "upgrading"].map((page) => `src/docs/operations/${page}.md`),
);
const rulesText = readFileSync(join(root, "deploy/prometheus/alerts.yaml"), "utf8");

interface Rules {
  readonly groups: readonly { readonly rules: readonly { alert: string; expr: string }[] }[];
}

const rules = (parse(rulesText) as Rules).groups.flatMap((group) => group.rules);

async function createTask(server: Server): Promise<string> {
  const created = await fetch(`${server.url}/v1/tasks`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ queue: "mail", payload: { to: "ada" } }),
  });
  assert.equal(created.status, 202);
  return ((await created.json()) as { id: string }).id;
}

describe("src/docs/operations", () => {
  const directory = makeDirectory();
  after(() => directory.remove());

  test("the doctor checks a machine before the first start", () => {
    const config = join(directory.path, "quorumq.yaml");
    writeFileSync(config, "log: {level: warn}\n");
    const script = blocks
      .take("sh", "quorumq doctor")
      .replace("quorumq doctor", `"${process.execPath}" "${entry}" doctor`)
      .replace("/etc/quorumq/quorumq.yaml", config)
      .replace("/var/lib/quorumq/data", join(directory.path, "not-yet"));
    // without the variables of the tests themselves
    const env = Object.fromEntries(
      Object.entries(process.env).filter(([name]) => !name.startsWith("QUORUMQ_")),
    );
    const { stdout, stderr } = spawnSync("bash", ["--norc", "-euc", script], {
      encoding: "utf8",
      env,
    });
    assert.equal(stderr, "");
    for (const name of ["configuration", "machine", "memory", "clock", "file system", "fsync"]) {
      assert.match(stdout, new RegExp(`^(ok|warn|FAIL) +${name}: `, "m"));
    }
    assert.deepEqual(readdirSync(directory.path), ["quorumq.yaml"]);
  });

  test("a backup of a running node can be restored to that node and to a new one", async () => {
    const first = await startServer(join(directory.path, "data"));
    const id = await createTask(first);
    const restored = join(directory.path, "restored");
    const script = (blocks.take("sh", "quorumq backup /backup") + blocks.take("sh", "--queue mail"))
      .replaceAll(/^quorumq/gm, `"${process.execPath}" "${entry}"`)
      .replaceAll("/backup", directory.path)
      .replace("/var/lib/quorumq/restored", restored)
      .replace("http://127.0.0.1:8080", first.url);
    const env = { PATH: process.env["PATH"] ?? "", QUORUMQ_URL: first.url, QUORUMQ_DEV: "true" };
    await promisify(execFile)("bash", ["-euc", script], { env });
    first.signal("SIGTERM");
    assert.equal((await first.ended).code, 0);

    const second = await startServer(restored);
    const found = (await (await fetch(`${second.url}/v1/tasks/${id}`)).json()) as object;
    assert.equal((found as { state: string }).state, "ready");
    second.signal("SIGTERM");
    assert.equal((await second.ended).code, 0);
  });

  test("the documented alerts match the alert rules", () => {
    const documented = [...document.matchAll(/^## (QuorumQ\w+)$/gm)].map((match) => match[1]);
    assert.deepEqual(
      documented,
      rules.map(({ alert }) => alert),
    );
  });

  test("a script learns the free ports of a node from its ready file", async () => {
    const script = `${blocks.take("sh", "--readyFile")}kill $!; wait $!`
      .replace("quorumq", `"${process.execPath}" "${entry}"`)
      .replace(" &", " >/dev/null &");
    const env = { PATH: process.env["PATH"] ?? "", QUORUMQ_DEV: "true" };
    const cwd = mkdtempSync(join(directory.path, "ports"));
    const { stdout } = await promisify(execFile)("bash", ["-euc", script], { env, cwd });
    assert.deepEqual(Object.keys(JSON.parse(stdout)), ["pid", "url", "grpc", "metrics"]);
    assert.deepEqual(readdirSync(cwd), ["data"]);
    // testing/local-cluster.test.ts runs this one.
    assert.equal(blocks.take("sh", "quorumq dev"), "quorumq dev --nodes 3\n");
  });

  test("the remaining examples are the Docker commands that long/containers.test.ts runs", () => {
    assert.deepEqual(
      blocks.left().filter((block) => !block.startsWith("docker compose")),
      [],
    );
  });

  test("a node exports every metric that an alert uses", async () => {
    const server = await startServer(join(directory.path, "metrics"));
    await createTask(server); // the metrics of a queue exist only after its first task
    const shown = await (await fetch(`${server.url}/metrics`)).text();
    server.signal("SIGTERM");
    await server.ended;
    // A relay exports the outbox's metrics, which outbox/relay.test.ts checks.
    const names = [...rulesText.matchAll(/quorumq_(?!outbox_)[a-z0-9_]+/g)].map(([name]) => name);
    assert.ok(names.length > 8);
    for (const name of names) {
      assert.match(shown, new RegExp(`^${name}[ {]`, "m"));
    }
  });
});
