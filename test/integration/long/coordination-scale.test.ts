/**
 * Thousands of elections and resources, used from ten processes: time to converge, and idle cost
 * afterwards.
 */
import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { createLeaderElector } from "../../../src/clients/typescript/index.ts";
import { until } from "../electors.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";

const processes = 10;
const settledMs = 5_000;
const idleMs = 15_000;
/** Fraction of a core. */
const idleCostMax = 0.1;
const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(directory.path);
  // After a start, no lease is granted for one lease duration.
  const first = createLeaderElector({ endpoints: server.url, lock: "first" });
  void first.start();
  await until("leases are given", () => first.isLeader());
  await first.stop();
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

class Crowd {
  readonly child: ChildProcess;
  /** What each of its members holds. */
  held: readonly number[] = [];
  private isReady = false;

  constructor(args: readonly (string | number)[]) {
    const script = fileURLToPath(new URL("../coordination-child.mjs", import.meta.url));
    const all = [script, server.url, ...args.map(String)];
    this.child = spawn(process.execPath, all, { stdio: ["pipe", "pipe", "inherit"] });
    let rest = "";
    this.child.stdout?.setEncoding("utf8").on("data", (text: string) => {
      const lines = (rest + text).split("\n");
      rest = lines.pop() ?? "";
      const last = lines.at(-1);
      if (last === "ready") this.isReady = true;
      else if (last !== undefined) this.held = last.split(" ").map(Number);
    });
  }

  async ready(): Promise<void> {
    while (!this.isReady) await once(this.child.stdout as NodeJS.ReadableStream, "data");
  }

  go(): void {
    this.child.stdin?.write("\n");
  }

  async end(): Promise<void> {
    const ended = once(this.child, "exit");
    this.go();
    await ended;
  }
}

/** Seconds of processor time that the server has used. */
function serverSeconds(): number {
  const fields = readFileSync(`/proc/${server.pid}/stat`, "utf8").split(") ")[1]?.split(" ") ?? [];
  return (Number(fields[11]) + Number(fields[12])) / 100;
}

async function settle(
  what: string,
  crowds: readonly Crowd[],
  isSettled: (held: readonly number[]) => boolean,
): Promise<void> {
  try {
    await Promise.all(crowds.map((crowd) => crowd.ready()));
    const fromMs = performance.now();
    const fromSeconds = serverSeconds();
    for (const crowd of crowds) crowd.go();
    const held = () => crowds.flatMap((crowd) => crowd.held);
    while (!isSettled(held())) {
      assert.ok(performance.now() - fromMs < 60_000, `not settled: ${held()}`);
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    const tookMs = performance.now() - fromMs;
    const workSeconds = serverSeconds() - fromSeconds;
    // The last candidates are still connecting.
    await new Promise((resolve) => setTimeout(resolve, 2_000));
    const idleFrom = serverSeconds();
    await new Promise((resolve) => setTimeout(resolve, idleMs));
    const cost = (serverSeconds() - idleFrom) / (idleMs / 1000);
    const figures = `${Math.round(tookMs)} ms, ${workSeconds.toFixed(1)} s of the server's time`;
    console.log(`${what}: settled in ${figures}; then ${(100 * cost).toFixed(1)} % of a core`);
    assert.ok(isSettled(held()), `no longer settled: ${held()}`);
    assert.ok(tookMs <= settledMs, `settled in ${tookMs} ms`);
    assert.ok(cost <= idleCostMax, `${100 * cost} % of a core`);
  } finally {
    await Promise.all(crowds.map((crowd) => crowd.end()));
  }
}

const sum = (held: readonly number[]) => held.reduce((all, one) => all + one, 0);

test("5,000 resources are divided among 50 members within 5 s", async () => {
  const crowds = Array.from({ length: processes }, () => new Crowd(["owners", 5, 5_000]));
  await settle("5,000 resources, 50 members", crowds, (held) => {
    return held.length === 50 && held.every((count) => count === 100);
  });
});

test("1,000 elections with three candidates each have a holder within 5 s", async () => {
  const crowds = Array.from({ length: processes }, (_, i) => {
    return new Crowd(["elections", i, processes, 1_000, 3]);
  });
  await settle("1,000 elections", crowds, (held) => sum(held) === 1_000);
});
