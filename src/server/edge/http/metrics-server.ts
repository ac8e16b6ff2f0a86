/** Serves the metrics on a separate port (9091), for scrapers that must not reach the API. */
import Fastify from "fastify";
import { constants } from "../../../common/base/constants/index.ts";
import { RequestBudget } from "../../../common/base/request-budget.ts";
import { HttpConnections } from "./connections.ts";
import type { HttpDeps } from "./context.ts";
import { metricsType } from "./routes/health.ts";
import { type HttpAddress, listenHttp, serverOptions } from "./server.ts";

export interface MetricsServer {
  listen(): Promise<HttpAddress>;
  close(): Promise<void>;
}

/** @param options - the address to listen on; port 0 selects any free port */
export function createMetricsServer(
  deps: Pick<
    HttpDeps,
    "random" | "clock" | "timers" | "renderMetrics" | "acceptor" | "requiresTls" | "connectionTable"
  >,
  options: HttpAddress,
): MetricsServer {
  const connections = new HttpConnections(deps.timers, deps.connectionTable);
  const ignore = () => undefined;
  const requestBudget = new RequestBudget(deps);
  const callbacks = { onRequestRejected: ignore, onConnectionRejected: ignore };
  const app = Fastify(serverOptions({ ...deps, ...callbacks, connections, requestBudget }));
  app.get("/metrics", async (_request, reply) => {
    reply.headers({ "content-type": metricsType, "cache-control": "no-store" });
    return deps.renderMetrics();
  });
  return {
    listen: () => listenHttp(app, options),
    close: async () => {
      await connections.stopListening();
      await connections.close(constants.httpCloseMs);
      await app.close();
    },
  };
}
