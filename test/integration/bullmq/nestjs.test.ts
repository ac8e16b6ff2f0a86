/** Runs src/examples/nestjs against three nodes, and kills the leader under it. */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { after, before, type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Cluster } from "../cluster/cluster.ts";
import { findLibrary } from "../installed-packages.ts";
import { makeDirectory } from "../process.ts";

const root = fileURLToPath(new URL("../../..", import.meta.url));
const example = join(root, "src/examples/nestjs");
const mails = 200;
const requestsInFlight = 10;
const project = makeDirectory();
after(() => project.remove());

// Installs the example's packages, as links into this repository.
before(() => {
  const manifest = readFileSync(join(example, "package.json"), "utf8");
  const { dependencies, devDependencies } = JSON.parse(manifest);
  const filter = (path: string) => !/\/(node_modules|dist)$/.test(path);
  cpSync(example, project.path, { recursive: true, filter });
  for (const [name, version] of Object.entries({ ...dependencies, ...devDependencies })) {
    if (name !== "quorumq") assert.equal(version, findLibrary(name).version, name);
    const link = join(project.path, "node_modules", name);
    mkdirSync(dirname(link), { recursive: true });
    symlinkSync(name === "quorumq" ? root : findLibrary(name).folder, link);
  }
});

async function startApplication(t: TestContext, cluster: Cluster) {
  const compiler = join(root, "node_modules/typescript/bin/tsc");
  const compiling = promisify(execFile)(process.execPath, [compiler], { cwd: project.path });
  await compiling.catch((error) => assert.fail(error.stdout));
  const urls = cluster.nodes.map(({ url }) => url).join();
  const env = { PATH: process.env["PATH"] ?? "", PORT: "0", QUORUMQ_URL: urls };
  const child = spawn(process.execPath, ["dist/main.js"], {
    cwd: project.path,
    env,
    stdio: ["ignore", "pipe", "inherit"],
  });
  t.after(() => child.kill("SIGKILL"));
  const exited = once(child, "close");
  /** What the application's `QueueEvents` has received, by job. */
  const events = new Map<string, string[]>();
  let url: string | null = null;
  createInterface({ input: child.stdout }).on("line", (line) => {
    url ??= /^listening on (\S+)/.exec(line)?.[1] ?? null;
    const [, id, event = ""] = /^mail (\S+): (.*)/.exec(line) ?? [];
    if (id !== undefined) events.set(id, [...(events.get(id) ?? []), event]);
  });
  const until = <T>(what: string, poll: () => T | null) =>
    cluster.until(what, async () => {
      assert.equal(child.exitCode, null, "the application has exited");
      return poll();
    });
  const base = await until("the application's address", () => url);
  async function request<T>(method: string, path: string, body?: unknown): Promise<T> {
    const headers = { "content-type": "application/json" };
    const json = body === undefined ? null : JSON.stringify(body);
    const response = await fetch(base + path, { method, headers, body: json });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${path}: ${response.status} ${text}`);
    return text && JSON.parse(text);
  }
  return { events, request, until, stop: () => child.kill("SIGTERM") && exited };
}

interface BoardJob {
  readonly id: string;
  readonly data: unknown;
  readonly progress: unknown;
  readonly returnValue: unknown;
  readonly failedReason?: string;
}

interface BoardQueues {
  readonly queues: readonly [{ counts: Record<string, number>; jobs: readonly BoardJob[] }];
}

test("the NestJS example loses no job and no event when the leader is killed", {
  timeout: 240_000,
}, async (t) => {
  const cluster = await Cluster.start({ shards: 1 });
  t.after(() => cluster.stop());
  const { events, request, until, stop } = await startApplication(t, cluster);
  const leader = await cluster.leader();
  const ids = Array.from({ length: mails }, (_, i) => `m-${i}`);
  const finished = () => [...events.values()].filter((all) => /^sent/.test(`${all.at(-1)}`)).length;

  // The other senders and the worker continue while one sender kills the leader.
  const pending = ids.values();
  const send = async () => {
    for (const id of pending) {
      if (id === ids[mails / 2]) await leader.kill();
      assert.deepEqual(await request("POST", "/mails", { id, to: `${id}@example.org` }), { id });
    }
  };
  await Promise.all(Array.from({ length: requestsInFlight }, send));
  await until("the completion of all jobs", () => finished() === mails || null);
  for (const id of ids)
    assert.deepEqual(events.get(id), ["added", "100%", `sent to ${id}@example.org`], id);

  await t.test("and bull-board lists, repairs and retries its jobs", async () => {
    const board = "/queues/api/queues";
    const list = async (status: string) => {
      const query = `activeQueue=mail&status=${status}&page=1&jobsPerPage=${mails}`;
      return (await request<BoardQueues>("GET", `${board}?${query}`)).queues[0];
    };
    await request("POST", "/mails", { id: "bad", to: "nobody" });
    await until("the failure", () => events.get("bad")?.length === 2 || null);
    const { counts, jobs } = await list("completed");
    const nonzero = Object.entries(counts).filter(([, count]) => count > 0);
    assert.deepEqual(Object.fromEntries(nonzero), { completed: mails, failed: 1 });
    assert.deepEqual(jobs.map(({ id }) => id).sort(), ids.toSorted());
    assert.equal((await list("failed")).jobs[0]?.failedReason, "nobody is not an address");

    const { job } = await request<{ job: BoardJob }>("GET", `${board}/mail/m-7`);
    const to = "m-7@example.org";
    const expected = [{ id: "m-7", to }, 100, { sentTo: to }];
    assert.deepEqual([job.data, job.progress, job.returnValue], expected);
    assert.deepEqual(await request("GET", `${board}/mail/m-7/logs`), [`sending to ${to}`]);

    await request("PATCH", `${board}/mail/bad/update-data`, { jobData: { id: "bad", to } });
    await request("PUT", `${board}/mail/bad/retry`);
    await until("the retry", () => events.get("bad")?.at(-1) === `sent to ${to}` || null);
  });

  // NestJS closes the worker and the queue, and then raises the signal again.
  assert.deepEqual(await stop(), [null, "SIGTERM"]);
});
