/** Starts nodes as processes on this machine, as a file in deploy/ describes them. */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { type ClientTls, createClient } from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { optional } from "../prerequisites.ts";
import { read } from "./deploy.ts";
import {
  type Env,
  freePort,
  freePorts,
  launchServer,
  type Ports,
  type Server,
  untilReady,
} from "./process.ts";

export const ipv6 = optional(
  "an IPv6 loopback address",
  Object.values(networkInterfaces()).some((all) => all?.some(({ address }) => address === "::1")),
);

/** Environments by node name. */
type Environments = Readonly<Record<string, Env>>;

export interface Deployment {
  /** The parent of the data directories. */
  readonly directory: string;
  readonly environments: Environments;
  /** The loopback address that stands for the containers' network. Default 127.0.0.1. */
  readonly host?: "127.0.0.1" | "[::1]";
  readonly token?: string;
  readonly tls?: ClientTls;
}

/**
 * Starts the nodes, creates a task through each one over HTTP and gRPC, runs `check`, and stops
 * them. The servers' `url` is the plaintext one.
 */
export async function assertAcceptsTasks(
  deployment: Deployment,
  check?: (servers: readonly Server[]) => Promise<void>,
): Promise<void> {
  const { host = "127.0.0.1", token, tls } = deployment;
  const servers = await launchAll(deployment);
  try {
    await Promise.all(servers.map((server) => untilReady(server)));
    const access = { ...(token && { token }), ...(tls && { tls }) };
    for (const { ports } of servers) {
      const endpoints = `${tls ? "https" : "http"}://${host}:${ports.http}`;
      await httpClient(endpoints, { ...access }).tasks.enqueue("mail", 1);
      const producer = createClient({ grpc: `${host}:${ports.grpc}`, ...access });
      await producer.tasks.enqueue("mail", 2).finally(() => producer.close());
    }
    await check?.(servers);
  } finally {
    for (const server of servers) server.signal("SIGKILL");
    await Promise.all(servers.map(({ ended }) => ended));
  }
}

/** Returns the exit code of the image's HEALTHCHECK for a node with this HTTP port. */
export function runHealthCheck(port: number): number | null {
  const [, list = ""] =
    /HEALTHCHECK[^\n]*\\\n\s+CMD (\[.*\])/.exec(read("deploy/Dockerfile")) ?? [];
  const [program = "", ...args] = JSON.parse(list) as string[];
  return spawnSync(program, args, { env: { ...process.env, PORT: String(port) } }).status;
}

/** Replaces the containers' names and ports with the loopback address and free ports. */
async function launchAll(deployment: Deployment): Promise<Server[]> {
  const { environments, host = "127.0.0.1" } = deployment;
  const directory = mkdtempSync(join(deployment.directory, "nodes-"));
  const nodes: (Ports & { name: string; raft: number; env: Env })[] = [];
  for (const [name, env] of Object.entries(environments)) {
    nodes.push({ name, env, ...(await freePorts()), raft: await freePort() });
  }
  const list = (port: "raft" | "http" | "grpc", scheme = "") =>
    nodes.map((node) => `${node.name}=${scheme}${host}:${node[port]}`).join();
  const servers: Server[] = [];
  for (const { name, env, raft, ...ports } of nodes) {
    // The wildcard `::` and an address without a host accept both IPv6 and IPv4.
    assert.equal(env["HOST"], "::");
    const own: Record<string, string> = { HOST: host };
    const listeners = {
      PRODUCER_STREAM_ADDR: ports.grpc,
      METRICS_ADDR: ports.metrics,
      RAFT_BIND_ADDR: raft,
    };
    for (const [variable, port] of Object.entries(listeners)) {
      assert.match(env[variable] ?? ":1", /^:\d+$/, variable);
      own[variable] = `${host}:${port}`;
    }
    const [scheme] = /https?:\/\//.exec(env["RAFT_PEER_HTTP_ADDRS"] ?? "") ?? [];
    if (scheme !== undefined) {
      assert.equal(scheme, deployment.tls ? "https://" : "http://");
      own["RAFT_PEERS"] = list("raft");
      own["RAFT_PEER_HTTP_ADDRS"] = list("http", scheme);
      own["RAFT_PEER_GRPC_ADDRS"] = list("grpc");
    }
    const server = await launchServer(join(directory, name), { ...env, ...own }, ports);
    servers.push({ ...server, url: `http://${host}:${ports.http}` });
  }
  return servers;
}
