/** The doctor's checks of this node's ports and of the other nodes. */

import { once } from "node:events";
import { get as getHttp, Agent as HttpAgent, type IncomingMessage } from "node:http";
import { get as getHttps, Agent as HttpsAgent } from "node:https";
import { connect as connectTo, createServer } from "node:net";
import { rootCertificates } from "node:tls";
import { fallbackHost } from "../../../common/base/listener.ts";
import { packageVersion } from "../../../common/platform/package.ts";
import { createClock } from "../../../common/platform/system.ts";
import type { TlsMaterial } from "../../../common/platform/tls.ts";
import type { Config } from "../../config/keys.ts";
import { type Address, formatAddress } from "../../config/value-types.ts";
import type { DoctorCheck } from "./checks.ts";

const waitMs = 2000;
/** Larger clock skew is noticeable in ids, retention and logs. */
const skewMs = 1000;

/**
 * @param tls - the node's certificates, if it has any
 * @returns one check per listener and per peer
 */
export async function checkNetwork(
  config: Config,
  tls?: TlsMaterial,
): Promise<readonly DoctorCheck[]> {
  const { http, grpc, metrics, raft, peers } = config;
  const listeners: (readonly [string, Address])[] = [
    ["http", http],
    ...grpc.addr.map((listener) => ["grpc", listener] as const),
  ];
  if (metrics.addr !== null) listeners.push(["metrics", metrics.addr]);
  if (raft.enabled) listeners.push(["raft", raft.bindAddr]);
  const checks = listeners.map(([name, listener]) => checkListener(name, listener));
  const others = raft.enabled ? raft.peers.filter(({ id }) => id !== raft.selfId) : [];
  for (const { id, host, port } of others) checks.push(checkPeer(id, { host, port }));
  for (const { id, url } of peers.http) {
    if (id !== raft.selfId) checks.push(checkPeerHttp(id, url, tls));
  }
  return Promise.all(checks);
}

async function checkListener(kind: string, address: Address): Promise<DoctorCheck> {
  const name = `${kind} listener`;
  const at = formatAddress(address);
  const server = createServer();
  const bind = (host: string) =>
    once(server.listen({ host, port: address.port, exclusive: true }), "listening");
  try {
    await bind(address.host).catch((error) => bind(fallbackHost(address.host, error)));
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException;
    if (code === "EADDRINUSE") {
      const advice = "expected if this node is already running; otherwise choose another port";
      return { name, level: "warn", detail: `${at} is in use`, advice };
    }
    const detail = `${at}: ${code ?? message}`;
    return { name, level: "fail", detail, advice: "choose an address of this machine" };
  }
  await once(server.close(), "close");
  return { name, level: "ok", detail: `${at} is free` };
}

function checkPeer(id: string, { host, port }: Address): Promise<DoctorCheck> {
  const name = `peer ${id}`;
  const detail = formatAddress({ host, port });
  return new Promise((resolve) => {
    const socket = connectTo({ host, port, timeout: waitMs });
    const end = (check: DoctorCheck): void => {
      socket.destroy();
      resolve(check);
    };
    const advice = "start it, or check firewalls and raft.peers";
    socket.once("connect", () => end({ name, level: "ok", detail: `${detail} is reachable` }));
    socket.once("timeout", () =>
      end({ name, level: "warn", detail: `${detail}: no response`, advice }),
    );
    socket.once("error", (error: NodeJS.ErrnoException) =>
      end({ name, level: "warn", detail: `${detail}: ${error.code ?? error.message}`, advice }),
    );
  });
}

/** Size limit of the node list response. */
const responseBytesMax = 1024 * 1024;

async function textOf(response: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of response as AsyncIterable<Buffer>) {
    bytes += chunk.length;
    if (bytes > responseBytesMax) throw new Error("the response is too large to be from a node");
    chunks.push(chunk);
  }
  return Buffer.concat(chunks).toString("utf8");
}

/**
 * Uses its own agents to connect directly. Node's global agents may use a proxy, which peer traffic
 * does not.
 */
function getDirectly(url: URL, tls?: TlsMaterial): Promise<IncomingMessage> {
  // A proxy in front of a node may have a public certificate.
  const trust = tls && { ...tls, ca: [...rootCertificates, tls.ca] };
  const signal = AbortSignal.timeout(waitMs);
  return new Promise((resolve, reject) => {
    const request =
      url.protocol === "https:"
        ? getHttps(url, { signal, agent: new HttpsAgent(trust) }, resolve)
        : getHttp(url, { signal, agent: new HttpAgent() }, resolve);
    request.once("error", reject);
  });
}

/** Checks a peer's version, and its clock by the response's Date header (1 s resolution). */
async function checkPeerHttp(id: string, url: string, tls?: TlsMaterial): Promise<DoctorCheck> {
  const name = `peer ${id}`;
  try {
    const response = await getDirectly(new URL("/cluster/nodes", url), tls);
    // biome-ignore lint/style/noRestrictedGlobals: reads a header's time, no clock
    const theirMs = Date.parse(response.headers.date ?? "");
    const offsetMs = Math.abs(createClock().wallMs() - theirMs);
    if (offsetMs > skewMs + 1000) {
      const detail = `${url}: its clock differs from this node's by ${(offsetMs / 1000).toFixed(1)} s`;
      return { name, level: "warn", detail, advice: "synchronize the clocks of all nodes" };
    }
    const { nodes } = JSON.parse(await textOf(response)) as {
      nodes?: { id: string; version: string }[];
    };
    const theirs = nodes?.find((node) => node.id === id)?.version ?? "";
    if (theirs !== "" && theirs !== packageVersion()) {
      const detail = `${url} runs ${theirs}, this is ${packageVersion()}`;
      return {
        name,
        level: "warn",
        detail,
        advice: "expected during an upgrade; otherwise run the same version on all nodes",
      };
    }
    return { name, level: "ok", detail: `${url} is reachable` };
  } catch (error) {
    const detail = `${url}: ${error instanceof Error ? error.message : String(error)}`;
    return { name, level: "warn", detail, advice: "start it, or check peers.http" };
  }
}
