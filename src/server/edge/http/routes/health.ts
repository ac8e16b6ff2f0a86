/**
 * Routes for monitoring. Only /metrics requires a token, because metrics name
 * tenants and queues. The separate metrics port requires none (metrics-server.ts).
 */

import { healthSchema, probeStatusSchema } from "../../../../common/api/schemas/cluster.ts";
import { toQueueError } from "../../../../common/api/wire-errors.ts";
import {
  type HealthWarning,
  isQueueWarning,
  isWarningVisible,
} from "../../../../common/base/health-warning.ts";
import { sendError } from "../context.ts";
import { type HttpCall, JsonText, routeFactory } from "../route.ts";
import { tryAuthenticate, whenTokenReady } from "../routing.ts";

/** The media type of the Prometheus text format. */
export const metricsType = "text/plain; version=0.0.4; charset=utf-8";

const route = routeFactory({ name: "health", description: "Monitor the node" });

const unauthenticated = { mount: "root", role: "none" } as const;

const probe = {
  ...unauthenticated,
  response: [200, probeStatusSchema, "The probe passed"],
  alternative: [503, "The probe failed"],
} as const;

export const healthRoutes = [
  route({
    id: "isAlive",
    endpoint: "GET /livez",
    summary: "Liveness probe: check that the node's processes are running",
    ...probe,
    async handle({ deps, reply }) {
      if (deps.isAlive?.() !== false) return { status: "ok" };
      reply.code(503);
      return { status: "unavailable" };
    },
  }),
  route({
    id: "isReady",
    endpoint: "GET /readyz",
    summary: "Readiness probe: check that the node serves requests, and if not, why",
    ...probe,
    async handle({ context: { isDraining }, deps, reply }) {
      const { ready, reason } = deps.router.health();
      if (ready && !isDraining) return { status: "ready" };
      reply.code(503).header("retry-after", "1");
      return { status: "not ready", reason: isDraining ? "draining" : reason };
    },
  }),
  route({
    id: "isHealthy",
    endpoint: "GET /healthz",
    summary: "Check that the node serves requests",
    ...probe,
    async handle({ context, deps, reply }) {
      if (deps.router.health().ready && !context.isDraining) return { status: "ok" };
      reply.code(503).header("retry-after", "1");
      return { status: "unavailable" };
    },
  }),
  route({
    id: "getHealth",
    endpoint: "GET /health",
    summary: "Get the state of the node and its shards, with health warnings",
    role: "none",
    response: [200, healthSchema, "The node's health"],
    async handle(call) {
      const { context, deps } = call;
      // The token is optional here, so a failed verification is not an error.
      await new Promise((done) => whenTokenReady(context, call.request, done, () => undefined));
      const health = deps.router.health();
      return {
        status: health.ready && !context.isDraining ? ("ok" as const) : ("unavailable" as const),
        nodeId: context.options.nodeId,
        isLeader: health.isLeader,
        uptimeSeconds: Math.floor((deps.clock.monotonicMs() - context.startedMs) / 1000),
        shards: health.shards.map(({ shard, role, term, leaderId, commit, applied, lag }) => {
          return { shard, role, term, leaderId, commit, applied, lag };
        }),
        warnings: visibleWarnings(call, deps.healthWarnings()),
      };
    },
  }),
  route({
    id: "getMetrics",
    endpoint: "GET /metrics",
    summary: "Get metrics in the Prometheus text format",
    mount: "root",
    role: "monitor",
    ignoresUnknownQuery: true,
    response: [200, "text/plain", "The current metrics"],
    respond(call) {
      call.deps.renderMetrics().then(
        (text) => void call.reply.header("content-type", metricsType).send(text),
        (thrown) => sendError(call.context, call, toQueueError(thrown)),
      );
    },
  }),
  route({
    id: "getDescription",
    endpoint: "GET /openapi.json",
    summary: "Get this OpenAPI document",
    ...unauthenticated,
    response: [200, null, "The OpenAPI 3.1 document"],
    handle: async ({ context }) => new JsonText(context.openApi),
  }),
];

/** Returns the warnings that a caller may see. Monitors see all, and admins those of their queues. */
function visibleWarnings(call: HttpCall, warnings: readonly HealthWarning[]): HealthWarning[] {
  if (!warnings.some(isQueueWarning) || tryAuthenticate(call, "monitor")) return [...warnings];
  const admin = tryAuthenticate(call, "admin") ? call.request.identity : null;
  return warnings.filter((warning) =>
    admin ? isWarningVisible(warning, admin.tenant, admin.queues) : !isQueueWarning(warning),
  );
}
