/**
 * Serves the SDK's requests without a socket. It runs the hooks and handlers that the routes
 * register (server/edge/http/routing.ts), and stands in only for Fastify, which takes several times as long
 * to start as the rest of the node. A route is registered when it is first used.
 */

import { EventEmitter } from "node:events";
import { parse as parseQueryString } from "node:querystring";
import type { FastifyInstance, FastifyReply, FastifyRequest, RouteOptions } from "fastify";
import { binaryMediaType } from "../../common/api/binary/format.ts";
import { QueueError } from "../../common/base/errors.ts";
import { type HttpContext, requestFields } from "../../server/edge/http/context.ts";
import { sendThrown } from "../../server/edge/http/error-handler.ts";
import { type HttpRouteGroup, pathsOf } from "../../server/edge/http/route.ts";
import { addRoutes } from "../../server/edge/http/routing.ts";
import { createValidators } from "../../server/edge/http/schema-compiler.ts";
import { type SchemaViolation, toValidationError } from "../../server/edge/http/validation.ts";

export interface DirectRequest {
  readonly method: string;
  /** The absolute path, including the query. */
  readonly path: string;
  /** By lowercase name. */
  readonly headers: Readonly<Record<string, string>>;
  readonly body: string | Uint8Array | undefined;
  /** Closes the connection, so that the response never comes. */
  readonly signal: AbortSignal;
}

export interface DirectResponse {
  readonly status: number;
  /** By lowercase name. */
  readonly headers: Record<string, string>;
  readonly text: string;
  /** The body if it is binary, in place of `text`. */
  readonly bytes?: Uint8Array;
}

type RouteHook = (
  request: FastifyRequest,
  reply: FastifyReply,
  done: (error?: Error) => void,
) => void;

interface DirectRoute {
  readonly method: string;
  readonly segments: readonly string[];
  readonly group: HttpRouteGroup;
  options?: RouteOptions;
}

export class DirectApi {
  private readonly context: HttpContext;
  private readonly routes: readonly DirectRoute[];
  private readonly compile = createValidators();
  private readonly validators = new Map<unknown, ReturnType<DirectApi["compile"]>>();
  private requests = 0;

  constructor(context: HttpContext, groups: readonly HttpRouteGroup[]) {
    this.context = context;
    this.routes = groups.flatMap(({ routes = [], ...group }) =>
      routes.flatMap((route) => {
        const [method = ""] = route.endpoint.split(" ");
        return pathsOf(route).map(([url]) => {
          return { method, segments: url.split("/"), group: { ...group, routes: [route] } };
        });
      }),
    );
  }

  send({ method, path: url, headers, body, signal }: DirectRequest): Promise<DirectResponse> {
    const [path = "", query = ""] = url.split("?");
    const segments = path.split("/").map(decodeURIComponent);
    const route = this.find(method, segments);
    const options = route && this.optionsOf(route);
    const params = route?.segments.flatMap((name, i) =>
      name.startsWith(":") ? [[name.slice(1), segments[i]]] : [],
    );
    return new Promise((resolve) => {
      const exchange = new DirectReply(resolve, signal);
      const request = {
        ...requestFields,
        id: `test-${++this.requests}`,
        method,
        url,
        headers,
        ip: "127.0.0.1",
        raw: exchange.raw,
        params: Object.fromEntries(params ?? []),
        query: parseQueryString(query),
        body: body === undefined ? undefined : Buffer.from(body),
        routeOptions: options ?? {},
        compileValidationSchema: (schema: object) => this.validatorOf(schema),
      } as unknown as FastifyRequest;
      const reply = Object.assign(exchange, { request }) as unknown as FastifyReply;
      this.serve(options, request, reply).catch((thrown) =>
        sendThrown(this.context, thrown, request, reply),
      );
    });
  }

  /** Finds a route. Like Fastify, it prefers a literal segment to a parameter. */
  private find(method: string, sent: readonly string[]): DirectRoute | undefined {
    const rank = ({ segments }: DirectRoute) =>
      segments.map((name) => Number(name.startsWith(":"))).join("");
    return this.routes
      .filter((route) => route.method === method && route.segments.length === sent.length)
      .filter(({ segments }) => segments.every((name, i) => name === sent[i] || name[0] === ":"))
      .sort((a, b) => (rank(a) < rank(b) ? -1 : 1))[0];
  }

  private optionsOf(route: DirectRoute): RouteOptions | undefined {
    const url = route.segments.join("/");
    const app = {
      route(options: RouteOptions) {
        if (options.url === url) route.options = options;
      },
    };
    if (!route.options) addRoutes(app as unknown as FastifyInstance, this.context, [route.group]);
    return route.options;
  }

  private validatorOf(schema: unknown) {
    const validator = this.validators.get(schema) ?? this.compile({ schema } as never);
    this.validators.set(schema, validator);
    return validator;
  }

  private async serve(
    options: RouteOptions | undefined,
    request: FastifyRequest,
    reply: FastifyReply,
  ): Promise<void> {
    if (!options) throw new QueueError("not_found", "no such route");
    const { onRequest, preValidation = [], schema, bodyLimit, handler } = options;
    const bytes = (request.body as Buffer | undefined)?.length ?? 0;
    if (bodyLimit !== undefined && bytes > bodyLimit)
      throw new QueueError("payload_too_large", `the body is larger than ${bodyLimit} bytes`);
    for (const hook of [onRequest, preValidation].flat() as RouteHook[]) {
      await new Promise<void>((resolve, reject) =>
        hook(request, reply, (error) => (error ? reject(error) : resolve())),
      );
    }
    const validate = schema?.body === undefined ? null : this.validatorOf(schema.body);
    if (validate && !validate(request.body))
      throw toValidationError(validate.errors?.[0] as SchemaViolation | undefined, "");
    (handler as (request: FastifyRequest, reply: FastifyReply) => void)(request, reply);
  }
}

/** The part of Fastify's reply that handlers use. */
class DirectReply {
  statusCode = 200;
  readonly raw = Object.assign(new EventEmitter(), {
    destroyed: false,
    socket: { destroyed: false },
  });
  private readonly sentHeaders: Record<string, string> = {};
  private readonly respond: (response: DirectResponse) => void;
  private readonly signal: AbortSignal;
  private readonly disconnect = (): void => {
    this.raw.destroyed = true;
    this.raw.socket.destroyed = true;
    this.raw.emit("close");
  };

  constructor(respond: DirectReply["respond"], signal: AbortSignal) {
    this.respond = respond;
    this.signal = signal;
    signal.addEventListener("abort", this.disconnect);
  }

  code(status: number): this {
    this.statusCode = status;
    return this;
  }

  header(name: string, value: unknown): this {
    this.sentHeaders[name.toLowerCase()] = String(value);
    return this;
  }

  headers(headers: object): this {
    for (const [name, value] of Object.entries(headers)) this.header(name, value);
    return this;
  }

  send(body: string | Buffer = ""): void {
    if (this.raw.destroyed) return;
    this.signal.removeEventListener("abort", this.disconnect);
    const { statusCode: status, sentHeaders: headers } = this;
    const isBinary = headers["content-type"] === binaryMediaType && typeof body !== "string";
    this.respond({
      status,
      headers,
      ...(isBinary ? { text: "", bytes: body } : { text: `${body}` }),
    });
    // As with a socket, the handler returns first.
    queueMicrotask(() => {
      this.raw.emit("finish");
      this.raw.emit("close");
    });
  }
}
