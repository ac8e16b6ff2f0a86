/**
 * Serves the dashboard: the page at GET / and the assets that it references. They require no token
 * because they contain no data; the page fetches that from the API with the user's token.
 */
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { toQueueError } from "../../../common/api/wire-errors.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { type HttpContext, sendError } from "./context.ts";
import type { ContentEncoding } from "./dashboard-files.ts";

const types: Readonly<Record<string, string>> = {
  html: "text/html; charset=utf-8",
  js: "text/javascript; charset=utf-8",
  css: "text/css; charset=utf-8",
  svg: "image/svg+xml",
};

/**
 * The content security policy: no external resources, no injected scripts and no framing. Tasks
 * contain untrusted strings. Even if one were interpreted as markup, it could not run or exfiltrate
 * anything.
 */
const policy = [
  "default-src 'none'",
  // The hash is that of the one inline script in dashboard/index.html.
  "script-src 'self' 'sha256-dILaSs+qWH+b61onTn+rhk2XYh7lrKZesRrIWRsPtWE='",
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

/** Asset names contain a hash of their content, so they can be cached forever. */
const cacheForever = "public, max-age=31536000, immutable";

export function addDashboard(app: FastifyInstance, context: HttpContext): void {
  const files = context.deps.dashboard;
  if (files === undefined) return;

  const sendFile = (request: FastifyRequest, reply: FastifyReply, name: string): void => {
    const coding = encodingFor(request.headers["accept-encoding"]);
    files.read(name, coding).then(
      (bytes) => {
        if (bytes === null) return sendError(context, { request, reply }, noRoute());
        if (coding !== "identity") reply.header("content-encoding", coding);
        if (name !== "index.html") reply.header("cache-control", cacheForever);
        reply.header("vary", "accept-encoding").headers(pageHeaders);
        reply.header("content-type", types[name.replace(/^.*\./u, "")]).send(bytes);
      },
      (thrown) => sendError(context, { request, reply }, toQueueError(thrown)),
    );
  };

  app.get("/", (request, reply) => {
    // Only browsers get the page. To a program with a wrong URL, it must not look like success.
    if (request.headers.accept?.includes("text/html")) sendFile(request, reply, "index.html");
    else sendError(context, { request, reply }, noRoute());
  });

  app.get<{ Params: { readonly file: string } }>("/dashboard/:file", (request, reply) => {
    const { file } = request.params;
    if (/^[\w-]+\.(js|css|svg)$/u.test(file)) sendFile(request, reply, file);
    else sendError(context, { request, reply }, noRoute());
  });
}

function noRoute(): QueueError {
  return new QueueError("not_found", "no such route");
}

/** Selects the content encoding. Browsers only offer Brotli over TLS and on loopback. */
function encodingFor(accepted: string | string[] | undefined): ContentEncoding {
  const codings = String(accepted ?? "")
    .split(",")
    .filter((one) => !/;\s*q=0(\.0*)?\s*$/u.test(one))
    .map((one) => one.replace(/;.*$/u, "").trim().toLowerCase());
  if (codings.includes("br")) return "br";
  return codings.includes("gzip") ? "gzip" : "identity";
}
