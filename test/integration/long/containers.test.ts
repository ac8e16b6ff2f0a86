/**
 * Runs the documented container commands verbatim on a real engine, and checks what a client
 * observes when the leader's container is paused for 30 s. Needs Docker with Compose 2, and the
 * ports that the documents use.
 */
import assert from "node:assert/strict";
import { execFile, execFileSync, spawnSync } from "node:child_process";
import { appendFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { after, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { httpClient } from "../../http-client.ts";
import { requires } from "../../prerequisites.ts";
import { DocumentBlocks } from "../document-blocks.ts";
import { makeDirectory } from "../process.ts";

const root = fileURLToPath(new URL("../../..", import.meta.url));
const pauseMs = 30_000;
/** An HTTP request that a node has forwarded to the paused leader fails only with their connection. */
const slowestMs = { enqueue: 1_500, create: 1_500 + constants.peerIdleMs };
const ports = [8080, 8081, 8082, 9092, 9093, 9094];
const grpc = "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094";
const http = "http://127.0.0.1:8080,http://127.0.0.1:8081,http://127.0.0.1:8082";

function works(...args: readonly string[]): boolean {
  return spawnSync("docker", args).status === 0;
}

function isFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}

const hasDocker = works("info") && works("compose", "version");
// A container or volume of this name belongs to a user who followed the documentation.
const isNameTaken = works("inspect", "quorumq") || works("volume", "inspect", "quorumq");
const needsDocker = requires(
  { name: "a Docker engine with Compose 2", isPresent: hasDocker },
  { name: "the unused container and volume name quorumq", isPresent: !isNameTaken },
  { name: `free ports ${ports}`, isPresent: (await Promise.all(ports.map(isFree))).every(Boolean) },
);

describe("containers", needsDocker, () => {
  const directory = makeDirectory();
  const env = { ...process.env, COMPOSE_PROJECT_NAME: `quorumq-test-${process.pid}` };
  const readme = new DocumentBlocks("README.md");
  const operations = new DocumentBlocks(
    "src/docs/operations/upgrading.md",
    "src/docs/operations/backup.md",
  );

  // Use a clone, because the commands write files.
  const files = execFileSync("git", ["ls-files", "-z"], { cwd: root });
  execFileSync("xargs", ["-0", "cp", "--parents", "-t", directory.path], {
    cwd: root,
    input: files,
  });

  /** Runs a script in a new shell. */
  const run = async (script: string): Promise<string> => {
    const options = { cwd: directory.path, env, maxBuffer: 64 * 1024 * 1024 };
    const { stdout } = await promisify(execFile)("bash", ["-euc", script], options);
    return stdout;
  };

  /** Returns the commands of the code block that contains `text`. */
  const commandsOf = (text: string) => operations.take("sh", text).trimEnd().split("\n");

  after(async () => {
    for (const file of ["compose.single.yaml", "compose.yaml"]) {
      await run(`docker compose -f deploy/${file} down -v --remove-orphans`).catch(() => undefined);
    }
    await run("docker rm -fv quorumq; docker volume rm quorumq").catch(() => undefined);
    directory.remove();
  });

  test("the README's commands start one container, then three", async () => {
    assert.match(await run(readme.take("sh", "docker run")), /nothing is wrong/);
    assert.match(await run(readme.take("sh", "docker rm")), /nothing is wrong/);
  });

  test("a paused leader blocks no SDK call for long", async (t) => {
    const producer = createClient({ grpc });
    const client = httpClient(http);
    const handled = new Set<string>();
    const worker = createClient({ grpc }).createWorker({
      queues: ["mail"],
      concurrency: 20,
      handler: (task) => void handled.add(task.id),
    });
    await worker.start();
    const slowest = { enqueue: 0, create: 0 };
    const made: string[] = [];
    let isOver = false;
    const each = async (
      what: keyof typeof slowest,
      create: (n: number) => Promise<{ readonly id: string }>,
    ) => {
      for (let n = 0; !isOver; n++) {
        const fromMs = performance.now();
        made.push((await create(n)).id);
        slowest[what] = Math.max(slowest[what], performance.now() - fromMs);
        await new Promise((resolve) => setTimeout(resolve, 20));
      }
    };
    const load = [
      each("enqueue", () => producer.tasks.enqueue("mail", {})),
      // Without an idempotency key, a create with an unknown outcome would not be retried.
      each("create", (n) => client.tasks.enqueue("mail", {}, { idempotencyKey: `${n}` })),
    ];
    const { leader } = await client.cluster.getNodes();
    const compose = "docker compose -f deploy/compose.yaml";
    await run(`${compose} pause ${leader}`);
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    await run(`${compose} unpause ${leader}`);
    await new Promise((resolve) => setTimeout(resolve, 3_000));
    isOver = true;
    await Promise.all(load);
    const deadline = performance.now() + 60_000;
    while (made.some((id) => !handled.has(id)) && performance.now() < deadline) {
      await new Promise((resolve) => setTimeout(resolve, 50));
    }
    assert.deepEqual(
      made.filter((id) => !handled.has(id)),
      [],
      "acknowledged, and never delivered",
    );
    await Promise.all([producer.close(), worker.stop()]);
    const summary = Object.entries(slowest).map(([what, ms]) => `${what} ${ms.toFixed()} ms`);
    t.diagnostic(`${made.length} tasks; slowest ${summary.join(", ")}`);
    assert.ok(
      slowest.enqueue < slowestMs.enqueue && slowest.create < slowestMs.create,
      `${summary}`,
    );
  });

  test("an upgrade with Compose replaces one node at a time", async () => {
    const [build = "", first = ""] = commandsOf("--no-deps");
    assert.match(first, /--wait n1$/);
    // Change the image, so that every container is replaced.
    appendFileSync(join(directory.path, "README.md"), "\n");
    await run(build);
    for (const node of ["n1", "n2", "n3"]) await run(first.replace(/n1$/, node));
    const status = "docker compose -f deploy/compose.yaml exec n1 quorumq status";
    assert.match(await run(status), /nothing is wrong/);
  });

  test("a single container's tasks migrate to three containers", async () => {
    await run("docker compose -f deploy/compose.yaml down -v");
    await run("docker compose -f deploy/compose.single.yaml up -d --build --wait");
    const single = "docker compose -f deploy/compose.single.yaml exec quorumq";
    const id = (await run(`${single} quorumq enqueue mail '"kept"'`)).trim();
    const commands = commandsOf("compose.single.yaml");
    assert.equal(commands.length, 5);
    for (const command of commands) await run(command);
    const three = "docker compose -f deploy/compose.yaml exec n2 quorumq";
    assert.match(await run(`${three} task get ${id}`), /"kept"/);
  });
});
