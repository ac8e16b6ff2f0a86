/**
 * Asks a gRPC port which cluster it belongs to, without credentials. A node names its cluster in the
 * response headers of the standard health check.
 *
 * This uses a connection of its own, because grpc-js cannot abandon a connection attempt: one to an
 * address that drops packets would keep the process alive for minutes.
 */

import { connect as connectHttp2 } from "node:http2";
import { connect, isIP } from "node:net";
import { connect as connectTls } from "node:tls";
import { clusterIdHeader } from "../../../common/api/wire-errors.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { ClientEffects } from "../system.ts";
import type { ClientTls } from "../tls.ts";

const request = {
  ":method": "POST",
  ":path": "/grpc.health.v1.Health/Check",
  "content-type": "application/grpc",
  te: "trailers",
};

/**
 * @param endpoint - host:port
 * @param tls - undefined for plaintext
 * @returns the cluster's id
 * @throws Error with the reason if the peer is unreachable or is not a node
 */
export function identifyEndpoint(
  endpoint: string,
  tls: ClientTls | undefined,
  timers: ClientEffects["timers"],
  signal?: AbortSignal,
): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = openSocket(endpoint, tls);
    const session = connectHttp2(`${tls ? "https" : "http"}://${endpoint}`, {
      createConnection: () => socket,
    });
    const end = (outcome: string | Error): void => {
      timer.cancel();
      session.destroy();
      socket.destroy();
      if (typeof outcome === "string") resolve(outcome);
      else reject(outcome);
    };
    // A busy node is slow to respond, but its kernel accepts the connection at once. If this
    // process was busy itself, the socket's events are still pending when the timer fires.
    let timer = timers.after(constants.clientReachMs, () => {
      timer = timers.after(constants.clientHelloMs, () => end(new Error("no response")));
      timers.soon(() => socket.connecting && end(new Error("no connection")));
    });
    signal?.addEventListener("abort", () => end(new Error("aborted")));
    socket.on("error", end);
    session.on("error", end);
    const stream = session.request(request);
    stream.on("error", (error) => end(error.cause instanceof Error ? error.cause : error));
    stream.on("close", () => end(new Error("closed without a response")));
    stream.on("response", (headers) => {
      const id = headers[clusterIdHeader];
      end(typeof id === "string" ? id : new Error("does not name its cluster"));
    });
    // An empty message, with its length prefix.
    stream.end(Buffer.alloc(5));
  });
}

/** @param tls - undefined for plaintext */
export function openSocket(endpoint: string, tls?: ClientTls) {
  const at = endpoint.lastIndexOf(":");
  const host = endpoint.slice(0, at).replace(/^\[|\]$/gu, "");
  const address = { host, port: Number(endpoint.slice(at + 1)) };
  if (tls === undefined) return connect(address);
  const { ca, cert, key, serverName: servername = isIP(host) === 0 ? host : "" } = tls;
  return connectTls({ ...address, ca, cert, key, servername, ALPNProtocols: ["h2"] });
}
