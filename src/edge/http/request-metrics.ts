/** Counts requests by class of status, measures their time, and logs the slow ones. */
import type { FastifyInstance, FastifyRequest } from "fastify";
import type { Counter } from "../../base/effects.ts";
import type { HttpContext } from "./context.ts";

const buckets = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10];

/** To be called before hooks that may answer a request: fastify skips the later hooks then. */
export function watchRequests(app: FastifyInstance, context: HttpContext): void {
  const { metrics, clock } = context.deps;
  const classes: Counter[] = [];
  for (let i = 1; i <= 5; i++) {
    const labels = { class: `${i}xx` };
    classes[i] = metrics.counter("quorumq_http_requests_total", "Requests answered", labels);
  }
  const seconds = metrics.histogram(
    "quorumq_http_request_seconds",
    "Time from a request's headers to its answer, without those that wait for work or results",
    buckets,
  );
  const answered = (request: FastifyRequest, status: number, ms: number): void => {
    classes[Math.floor(status / 100)]?.add(1);
    if (request.waitMs === 0) seconds.observe(ms / 1000);
    if (ms - request.waitMs <= context.options.slowMs) return;
    const fields = { requestId: request.id, route: request.routeOptions.url ?? "none", status };
    context.logs.slow.note("slow request", { ...fields, ms: Math.round(ms) });
  };
  // An onResponse hook would cost each request two more listeners, their removal, and two reads of the clock.
  app.addHook("onRequest", (request, { raw }, done) => {
    const fromMs = clock.monotonicMs();
    raw.on("finish", () => answered(request, raw.statusCode, clock.monotonicMs() - fromMs));
    done();
  });
}
