/** A server or cluster under attack, with an attacking tenant and a bystander tenant. */
import { chmodSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import * as grpc from "@grpc/grpc-js";
import type { Env } from "../process.ts";
import { sized } from "./hostile-frames.ts";

const probe = fileURLToPath(new URL("./event-loop-probe.mjs", import.meta.url));

/** Returns the CPU time of a fixed piece of work, ms: the best of several attempts. */
function calibrationMs(): number {
  const attempt = () => {
    const before = process.cpuUsage();
    const rows = new Map<string, Buffer>();
    for (let i = 0; i < 200_000; i++) rows.set(`key-${i % 2_000}`, Buffer.from(`value-${i}`));
    const { user, system } = process.cpuUsage(before);
    return (user + system) / 1000;
  };
  return Math.min(...Array.from({ length: 5 }, attempt));
}

/**
 * The bound of 20 ms was set on an AMD EPYC. This is half the calibration's time on the Xeon of the
 * benchmarks, which is about half as fast.
 */
const referenceMs = 50;

let slowdown: number | undefined;

/**
 * Returns the maximum CPU time of an event-loop iteration, ms: 20, or in proportion more on a machine
 * that is slower than the reference, plus one tick of kernel accounting delay.
 */
export function iterationMsMax(): number {
  slowdown ??= Math.max(1, calibrationMs() / referenceMs);
  return 20 * slowdown + 4;
}

export const tokens = {
  attacker: `attacker-${"x".repeat(32)}`,
  bystander: `bystander-${"y".repeat(32)}`,
} as const;
/** A token of the bystander's tenant that is restricted to the queue `open`. */
export const guestToken = `guest-${"z".repeat(32)}`;
const roles = "roles: [producer, worker, admin]";

/** Returns the environment of a node that stores its tokens and measurements in `directory`. */
export function targetEnv(directory: string, name = "node"): Env {
  return { ...tokensEnv(directory), ...probeEnv(directory, name) };
}

/** Writes the tokens into `directory`, and returns the environment of a node that accepts them. */
export function tokensEnv(directory: string): Env {
  const file = join(directory, "tokens.yaml");
  const entries = Object.entries(tokens).map(
    ([tenant, token]) =>
      `- {token: "${token}", subject: ${tenant}, tenantId: ${tenant}, ${roles}}\n`,
  );
  entries.push(
    `- {token: "${guestToken}", subject: guest, tenantId: bystander, queues: [open], ${roles}}\n`,
  );
  writeFileSync(file, entries.join(""));
  chmodSync(file, 0o600);
  return { AUTH_TOKENS_FILE: file, QUORUMQ_RAFT_SECRET: "r".repeat(32) };
}

/** Returns the environment of a node whose event-loop iterations are measured. */
export function probeEnv(directory: string, name: string): Env {
  return {
    NODE_OPTIONS: `--import=${probe}`,
    LOOP_PROBE_FILE: join(directory, `${name}-iterations.json`),
  };
}

/**
 * Returns the CPU time (ms) of the longest event-loop iterations since the previous call, longest
 * first.
 */
export async function longestIterations(pid: number, env: Env): Promise<readonly number[]> {
  const file = env["LOOP_PROBE_FILE"] ?? "";
  rmSync(file, { force: true });
  process.kill(pid, "SIGUSR2");
  while (!existsSync(file)) await new Promise((resolve) => setTimeout(resolve, 5));
  const { worst } = JSON.parse(readFileSync(file, "utf8")) as { worst: { ms: number }[] };
  return worst.map(({ ms }) => Math.round(ms * 10) / 10);
}

const same = (bytes: Buffer): Buffer => bytes;

/** A stream that sends frames unchanged. */
export class RawStream {
  private readonly client: grpc.Client;
  private readonly call: grpc.ClientDuplexStream<Buffer, Buffer>;
  private readonly responses: Buffer[] = [];
  private wake: () => void = () => undefined;
  /** The status with which the stream ended. */
  ended: number | null = null;

  constructor(port: number, service: "producer" | "worker", token: string) {
    const name = service === "producer" ? "Producer" : "Worker";
    this.client = new grpc.Client(`127.0.0.1:${port}`, grpc.credentials.createInsecure(), {
      "grpc.max_receive_message_length": -1,
      "grpc.max_send_message_length": -1,
      "grpc.use_local_subchannel_pool": 1,
    });
    const path = `/${service}pb.${name}Stream/Stream`;
    this.call = this.client.makeBidiStreamRequest(path, same, same);
    this.call.on("data", (bytes: Buffer) => {
      this.responses.push(bytes);
      this.wake();
    });
    this.call.on("error", (error: grpc.ServiceError) => {
      this.ended = error.code;
      this.wake();
    });
    this.call.write(sized(1, sized(1, token)));
  }

  send(frame: Buffer): void {
    this.call.write(frame);
  }

  /** Returns the next response, or null if the stream is closed. */
  async next(): Promise<Buffer | null> {
    while (this.responses.length === 0 && this.ended === null) {
      await new Promise<void>((resolve) => {
        this.wake = resolve;
      });
    }
    return this.responses.shift() ?? null;
  }

  close(): void {
    this.call.cancel();
    this.client.close();
  }
}

/** Creates, claims and completes tasks one after another. @returns ms of each cycle, sorted */
export async function work(url: string, until: Promise<unknown>): Promise<readonly number[]> {
  let isOver = false;
  void until.then(() => {
    isOver = true;
  });
  const cycles: number[] = [];
  while (!isOver) {
    const from = performance.now();
    await fetchJson(url, "/v1/tasks", { queue: "calm", payload: { a: 1 } }, 202);
    const claimed = (await fetchJson(
      url,
      "/v1/tasks/claim",
      { queues: ["calm"], waitSeconds: 5 },
      200,
    )) as {
      readonly id: string;
    };
    await fetchJson(url, `/v1/tasks/${claimed.id}/result`, { state: "completed", result: {} }, 200);
    cycles.push(performance.now() - from);
  }
  return cycles.sort((a, b) => a - b);
}

/** Sends a request and asserts its status. @returns the parsed response body */
export async function fetchJson(
  url: string,
  path: string,
  body: object | null,
  expected: number,
  token: string = tokens.bystander,
): Promise<unknown> {
  const { status, text } = await request(url, path, body, token);
  if (status !== expected) throw new Error(`${path}: ${status} ${text}`);
  return JSON.parse(text);
}

export async function request(
  url: string,
  path: string,
  body: object | null,
  token: string,
): Promise<{ readonly status: number; readonly text: string }> {
  const response = await fetch(url + path, {
    method: body === null ? "GET" : "POST",
    headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
    ...(body && { body: JSON.stringify(body) }),
  });
  return { status: response.status, text: await response.text() };
}
