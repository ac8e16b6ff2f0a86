/** Runs election candidates and group members as processes, and checks their invariants. */
import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import type { Env } from "./process.ts";

export async function until(
  what: string,
  holds: () => boolean,
  withinMs = 90_000,
): Promise<number> {
  const from = performance.now();
  while (!holds()) {
    assert.ok(performance.now() - from < withinMs, `${what}: not within ${withinMs} ms`);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  return performance.now() - from;
}

/** The machine's monotonic clock, as in all processes. */
export function nowMs(): number {
  return Number(process.hrtime.bigint() / 1000n) / 1000;
}

export interface Change {
  readonly leads: boolean;
  readonly token: number;
  readonly reason: string;
  readonly atMs: number;
}

export interface Election {
  readonly urls: readonly string[];
  readonly lock: number | string;
  readonly ttlSeconds: number;
  /** If set, the process joins a group that owns these resources instead of an election. */
  readonly resources?: readonly string[];
  readonly env?: Env;
}

export class Elector {
  readonly child: ChildProcess;
  /** The output so far. */
  readonly lines: string[] = [];

  constructor({ urls, lock, ttlSeconds, resources = [], env = {} }: Election) {
    const script = fileURLToPath(new URL("elector-child.mjs", import.meta.url));
    const args = [script, urls.join(), String(lock), String(ttlSeconds), ...resources];
    const stdio = ["pipe", "pipe", "inherit"] as const;
    this.child = spawn(process.execPath, args, {
      stdio: [...stdio],
      env: { ...process.env, ...env },
    });
    let rest = "";
    this.child.stdout?.setEncoding("utf8").on("data", (text: string) => {
      const parts = (rest + text).split("\n");
      rest = parts.pop() ?? "";
      this.lines.push(...parts);
    });
  }

  get changes(): readonly Change[] {
    return this.lines
      .filter((line) => line.startsWith("changed"))
      .map((line) => {
        const [, leads, token, reason = "", atMs] = line.split(" ");
        return { leads: leads === "true", token: Number(token), reason, atMs: Number(atMs) };
      });
  }

  /** Whether the last reported change says that the candidate leads. */
  get leads(): boolean {
    return this.changes.at(-1)?.leads === true;
  }

  /** Number of resources owned. */
  get owned(): number {
    return Number(this.lines.findLast((line) => line.startsWith("holds"))?.split(" ")[1] ?? 0);
  }

  get hasStarted(): boolean {
    return this.lines.includes("started");
  }

  tell(what: "start" | "stop"): void {
    this.child.stdin?.write(`${what}\n`);
  }

  async end(): Promise<void> {
    const { child } = this;
    if (child.exitCode !== null || child.signalCode !== null) return;
    const closed = once(child, "close");
    child.stdin?.end();
    await closed;
  }
}

/** Waits until one leads. @returns it, and the others */
export async function holderOf(
  electors: readonly Elector[],
): Promise<readonly [Elector, readonly Elector[]]> {
  // A holder that is stopped before its first poll would report no period.
  const holds = ({ leads, owned }: Elector) => leads && owned > 0;
  await until("one leads", () => electors.some(holds));
  const holder = electors.find(holds) as Elector;
  return [holder, electors.filter((one) => one !== holder)];
}

/** Stops all processes, and asserts that no two held the same lease at the same time. */
export async function stopAndAssertExclusive(electors: readonly Elector[]): Promise<void> {
  await Promise.all(electors.map((one) => one.end()));
  const times = electors.flatMap(({ lines }, by) =>
    lines
      .filter((line) => line.startsWith("held"))
      .map((line) => {
        const [, what = "", from, to] = line.split(" ");
        return { by, what, from: Number(from), to: Number(to) };
      }),
  );
  assert.ok(times.length > 0, "none has held anything");
  times.sort((a, b) => a.from - b.from);
  const lasts = new Map<string, (typeof times)[number]>();
  for (const next of times) {
    const last = lasts.get(next.what);
    const isBeside = last !== undefined && last.by !== next.by && last.to >= next.from;
    assert.ok(!isBeside, `both hold it: ${JSON.stringify([last, next])}`);
    if (!last || next.to >= last.to) lasts.set(next.what, next);
  }
}
