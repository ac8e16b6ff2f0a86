/**
 * Turns failures into error responses: thrown errors, unknown routes, and connections that never
 * produced a request because they sent invalid HTTP or were too slow.
 */
import { type ServerResponse, STATUS_CODES } from "node:http";
import type { Duplex } from "node:stream";
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { toHttpError, toQueueError } from "../../../common/api/wire-errors.ts";
import { InvariantError } from "../../../common/base/assert.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { type ErrorCode, QueueError } from "../../../common/base/errors.ts";
import { type HttpContext, sendError } from "./context.ts";
import { type SchemaViolation, toValidationError } from "./validation.ts";

/** The error codes for Fastify's own errors. Others are mapped by their status. */
const frameworkCodes: Readonly<Record<string, ErrorCode>> = {
  FST_ERR_CTP_BODY_TOO_LARGE: "payload_too_large",
  FST_ERR_CTP_INVALID_MEDIA_TYPE: "unsupported_media_type",
  // No ID is that long, so the path cannot name anything.
  FST_ERR_MAX_PARAM_LENGTH: "not_found",
};

export function handleErrors(app: FastifyInstance, context: HttpContext): void {
  app.setSchemaErrorFormatter((violations) => {
    return toValidationError(violations[0] as SchemaViolation | undefined, "");
  });
  app.setErrorHandler((thrown, request, reply) => {
    sendThrown(context, thrown, request, reply);
  });
}

/** Responds to an error thrown while handling a request. A violated invariant stops the node. */
export function sendThrown(
  context: HttpContext,
  thrown: unknown,
  request: FastifyRequest,
  reply: FastifyReply,
): void {
  sendError(context, { request, reply }, fromFramework(thrown));
  if (thrown instanceof InvariantError) {
    // Rethrow outside of any handler, so that the process exits.
    context.deps.timers.soon(() => {
      throw thrown;
    });
  }
}

function fromFramework(thrown: unknown): QueueError {
  if (thrown instanceof QueueError) return thrown;
  const { code, statusCode, message } = thrown as {
    readonly code?: string;
    readonly statusCode?: number;
    readonly message?: string;
  };
  const known = code === undefined ? undefined : frameworkCodes[code];
  const isMediaType = code === "FST_ERR_CTP_INVALID_MEDIA_TYPE";
  const text = isMediaType ? "Content-Type must be application/json" : (message ?? "bad request");
  if (known !== undefined) return new QueueError(known, text, { cause: thrown });
  const isClientError = statusCode !== undefined && statusCode >= 400 && statusCode < 500;
  if (isClientError) return new QueueError("invalid_argument", text, { cause: thrown });
  return toQueueError(thrown);
}

/**
 * Responds on a connection that sent invalid HTTP or timed out, and closes it.
 * @returns the error code that was sent, or null if the client has disconnected
 */
export function rejectBrokenConnection(
  error: NodeJS.ErrnoException,
  socket: Duplex,
  requestId: string,
): ErrorCode | null {
  if (error.code === "ECONNRESET" || socket.destroyed || !socket.writable) {
    socket.destroy();
    return null;
  }
  const rejection = connectionError(error.code);
  writeRawError(socket, rejection, requestId);
  return rejection.code;
}

/**
 * Rejects a request that reached no handler, after the responses to earlier requests, and closes
 * the connection.
 * @returns whether the client is still connected
 */
export function rejectAndClose(
  response: ServerResponse,
  error: QueueError,
  requestId: string,
): boolean {
  if (response.req.socket.destroyed) return false;
  const { status, headers, body } = toHttpError(error, { requestId, url: "" });
  response.writeHead(status, {
    ...headers,
    "content-type": "application/json; charset=utf-8",
    "content-length": Buffer.byteLength(body),
    "cache-control": "no-store",
    "x-request-id": requestId,
    connection: "close",
  });
  response.end(body);
  return true;
}

/** Writes a complete error response directly to the socket and closes it. */
export function writeRawError(
  socket: Duplex,
  error: QueueError,
  requestId: string,
  allow = "",
): void {
  const { status, headers, body } = toHttpError(error, { requestId, url: "", allow });
  let head = `HTTP/1.1 ${status} ${STATUS_CODES[status]}\r\n`;
  for (const [name, value] of Object.entries(headers)) head += `${name}: ${value}\r\n`;
  head += `content-type: application/json; charset=utf-8\r\nconnection: close\r\n`;
  head += `cache-control: no-store\r\nx-request-id: ${requestId}\r\n`;
  head += `content-length: ${Buffer.byteLength(body)}\r\n\r\n`;
  socket.end(head + body, () => socket.destroy());
}

function connectionError(code: string | undefined): QueueError {
  switch (code) {
    case "ERR_HTTP_REQUEST_TIMEOUT":
      return new QueueError("timeout", "the request did not arrive in time");
    case "HPE_HEADER_OVERFLOW": {
      const { httpHeaderBytes, tokenBytes } = constants;
      const text = `the headers are too large: the limit is ${httpHeaderBytes} bytes, and ${tokenBytes} for a bearer token`;
      return new QueueError("headers_too_large", text);
    }
    default:
      return new QueueError("invalid_argument", "this is not an HTTP/1.1 request");
  }
}

/** @param suggestion - a route's path that differs only in its slashes, if there is one */
function notFoundMessage(path: string, suggestion: string | undefined): string {
  if (suggestion !== undefined) return `no such route; without the extra slash: ${suggestion}`;
  const hasVersion = path === "/v1" || path.startsWith("/v1/");
  return hasVersion ? "no such route" : "no such route; API paths start with /v1/";
}

/**
 * Handles requests that match no route: 404, 405 with Allow if the path is known, and OPTIONS. Call
 * it before adding any route, because it records them all.
 */
export function handleUnknownRoutes(app: FastifyInstance, context: HttpContext): void {
  const known: { readonly path: RegExp; readonly methods: readonly string[] }[] = [];
  app.addHook("onRoute", ({ url, method }) => {
    const source = `^${url.replace(/[.]/gu, "\\.").replace(/:\w+/gu, "[^/]+")}$`;
    known.push({ path: new RegExp(source, "u"), methods: ["OPTIONS", method].flat() });
  });
  const isKnown = (path: string): boolean => known.some((one) => one.path.test(path));
  app.setNotFoundHandler((request, reply) => {
    const path = request.url.replace(/\?.*$/su, "");
    const methods = new Set(known.flatMap((one) => (one.path.test(path) ? one.methods : [])));
    const allow = [...methods].sort().join(", ");
    if (allow === "") {
      // Suggest the normalized path but do not serve it: this spelling could bypass a proxy's path
      // rules.
      const plain = path.replace(/\/{2,}/gu, "/").replace(/\/$/u, "");
      const text = notFoundMessage(path, isKnown(plain) ? plain : undefined);
      sendError(context, { request, reply }, new QueueError("not_found", text));
    } else if (request.method === "OPTIONS") {
      reply.code(204).header("allow", allow).send();
    } else {
      const error = new QueueError("method_not_allowed", "the path does not take this method");
      sendError(context, { request, reply, allow }, error);
    }
  });
}
