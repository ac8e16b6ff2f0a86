/**
 * The pages of the dashboard: GET / in a browser, and the files that the page names. These files
 * need no token. They hold no data: that comes from the API, for the token that somebody enters.
 */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { toQueueError } from "../../api/wire-errors.ts";
import { QueueError } from "../../base/errors.ts";
import { type HttpContext, sendError } from "./context.ts";
import type { Coding } from "./dashboard-files.ts";

const types: Readonly<Record<string, string>> = {
  html: "text/html; charset=utf-8",
  js: "text/javascript; charset=utf-8",
  css: "text/css; charset=utf-8",
  svg: "image/svg+xml",
};

/**
 * Nothing from elsewhere, no script in the page itself, no frame around it. Tasks hold texts of
 * strangers: should one ever be taken for markup, it still cannot run or send anything away.
 */
const policy = [
  "default-src 'none'",
  "script-src 'self'",
  "style-src 'self'",
  "img-src 'self' data:",
  "connect-src 'self'",
  "base-uri 'none'",
  "form-action 'none'",
  "frame-ancestors 'none'",
].join("; ");

const pageHeaders = {
  "content-security-policy": policy,
  "x-content-type-options": "nosniff",
  "referrer-policy": "no-referrer",
  "cross-origin-opener-policy": "same-origin",
};

/** The names of all files but the page change with their content. */
const keepForEver = "public, max-age=31536000, immutable";

/** Call before the routes of the API: these are none of it. */
export function addDashboard(app: FastifyInstance, context: HttpContext): void {
  const files = context.deps.dashboard;
  if (files === undefined) return;

  const answer = (request: FastifyRequest, reply: FastifyReply, name: string): void => {
    const coding = codingFor(request.headers["accept-encoding"]);
    files.read(name, coding).then(
      (bytes) => {
        if (bytes === null) return sendError(context, { request, reply }, noRoute());
        if (coding !== "identity") reply.header("content-encoding", coding);
        if (name !== "index.html") reply.header("cache-control", keepForEver);
        reply.header("vary", "accept-encoding").headers(pageHeaders);
        reply.header("content-type", types[name.replace(/^.*\./u, "")]).send(bytes);
      },
      (thrown) => sendError(context, { request, reply }, toQueueError(thrown)),
    );
  };

  app.get("/", (request, reply) => {
    // For programs there is nothing here: a wrong address must not look like an answer.
    if (request.headers.accept?.includes("text/html")) answer(request, reply, "index.html");
    else sendError(context, { request, reply }, noRoute());
  });

  app.get<{ Params: { readonly file: string } }>("/dashboard/:file", (request, reply) => {
    const { file } = request.params;
    if (/^[\w-]+\.(js|css|svg)$/u.test(file)) answer(request, reply, file);
    else sendError(context, { request, reply }, noRoute());
  });
}

function noRoute(): QueueError {
  return new QueueError("not_found", "no such route");
}

/** Browsers offer br on encrypted lines and loopback only. */
function codingFor(accepted: string | string[] | undefined): Coding {
  const codings = String(accepted ?? "")
    .split(",")
    .filter((one) => !/;\s*q=0(\.0*)?\s*$/u.test(one))
    .map((one) => one.replace(/;.*$/u, "").trim().toLowerCase());
  if (codings.includes("br")) return "br";
  return codings.includes("gzip") ? "gzip" : "identity";
}
