/**
 * Configures the Node.js server beneath Fastify: limits, timeouts and the handling of invalid HTTP.
 */
import { createServer, type IncomingMessage, type Server, ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { TLSSocket } from "node:tls";
import { randomBuffer } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, Random } from "../../../common/base/effects.ts";
import { type ErrorCode, QueueError } from "../../../common/base/errors.ts";
import { type Acceptor, unmapAddress } from "../../../common/base/listener.ts";
import type { RequestBudget } from "../../../common/base/request-budget.ts";
import type { HttpConnections } from "./connections.ts";
import type { HttpServerLimits } from "./context.ts";
import { rejectAndClose, rejectBrokenConnection, writeRawError } from "./error-handler.ts";
import { type RequestHandler, serveSequentially } from "./pipeline.ts";

const probeUrl = /^\/(livez|readyz|healthz)(\?|$)/;

export interface NodeServerDeps extends Pick<Effects, "random" | "timers"> {
  /** Called for each request that is rejected before it reaches Fastify. */
  readonly onRequestRejected: (requestId: string, code: ErrorCode) => void;
  readonly connections: HttpConnections;
  readonly requestBudget: RequestBudget;
  /** Performs the TLS handshake. If undefined, the server speaks plaintext. */
  readonly acceptor: Acceptor<Socket> | undefined;
  /** Whether plaintext connections may only request the health probes. */
  readonly requiresTls?: boolean;
  /** Called for each connection that the acceptor rejects. */
  readonly onConnectionRejected: (address: string, why: string) => void;
}

/** Options for Fastify. */
export interface NodeServers {
  readonly genReqId: () => string;
  /** Called once per listening address. */
  readonly serverFactory: (handle: RequestHandler) => Server;
}

/**
 * Sends the head and the text of a response as one chunk. Node's `end` adds an empty one, and the
 * resulting `writev` allocates a buffer, whereas a single string is encoded on the stack.
 */
class SingleWriteResponse<Request extends IncomingMessage> extends ServerResponse<Request> {
  override end(body?: unknown, encoding?: unknown, callback?: unknown): this {
    const { socket } = this;
    if (
      typeof body !== "string" ||
      encoding ||
      !socket ||
      !this.headersSent ||
      this.writableEnded
    ) {
      return super.end(body, encoding as BufferEncoding, callback as () => void);
    }
    // Otherwise `write` would cork the socket until the next tick.
    socket.cork();
    this.write(body);
    socket.uncork();
    return super.end(callback as () => void);
  }
}

export function createNodeServers(deps: NodeServerDeps, limits: HttpServerLimits): NodeServers {
  const genReqId = createIds(deps.random);
  const reject = (response: ServerResponse): void => {
    deps.timers.after(constants.httpPipelinedHoldMs, () => {
      const requestId = genReqId();
      const text = `over ${constants.httpPipelinedWaiting} requests are waiting on this connection`;
      const error = new QueueError("rate_limited", text, { retryAfterSeconds: 1 });
      if (rejectAndClose(response, error, requestId)) deps.onRequestRejected(requestId, error.code);
    });
  };
  return {
    genReqId,
    serverFactory: (handle) => {
      const serve = serveSequentially({ handle, reject, requestBudget: deps.requestBudget });
      const server = createServer(
        {
          headersTimeout: limits.headersMs,
          requestTimeout: limits.requestMs,
          connectionsCheckingInterval: limits.checkMs,
          keepAliveTimeout: constants.httpKeepAliveMs,
          maxHeaderSize: constants.httpHeaderBytes,
          // The request guard checks Host and responds in the API's error format.
          requireHostHeader: false,
          ServerResponse: SingleWriteResponse,
        },
        (request, response) => {
          if (deps.requiresTls && !checkEncryption(request, response, deps)) return;
          if (deps.connections.trackRequest(response)) serve(request, response);
        },
      );
      deps.connections.watch(server);
      server.setTimeout(constants.httpInactivityMs);
      server.maxRequestsPerSocket = constants.httpSocketRequests;
      // Node silently drops excess headers. One more lets the request guard detect them.
      server.maxHeadersCount = constants.httpHeaders + 1;
      server.on("clientError", (error, socket) => {
        if (deps.connections.closeAfterWrite(socket as Socket)) return;
        const requestId = genReqId();
        const code = rejectBrokenConnection(error, socket, requestId);
        if (code !== null) deps.onRequestRejected(requestId, code);
      });
      // Node passes a CONNECT request as a raw socket.
      server.on("connect", (_request, socket) => {
        const error = new QueueError("method_not_allowed", "this server is not a proxy");
        const requestId = genReqId();
        writeRawError(socket, error, requestId, "GET, HEAD, OPTIONS, POST");
        deps.onRequestRejected(requestId, error.code);
      });
      if (deps.acceptor !== undefined) installAcceptor(server, deps.acceptor, deps);
      server.prependListener("connection", (socket: Socket) => deps.connections.accept(socket));
      return server;
    },
  };
}

/**
 * On a TLS port, rejects plaintext requests other than the health probes. Docker, the kubelet and
 * load balancers send those without a client certificate, and they contain no secrets.
 * @returns whether the request may proceed
 */
function checkEncryption(
  { socket, method, url = "" }: IncomingMessage,
  response: ServerResponse,
  { onConnectionRejected }: NodeServerDeps,
): boolean {
  if (socket instanceof TLSSocket) return true;
  response.shouldKeepAlive = false;
  if ((method === "GET" || method === "HEAD") && probeUrl.test(url)) return true;
  onConnectionRejected(unmapAddress(socket.remoteAddress), "client does not use TLS");
  response
    .writeHead(400, { "content-type": "text/plain" })
    .end("This port speaks TLS: use https://\n");
  return false;
}

/** Passes connections through the acceptor before the server's own listeners receive them. */
function installAcceptor(
  server: Server,
  acceptor: Acceptor<Socket>,
  { onConnectionRejected }: Pick<NodeServerDeps, "onConnectionRejected">,
): void {
  const listeners = server.listeners("connection");
  server.removeAllListeners("connection");
  const ready = (socket: Socket): void => {
    for (const listener of listeners) listener.call(server, socket);
  };
  server.on("connection", acceptor(ready, onConnectionRejected));
}

/** Returns a generator of request IDs: a random prefix per process, and a counter. */
function createIds(random: Random): () => string {
  const start = `${randomBuffer(random, 4).toString("hex")}-`;
  let count = 0;
  return () => start + (++count).toString(36);
}
