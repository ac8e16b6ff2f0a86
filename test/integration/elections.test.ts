/** Elections of applications with real nodes: transfers, killed and paused holders, notifications. */
import assert from "node:assert/strict";
import { after, afterEach, before, describe, test } from "node:test";
import {
  createLeaderElector,
  type LeaderElector,
  type LeaderElectorOptions,
} from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { timeLimit } from "../prerequisites.ts";
import { reaching, startCli } from "./cli/run.ts";
import { Elector, holderOf, nowMs, stopAndAssertExclusive, until } from "./electors.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

describe("one node", () => {
  const directory = makeDirectory();
  let server: Server;
  let lock = 7_000;
  const open: LeaderElector[] = [];

  function elector(options: Partial<LeaderElectorOptions> = {}): LeaderElector {
    const one = createLeaderElector({ endpoints: server.url, lock, ttlSeconds: 3, ...options });
    open.push(one);
    return one;
  }

  function candidates(ttlSeconds: number): readonly Elector[] {
    return [1, 2].map(() => new Elector({ urls: [server.url], lock, ttlSeconds }));
  }

  before(async () => {
    server = await startServer(directory.path);
  });
  afterEach(async () => {
    await Promise.all(open.splice(0).map((one) => one.stop()));
    lock++;
  });
  after(async () => {
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });

  test("one of two candidates leads; the other one leads after its stop, and each is notified of its own changes", async () => {
    const changes: string[] = [];
    const note = (name: string) => (isLeader: boolean) => changes.push(`${name} ${isLeader}`);
    const a = elector({ onLeadershipChange: note("a") });
    const b = elector({ onLeadershipChange: note("b") });
    void a.start();
    await until("a leads", () => a.isLeader());
    await b.start();
    assert.equal(b.isLeader(), false);
    assert.deepEqual(changes, ["a true"]);
    await a.stop();
    assert.equal(a.isLeader(), false);
    await until("b leads", () => b.isLeader());
    await a.stop();
    assert.deepEqual(changes, ["a true", "a false", "b true"]);
  });

  test("notifications reach the handler of their channel in order, and only at the leader", async () => {
    const got: unknown[] = [];
    const channels = (name: string) =>
      ["x", "y"].map((channel) => ({
        channel,
        onNotification: (payload: unknown) => void got.push([name, channel, payload]),
      }));
    const a = elector({ channels: channels("a") });
    const b = elector({ channels: channels("b") });
    // No candidate leads yet, so the notifications wait.
    await b.notify("first", "x");
    void a.start();
    await until("a leads", () => a.isLeader());
    void b.start();
    for (let i = 0; i < 20; i++) await (i % 2 === 0 ? a : b).notify({ i }, i % 4 === 3 ? "y" : "x");
    await until("all have come", () => got.length === 21);
    const of = (channel: string) => got.filter((one) => (one as string[])[1] === channel);
    const sent = Array.from({ length: 20 }, (_, i) => i);
    const x = sent.filter((i) => i % 4 !== 3).map((i) => ["a", "x", { i }]);
    assert.deepEqual(of("x"), [["a", "x", "first"], ...x]);
    assert.deepEqual(
      of("y"),
      sent.filter((i) => i % 4 === 3).map((i) => ["a", "y", { i }]),
    );
    await a.stop();
    await until("b leads", () => b.isLeader());
    await b.notify("second", "x");
    await until("b has it", () => got.length === 22);
    assert.deepEqual(got.at(-1), ["b", "x", "second"]);
  });

  test("a failed handler is retried without delaying others; after the last attempt its notification is set aside", async () => {
    const warnings: unknown[] = [];
    const log = {
      debug: () => undefined,
      info: () => undefined,
      warn: (fields: object) => void warnings.push(fields),
      error: () => undefined,
    };
    const got: unknown[] = [];
    let isBroken = true;
    const a = elector({
      log,
      channels: [
        {
          channel: "bad",
          onNotification: (payload: unknown) => {
            if (isBroken) throw new Error("broken");
            got.push(payload);
          },
        },
        { channel: "good", onNotification: (payload: unknown) => void got.push(payload) },
      ],
    });
    void a.start();
    await a.notify(1, "bad");
    await a.notify(2, "good");
    await until("the other channel continues", () => got.length === 1);
    const http = httpClient(server.url);
    await until("it is given up", () => warnings.length >= 5);
    assert.equal((warnings[0] as { err: Error }).err.message, "broken");
    let failed = (await http.elections.listNotifications(String(lock), { failed: true })).items;
    while (failed.length === 0)
      failed = (await http.elections.listNotifications(String(lock), { failed: true })).items;
    assert.deepEqual(
      failed.map(({ payload, error }) => [payload, error]),
      [[1, "broken"]],
    );
    isBroken = false;
    assert.equal(await http.elections.retryNotifications(String(lock)), 1);
    await until("it is handled after all", () => got.length === 2);
  });

  test("other clients read the holder's value and its changes; an admin ends a term", async () => {
    const http = httpClient(server.url);
    const reasons: string[] = [];
    const a = elector({
      value: "a:1",
      onLeadershipChange: (_, { reason }) => void reasons.push(reason),
    });
    const values: string[] = [];
    const stop = new AbortController();
    const watching = (async () => {
      const { signal } = stop;
      for await (const { value } of http.elections.watch(String(lock), { abortSignal: signal }))
        values.push(value);
    })().catch(() => undefined);
    void a.start();
    await until("a's value is seen", () => values.at(-1) === "a:1");
    const b = elector({ value: "b:2" });
    await b.start();
    await http.elections.depose(String(lock));
    await until("b's value is seen", () => values.at(-1) === "b:2");
    assert.deepEqual(reasons, ["elected", "deposed"]);
    stop.abort();
    await watching;
  });

  test("a paused holder is replaced, and never leads at the same time as the next one; nor does a killed one", async () => {
    const electors = candidates(1);
    const [paused, [other]] = await holderOf(electors);
    paused.child.kill("SIGSTOP");
    await until("the other one leads", () => other?.leads === true);
    paused.child.kill("SIGCONT");
    await until("the first one knows", () => !paused.leads);
    other?.child.kill("SIGKILL");
    const killedMs = nowMs();
    await until("the first one leads again", () => paused.leads);
    const tookMs = (paused.changes.at(-1)?.atMs ?? 0) - killedMs;
    assert.ok(tookMs <= timeLimit(2_000), `a killed holder was replaced after ${tookMs} ms`);
    await stopAndAssertExclusive(electors);
    const tokens = electors.flatMap(({ changes }) => changes.map(({ token }) => token));
    assert.equal(new Set(tokens).size, 3, "each term has a token of its own");
  });

  test("a holder steps down while the node hangs, and no second leader appears after a restart", async () => {
    const electors = candidates(2);
    const [holder] = await holderOf(electors);
    server.signal("SIGSTOP");
    await until("the holder knows", () => holder.changes.at(-1)?.reason === "expired");
    server.signal("SIGCONT");
    await holderOf(electors);
    server.signal("SIGKILL");
    await server.ended;
    const restartMs = nowMs();
    server = await startServer(directory.path, {}, server.ports);
    await until("one leads after that", () =>
      electors.some(({ lines, leads }) => {
        const [, , from] = lines.findLast((line) => line.startsWith("held"))?.split(" ") ?? [];
        return leads && Number(from) > restartMs;
      }),
    );
    await stopAndAssertExclusive(electors);
  });

  test("a candidate whose response was lost reacquires its lease immediately", async () => {
    const bid = async () => {
      const body = JSON.stringify({ elections: [{ election: String(lock), candidate: "ann~1" }] });
      const headers = { "content-type": "application/json" };
      const url = `${server.url}/v1/elections/campaign`;
      const response = await fetch(url, { method: "POST", headers, body });
      return ((await response.json()) as { elections: { isHolder: boolean; token: string }[] })
        .elections[0];
    };
    let first = await bid();
    // After a node starts, nobody is elected for one lease duration.
    while (!first?.isHolder) first = await bid();
    assert.deepEqual((await bid())?.token, first.token);
  });

  test("the CLI runs a command while elected, and the command dies when the CLI is killed", async () => {
    const env = reaching(server);
    const name = String(lock);
    // The command kills the CLI immediately, and ignores SIGTERM.
    const command = "trap '' TERM; echo up $QUORUMQ_FENCING_TOKEN; kill -9 $PPID; sleep 60";
    const first = startCli(["elect", name, "--ttl", "2", "--exec", command], { env });
    let hasEnded = false;
    // The output's pipe stays open while the command runs.
    void first.ended.then(() => {
      hasEnded = true;
    });
    await first.until("up ");
    assert.match(first.output.stdout, /up \d+/u);
    const second = startCli(["elect", name, "--ttl", "2", "--exec", "echo next; exit 3"], { env });
    await second.until("next");
    await until("the first command has ended", () => hasEnded, 1_000);
    assert.equal((await second.ended).code, 3);
  });
});
