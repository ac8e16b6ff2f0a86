/**
 * Calls the handlers of the HTTP routes without a socket. Bodies are parsed and validated as the
 * server does it. By default, the caller has all rights in one tenant.
 */
import type { FastifyReply, FastifyRequest } from "fastify";
import { forDialect } from "../../../src/common/api/schemas/common.ts";
import { toQueueError } from "../../../src/common/api/wire-errors.ts";
import { present } from "../../../src/common/base/assert.ts";
import { noRate } from "../../../src/common/base/client-rate-limiter.ts";
import type { Identity } from "../../../src/server/auth/authenticator.ts";
import { type HttpContext, sendError } from "../../../src/server/edge/http/context.ts";
import type { HttpCall, HttpRoute } from "../../../src/server/edge/http/route.ts";
import { coreRoutes } from "../../../src/server/edge/http/routes/index.ts";
import {
  bodyShapeOf,
  handleCall,
  respondIfAuthorized,
} from "../../../src/server/edge/http/routing.ts";
import { createValidators } from "../../../src/server/edge/http/schema-compiler.ts";
import { TaskSerializer } from "../../../src/server/edge/http/task-json.ts";
import {
  type SchemaViolation,
  toValidationError,
} from "../../../src/server/edge/http/validation.ts";
import { features } from "../../../src/server/node/features.ts";
import type { ApiRequest, ApiResponse } from "../protocol.ts";

export const specTenant = "acme";

export const specIdentity: Identity = {
  tenant: specTenant,
  subject: "spec",
  queues: null,
  permissions: "",
  rate: noRate,
  hasRole: () => true,
  can: () => true,
  mayUse: () => true,
};

export const routes = new Map<string, { readonly feature: string; readonly route: HttpRoute }>(
  [coreRoutes, ...features].flatMap(({ name, routes = [] }) =>
    routes.map((route) => [route.endpoint, { feature: name, route }] as const),
  ),
);

const compile = createValidators();
const validators = new Map<object, ReturnType<typeof compile>>();

function validatorOf(schema: object) {
  const validate = validators.get(schema) ?? compile({ schema: forDialect(schema, "v1") } as never);
  validators.set(schema, validate);
  return validate;
}

/** @throws QueueError invalid_argument */
function parseBody({ reader }: HttpContext, route: HttpRoute, body: object = {}): unknown {
  if (!route.body) return undefined;
  const shape = bodyShapeOf(route, route.body, "v1");
  const parsed = reader.parse(Buffer.from(JSON.stringify(body)), shape);
  const validate = validatorOf(route.body);
  if (validate(parsed)) return parsed;
  throw toValidationError(validate.errors?.[0] as SchemaViolation | undefined, "");
}

/** One request and its response: the parts of Fastify's reply that the handlers use. */
export class Exchange {
  /** null until the handler has responded. */
  response: ApiResponse | null = null;
  /** Called when `response` is set. */
  onResponse: ((response: ApiResponse) => void) | undefined;
  statusCode = 200;
  private readonly onClose: (() => void)[] = [];
  readonly raw = {
    destroyed: false,
    socket: { destroyed: false, caller: specIdentity },
    once: (_event: "close", listener: () => void) => this.onClose.push(listener),
  };

  code(status: number): this {
    this.statusCode = status;
    return this;
  }

  header(): this {
    return this;
  }

  headers(): this {
    return this;
  }

  send(text: string | Buffer = "{}"): void {
    this.response = { status: this.statusCode, body: JSON.parse(text.toString()) };
    this.onResponse?.(this.response);
  }

  /** Closes the connection, as a client that stops waiting does. */
  disconnect(): void {
    this.raw.destroyed = true;
    for (const listener of this.onClose) listener();
  }
}

/** Starts a request. Its response arrives as virtual time runs. */
export function sendRequest(
  context: HttpContext,
  sent: ApiRequest,
  identity = specIdentity,
): Exchange {
  const { feature, route } = present(routes.get(sent.route), sent.route);
  const exchange = new Exchange();
  exchange.raw.socket.caller = identity;
  const reply = exchange.code(route.response[0]) as unknown as FastifyReply;
  const request = {
    id: "request",
    params: { ...sent.params },
    query: {},
    headers: {},
    ip: "127.0.0.1",
    raw: exchange.raw,
    routeOptions: {},
    heldBytes: 0,
    compileValidationSchema: validatorOf,
  } as unknown as FastifyRequest;
  const run = async () => {
    const call: HttpCall = {
      context,
      deps: context.deps,
      route,
      identity,
      tenant: identity.tenant,
      dialect: "v1",
      json: new TaskSerializer(context.reader, "v1"),
      request,
      reply,
      service: context.deps.services[feature],
      body: parseBody(context, route, sent.body),
      query: { ...sent.query },
    };
    respondIfAuthorized(call, route.respond ?? ((one) => void handleCall(one, route, feature)));
  };
  run().catch((thrown) => sendError(context, { request, reply }, toQueueError(thrown)));
  return exchange;
}
