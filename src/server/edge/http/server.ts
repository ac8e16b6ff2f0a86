/**
 * The HTTP server, which only translates between JSON and the router. A request passes these steps:
 * guard → authentication → body → validation → handler → response.
 *
 * States: created → listening → draining (new requests get 503, long polls return) → closed.
 */

import type { Server } from "node:http";
import type { Socket } from "node:net";
import Fastify, { type FastifyHttpOptions, type FastifyInstance } from "fastify";
import { constants } from "../../../common/base/constants/index.ts";
import { fallbackHost } from "../../../common/base/listener.ts";
import { readBodies } from "./body.ts";
import { HttpConnections } from "./connections.ts";
import {
  createHttpContext,
  type HttpContext,
  type HttpDeps,
  type HttpOptions,
  type HttpServerLimits,
  requestFields,
} from "./context.ts";
import { addDashboard } from "./dashboard.ts";
import { handleErrors, handleUnknownRoutes, sendThrown } from "./error-handler.ts";
import { createNodeServers, type NodeServerDeps } from "./node-server.ts";
import { createOpenApi } from "./openapi.ts";
import { allowOrigins, guardRequests, measureRequests } from "./request-hooks.ts";
import type { HttpRouteGroup } from "./route.ts";
import { allRoutes, coreRoutes } from "./routes/index.ts";
import { addRoutes } from "./routing.ts";
import { createValidators } from "./schema-compiler.ts";
import { addSignIn } from "./sign-in.ts";

export interface HttpServer {
  /** Compiles the routes, which `listen` or `adopt` would otherwise wait for. */
  prepare(): Promise<void>;
  /** Serves a connection that another listener has accepted. */
  adopt(socket: Socket): Promise<void>;
  /** Returns the bound address. Rejects with the error of listen(2), such as EADDRINUSE. */
  listen(): Promise<HttpAddress>;
  /**
   * Starts responding to new requests with 503 `draining`, except for health checks and metrics.
   */
  drain(): void;
  /** Stops listening and resolves when all requests have finished. Aborts them after `graceMs`. */
  close(graceMs?: number): Promise<void>;
}

export interface HttpAddress {
  readonly host: string;
  readonly port: number;
}

export function createHttpServer(
  deps: HttpDeps,
  options: HttpOptions,
  features: readonly HttpRouteGroup[],
): HttpServer {
  const context = createHttpContext(
    deps,
    options,
    createOpenApi(allRoutes(features), options.version),
  );
  const connections = new HttpConnections(deps.timers, deps.connectionTable);
  const app = createApp(context, connections);
  addRoutes(app, context, [coreRoutes, ...features]);
  const prepare = async () => void (await app.ready());
  return {
    prepare,
    adopt: (socket) => prepare().then(() => void app.server.emit("connection", socket.resume())),
    listen: () => listenHttp(app, options),
    drain: () => {
      context.isDraining = true;
      for (const wait of context.waits) wait.abort();
    },
    close: async (graceMs = constants.httpCloseMs) => {
      context.isDraining = true;
      const holdMs = connections.size === 0 ? 0 : Math.min(graceMs, constants.httpRejectDelayMs);
      const held: (() => void)[] = [];
      context.deferredRejections = held;
      await new Promise<void>((resolve) => deps.timers.after(holdMs, resolve));
      await connections.stopListening();
      await connections.closeIdle();
      context.deferredRejections = null;
      for (const reject of held) reject();
      await connections.close(graceMs);
      await app.close();
    },
  };
}

/** Returns the Fastify options that the API server and the metrics server share. */
export function serverOptions(
  deps: NodeServerDeps,
  overrides?: Partial<HttpServerLimits>,
): FastifyHttpOptions<Server> {
  const limits = {
    headersMs: constants.httpHeadersMs,
    requestMs: constants.httpRequestMs,
    checkMs: constants.httpCheckMs,
    ...overrides,
  };
  return {
    ...createNodeServers(deps, limits),
    logger: false,
    bodyLimit: constants.httpEnvelopeBytes,
    // `HttpConnections` closes them before Fastify would.
    forceCloseConnections: false,
    // The request guard responds during shutdown, in the API's error format.
    return503OnClosing: false,
    routerOptions: { maxParamLength: 256 },
    // node-server.ts handles client errors.
    clientErrorHandler: () => undefined,
  };
}

export async function listenHttp(app: FastifyInstance, options: HttpAddress): Promise<HttpAddress> {
  const bind = (host: string) => app.listen({ host, port: options.port, backlog: 1024 });
  await bind(options.host).catch((error) => bind(fallbackHost(options.host, error)));
  const address = app.server.address();
  const port = typeof address === "object" && address !== null ? address.port : options.port;
  return { host: options.host, port };
}

function createApp(context: HttpContext, connections: HttpConnections): FastifyInstance {
  const { deps, logs, options, requestBudget } = context;
  const serverDeps: NodeServerDeps = {
    ...deps,
    connections,
    requestBudget,
    onRequestRejected: (requestId, code) =>
      logs.rejections.write("request rejected", { requestId, code }),
    onConnectionRejected: (address, why) =>
      logs.rejections.write("connection rejected", { address, why }),
  };
  const app = Fastify({
    ...serverOptions(serverDeps, options.limits),
    schemaController: { compilersFactory: { buildValidator: createValidators } },
    frameworkErrors: (error, request, reply) => sendThrown(context, error, request, reply),
  });
  for (const [name, value] of Object.entries(requestFields)) app.decorateRequest(name, value);
  const { httpBodiesBytes } = deps.router.nodeBudget.buffers;
  readBodies(app, Math.max(httpBodiesBytes, 2 * options.bodyBytes), requestBudget);
  handleErrors(app, context);
  handleUnknownRoutes(app, context);
  measureRequests(app, context);
  guardRequests(app, context);
  allowOrigins(app, options.corsOrigins);
  addDashboard(app, context);
  addSignIn(app, context);
  return app;
}
