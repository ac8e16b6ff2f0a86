/** A node with a process for each of three shards, and a way to reach each of its processes. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import {
  type Client,
  type ConnectOptions,
  createClient,
} from "../../src/clients/typescript/index.ts";
import { type Env, freePort, freePorts, type Server, startServer } from "./process.ts";

export const shards = 3;
export const withProcesses = {
  QUORUMQ_PROCESSES: String(shards),
  QUORUMQ_STORAGE_NUM_SHARDS: String(shards),
} as const;
const timeoutMs = 20_000;

export interface MultiProcessNode extends Server {
  /**
   * Endpoints that reach different processes, because the SDK opens one connection per spelling of
   * an address.
   */
  readonly endpoints: readonly [string, string, string];
  /** Starts the node again on the same ports, with the same data. */
  again(env?: Env): Promise<MultiProcessNode>;
}

export async function startMultiProcess(path: string, env: Env = {}): Promise<MultiProcessNode> {
  const ports = await freePorts();
  const second = `127.0.0.1:${await freePort()}`;
  const endpoints = [`127.0.0.1:${ports.grpc}`, `localhost:${ports.grpc}`, second] as const;
  const again = async (more: Env = {}): Promise<MultiProcessNode> => {
    const all = { ...withProcesses, WORKER_STREAM_ADDR: second, ...env, ...more };
    return { ...(await startServer(path, all, ports)), endpoints, again };
  };
  return again();
}

/**
 * Returns a connected producer for each process: shard 1, shard 2, then the primary. Each has
 * created one task.
 */
export async function producersOf(
  node: MultiProcessNode,
  options: Partial<ConnectOptions> = {},
): Promise<[Client, Client, Client]> {
  const producers = node.endpoints.map((endpoints) =>
    createClient({ grpc: endpoints, ...options }),
  );
  for (const producer of producers) await producer.tasks.enqueue("first", 0);
  return producers as [Client, Client, Client];
}

export function childrenOf({ pid }: Server): number[] {
  const text = readFileSync(`/proc/${pid}/task/${pid}/children`, "latin1");
  return text.split(" ").filter(Boolean).map(Number);
}

/**
 * Whether the process is running. An exited process remains a zombie until its new parent reaps it.
 */
export function runs(pid: number): boolean {
  try {
    return !/\) Z /.test(readFileSync(`/proc/${pid}/stat`, "latin1"));
  } catch {
    return false;
  }
}

/** @returns the parsed response, or null for 204. A redirect fails. */
export async function call<T>(node: Server, path: string, body?: unknown): Promise<T> {
  const sent = { method: "POST", headers: { "content-type": "application/json" } };
  const response = await fetch(`${node.url}${path}`, {
    ...(body !== undefined && { ...sent, body: JSON.stringify(body) }),
    redirect: "manual",
  });
  const text = await response.text();
  assert.ok(response.ok, `${path}: ${response.status} ${text}`);
  return JSON.parse(text || "null") as T;
}

export async function until(what: string, holds: () => unknown): Promise<void> {
  const end = performance.now() + timeoutMs;
  while (!(await holds())) {
    if (performance.now() > end) throw new Error(`waited in vain: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}
