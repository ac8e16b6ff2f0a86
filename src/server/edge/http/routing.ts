/**
 * Registers declared routes (route.ts) with Fastify. A request is authenticated first; then its
 * body is read and validated, its fields are authorized, and the handler runs. Routes know only
 * the native names; codeq/ translates those of /v1/codeq.
 */

import type {
  FastifyInstance,
  FastifyReply,
  FastifyRequest,
  preValidationHookHandler,
} from "fastify";
import { binaryMediaType } from "../../../common/api/binary/format.ts";
import { BinaryReader } from "../../../common/api/binary/reader.ts";
import type { BodyShape } from "../../../common/api/json/reader.ts";
import { type Dialect, forDialect } from "../../../common/api/schemas/common.ts";
import { toQueueError } from "../../../common/api/wire-errors.ts";
import { present } from "../../../common/base/assert.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Slices, WorkSlice } from "../../../common/base/fair-scheduler.ts";
import type { Identity, RequiredRole, Scope } from "../../auth/authenticator.ts";
import { missingShardsOf } from "../../router/shard-survey.ts";
import { WriteTracker } from "../../router/write-tracker.ts";
import { authorize, lookUpObjects, tokenOf } from "./authorize.ts";
import { hasBinaryBody, isRequestStream } from "./body.ts";
import { withCodeqNames } from "./codeq/hooks.ts";
import { codeqOperations, rootOperations } from "./codeq/operations.ts";
import {
  forwardingContext,
  type HttpContext,
  type HttpOptions,
  isDisconnected,
  sendError,
  sendJson,
  tooManyBodies,
  tryHoldBody,
} from "./context.ts";
import { inSlices, serializeBody } from "./handler-tools.ts";
import { authenticateLink, identityWithoutRoles } from "./links.ts";
import { type FrameHandler, ServedStream } from "./request-stream.ts";
import {
  BinaryResponse,
  type HttpCall,
  type HttpRoute,
  type HttpRouteGroup,
  JsonText,
  pathsOf,
  type RouteHooks,
  type RouteSpec,
} from "./route.ts";
import { TaskSerializer } from "./task-json.ts";
import {
  dropEmpty,
  fieldError,
  parseQuery,
  rejectQuery,
  type SchemaViolation,
  toValidationError,
} from "./validation.ts";

/** Bodies up to this size are parsed at once, larger ones in slices of this size (200 µs at most). */
const parseSliceBytes = 16 * KiB;

const noQuery = {};
/** The caller of a route that requires no token. It has no rights. */
const anonymous = identityWithoutRoles("", "");

export function addRoutes(
  app: FastifyInstance,
  context: HttpContext,
  groups: readonly HttpRouteGroup[],
): void {
  const forwarding = forwardingContext(context);
  const serializers = {
    v1: new TaskSerializer(context.reader, "v1"),
    codeq: new TaskSerializer(context.reader, "codeq"),
  };
  for (const { name, routes = [], forwards } of groups) {
    const contexts = { context: forwards ? forwarding : context, forwarding };
    for (const route of routes) {
      for (const [url, dialect] of pathsOf(route)) {
        const json = serializers[dialect];
        addRoute(app, route, { url, dialect, json, name, ...contexts });
      }
    }
  }
}

interface Mount {
  readonly url: string;
  readonly dialect: Dialect;
  readonly json: TaskSerializer;

  /** The name of the feature whose service the handlers receive. */
  readonly name: string;
  readonly context: HttpContext;
  readonly forwarding: HttpContext;
}

function addRoute(app: FastifyInstance, declared: HttpRoute, mount: Mount): void {
  const { dialect, json, context: local, forwarding } = mount;
  const { role, scope, link, body, item } = declared;
  const [method = ""] = declared.endpoint.split(" ");
  const route = item ? { ...declared, item: forDialect(item, dialect) } : declared;
  const respond =
    declared.respond ?? ((call: HttpCall) => void handleCall(call, declared, mount.name));
  const localService = local.deps.services[mount.name];
  const forwardingService = forwarding.deps.services[mount.name];
  const callOf = (request: FastifyRequest, reply: FastifyReply, sent: unknown): HttpCall => {
    const isPublic = role === "none";
    const identity = isPublic
      ? anonymous
      : present(request.identity, "the request is authenticated");
    const isForwarded = !isPublic && wantsForwarding(request);
    const context = isForwarded ? forwarding : local;
    return {
      context,
      deps: context.deps,
      route,
      identity,
      tenant: identity.tenant,
      dialect,
      json,
      request,
      reply,
      service: isForwarded ? forwardingService : localService,
      body: sent,
      query: body || isPublic ? noQuery : parseQuery(request.query, route, dialect),
    };
  };
  const options: RouteHooks = {
    method,
    ...(body && {
      schema: { body: forDialect(body, dialect) },
      config: { acceptsBinary: declared.acceptsBinary },
      bodyLimit: bodyLimitOf(route, local.options),
      preValidation: bodyParser(local, declared, body, dialect, (request, reply, shape) =>
        frameHandler(callOf(request, reply, null), declared, mount.name, shape),
      ),
    }),
    onRequest: (request, _reply, done) => {
      if (role === "none" || (link && authenticateLink(local, request, link))) return done();
      whenTokenReady(local, request, done, (token) => {
        authenticateRequest(local, request, token, role, scope);
        if (body) rejectQuery(request.query, dialect);
      });
    },
    handler: (request, reply) => {
      const sent = callOf(request, reply, request.body);
      if (role === "none") respond(sent);
      else respondIfAuthorized(sent, respond);
    },
  };
  const operation =
    dialect === "codeq" &&
    (codeqOperations[declared.endpoint] ?? rootOperations[declared.endpoint]);
  app.route({
    ...(operation ? withCodeqNames(options, operation, local) : options),
    url: mount.url,
  });
}

/** @throws QueueError if the request is rejected without a read */
export function respondIfAuthorized(sent: HttpCall, respond: (call: HttpCall) => void): void {
  const call = authorize(sent);
  const lookup = lookUpObjects(call);
  if (lookup === null) respond(call);
  else {
    lookup
      .then(() => respond(call))
      .catch((thrown) => sendError(call.context, call, toQueueError(thrown)));
  }
}

/** Runs a route's `handle` and sends the response. @param feature - the name of the route's group */
export async function handleCall(
  plain: HttpCall,
  { endpoint, handle }: HttpRoute,
  feature: string,
): Promise<void> {
  const tracked = endpoint.startsWith("GET ") ? plain : withTracking(plain, feature);
  const call = mayBePartial(plain) ? { ...tracked, missing: new Set<number>() } : tracked;
  const { reply } = call;
  try {
    reply.code(call.route.response[0]);
    call.deps.router.scheduler.recordActivity(call.tenant);
    const body = (await handle?.(call)) as object | undefined;
    if (body instanceof BinaryResponse) {
      if (!isDisconnected(reply)) reply.header("content-type", binaryMediaType).send(body.bytes);
      return;
    }
    const isFinal = body === undefined || body instanceof JsonText;
    const json = isFinal ? body : await inSlices(call, serializeBody(namingMissing(call, body)));
    if (isDisconnected(reply)) return;
    // The response to a write is not dropped.
    const droppableBytes = call.writes?.mayHaveWritten ? 0 : (json?.text.length ?? 0);
    if (!tryHoldBody(call.context, call.request, reply, droppableBytes)) throw tooManyBodies;
    if (json === undefined) reply.send();
    else sendJson(reply, reply.statusCode, json.text);
  } catch (thrown) {
    const error = toQueueError(thrown);
    if (error.code === "internal" || !isDisconnected(reply)) sendError(call.context, call, error);
  }
}

/** Returns what takes each frame of a request stream through the steps of a request. */
function frameHandler(
  opened: HttpCall,
  route: HttpRoute,
  feature: string,
  shape: BodyShape,
): FrameHandler {
  const { context, request, reply, deps, tenant } = opened;
  const [token, { socket }] = [tokenOf(request), request.raw];
  const validate = present(request.getValidationFunction("body"), "the route has a body");
  const handle: FrameHandler = async (frame, onCall) => {
    // A frame that has waited for its turn no longer counts toward `heldBodies` then.
    if (isDisconnected(reply)) return Buffer.alloc(0);
    const verification = deps.authenticator.prepare(token, socket);
    if (verification !== null) await verification;
    const role = route.role as RequiredRole;
    const identity = authenticateRequest(context, request, token, role, route.scope, frame.length);
    // The stream's memory and time are accounted to one tenant.
    if (identity.tenant !== tenant)
      throw new QueueError("unauthenticated", "the token now belongs to another tenant");
    const body = await inSlices(opened, readBinary(frame, shape));
    checkBatchSize(body, frame.length, context.options);
    if (!validate(body)) throw toValidationError(validate.errors?.[0] as SchemaViolation, "");
    const call = withTracking(authorize({ ...opened, identity, body }), feature);
    const lookup = lookUpObjects(call);
    if (lookup !== null) await lookup;
    onCall(call);
    deps.router.scheduler.recordActivity(tenant);
    const response = (await route.handle?.(call)) as BinaryResponse;
    return response.bytes;
  };
  return (frame, onCall) =>
    frame.length <= parseSliceBytes
      ? handle(frame, onCall)
      : context.batches.run(tenant, () => handle(frame, onCall));
}

function* readBinary(bytes: Buffer, shape: BodyShape): Slices<Record<string, unknown>> {
  const reader = new BinaryReader(bytes, shape);
  for (;;) {
    const body = reader.step(parseSliceBytes);
    if (body !== null) return body;
    yield;
  }
}

function mayBePartial({ route, dialect }: HttpCall): boolean {
  const schema = route.response[1] as SchemaNode | null;
  return dialect === "v1" && schema?.properties?.["missingShards"] !== undefined;
}

function namingMissing({ missing }: HttpCall, body: object): object {
  return missing?.size ? { ...body, ...missingShardsOf(missing) } : body;
}

function withTracking(call: HttpCall, feature: string): HttpCall {
  const writes = new WriteTracker(call.identity.queues);
  const deps = { ...call.deps, ...call.deps.tracking(writes, feature) };
  return { ...call, deps, service: deps.services[feature], writes };
}

/** Returns whether the client wants the request forwarded to the leader instead of redirected. */
function wantsForwarding(request: FastifyRequest): boolean {
  const header = request.headers["quorumq-forward"];
  if (header === undefined) return false;
  if (header === "yes") return true;
  throw fieldError("quorumq-forward", "must be yes");
}

function bodyLimitOf(
  { bodyBytes = constants.httpEnvelopeBytes, item }: RouteSpec,
  options: HttpOptions,
): number {
  if (typeof bodyBytes === "number") return Math.max(bodyBytes, constants.httpEnvelopeBytes);
  const errorBytes = constants.jsonCharBytes * constants.errorBytes;
  const otherBytes = bodyBytes === "result" ? errorBytes : constants.attributesBytes;
  const itemBytes = options.payloadBytes + otherBytes + constants.httpEnvelopeBytes;
  return item ? Math.max(itemBytes, options.bodyBytes) : itemBytes;
}

/** @throws QueueError payload_too_large if a batch of several items exceeds `limits.bodyBytes` */
function checkBatchSize(body: Record<string, unknown>, bytes: number, { bodyBytes }: HttpOptions) {
  if (bytes <= bodyBytes) return;
  if (Object.values(body).every((value) => !Array.isArray(value) || value.length <= 1)) return;
  const text = `the body is larger than ${bodyBytes} bytes (limits.bodyBytes)`;
  throw new QueueError("payload_too_large", text);
}

interface SchemaNode {
  readonly properties?: Readonly<Record<string, SchemaNode>>;
  readonly items?: SchemaNode;
  readonly required?: readonly string[];
}

/** Returns the fields of an object schema, of its objects, and of the items of its lists. */
function fieldsOf({ properties = {} }: SchemaNode = {}): [string, SchemaNode][] {
  return Object.entries(properties).flatMap(([name, node]) => [
    [name, node],
    ...fieldsOf(node.items ?? node),
  ]);
}

/** Returns how the JSON reader treats the fields of a route's body. */
export function bodyShapeOf(route: RouteSpec, schema: SchemaNode, dialect: Dialect): BodyShape {
  const declared = [...fieldsOf(schema), ...fieldsOf(route.item)];
  const fields = new Set(
    dialect === "v1" ? declared.map(([name]) => name) : codeqOperations[route.endpoint]?.accepts,
  );
  const objectFields = new Set(
    declared.filter(([, node]) => node.properties).map(([name]) => name),
  );
  const rawField = ["result", "payload"].find((name) => fields.has(name)) ?? null;
  const nestedRawFields = route.nestedRawFields && new Set(route.nestedRawFields);
  return { fields, rawField, objectFields, nestedRawFields, keepUnknown: dialect === "v1" };
}

/** Returns the hook that replaces the bytes of a body by the parsed object, or serves a stream. */
function bodyParser(
  context: HttpContext,
  route: RouteSpec,
  schema: SchemaNode,
  dialect: Dialect,
  handlerOf: (request: FastifyRequest, reply: FastifyReply, shape: BodyShape) => FrameHandler,
): preValidationHookHandler {
  const { reader } = context;
  const { required = [], properties } = schema;
  const requiresBody = route.requiresBody ?? required.length > 0;
  const isBatch = route.item || required.some((name) => properties?.[name]?.items?.properties);
  const shape = bodyShapeOf(route, schema, dialect);
  const isSized = route.item !== undefined && typeof route.bodyBytes === "string";
  const accept = (request: FastifyRequest, body: Record<string, unknown>): void => {
    if (isSized) checkBatchSize(body, (request.body as Buffer).length, context.options);
    if (dialect === "codeq") dropEmpty(body);
    request.body = body;
  };
  return (request, reply, done) => {
    if (route.acceptsBinary && isRequestStream(request))
      return new ServedStream(context, reply, handlerOf(request, reply, shape)).start();
    const bytes = request.body;
    if (!Buffer.isBuffer(bytes) || bytes.length === 0 || isNull(bytes)) {
      if (requiresBody) throw new QueueError("invalid_argument", "a JSON body is required");
      request.body = {};
      return done();
    }
    const binary =
      route.acceptsBinary && hasBinaryBody(request) ? new BinaryReader(bytes, shape) : null;
    if (bytes.length <= parseSliceBytes) {
      accept(request, binary?.step(bytes.length) ?? reader.parse(bytes, shape));
      return done();
    }
    if (!tryHoldBody(context, request, reply, bytes.length)) throw tooManyBodies;
    let parseNext = binary && (() => binary.step(parseSliceBytes));
    const slice = (): boolean => {
      parseNext ??= reader.parseInSlices(bytes, shape, parseSliceBytes);
      const body = parseNext();
      if (body !== null) accept(request, body);
      return body !== null;
    };
    const start = () => runInSlices(context, request, slice, done);
    if (isBatch) limitBatches(context, request, reply, start);
    else start();
  };
}

/** Returns whether a body is `null`, which some libraries send in place of none. */
function isNull(bytes: Buffer): boolean {
  return bytes.length <= 6 && bytes.toString("latin1").trim() === "null";
}

/**
 * Starts a large batch once few others of its tenant are in progress; until then only its bytes are
 * held. The objects of 16 concurrent batches of 1,000 tasks survive several garbage collections,
 * which then take 60 ms each.
 */
function limitBatches(
  { batches }: HttpContext,
  request: FastifyRequest,
  reply: FastifyReply,
  start: () => void,
): void {
  void batches.run(request.identity?.tenant ?? "", () => {
    if (isDisconnected(reply)) return Promise.resolve();
    return new Promise<void>((resolve) => {
      request.endBatch = resolve;
      reply.raw.once("close", resolve);
      start();
    });
  });
}

/** Repeats `slice` in the tenant's time slices until it returns true. */
function runInSlices(
  { deps }: HttpContext,
  { identity, raw }: FastifyRequest,
  slice: WorkSlice,
  done: (error?: Error) => void,
): void {
  deps.router.scheduler.run(identity?.tenant ?? "", raw.socket, () => {
    try {
      if (!slice()) return false;
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      done(error);
      return true;
    }
    done();
    return true;
  });
}

/**
 * Calls `proceed` once the request's token can be checked. That is immediately, except for the first
 * use of a signed token, whose signature is verified asynchronously.
 */
export function whenTokenReady(
  { deps }: HttpContext,
  request: FastifyRequest,
  done: (error?: Error) => void,
  proceed: (token: string | null) => void,
): void {
  const token = tokenOf(request);
  const verification = deps.authenticator.prepare(token, request.raw.socket);
  if (verification === null) {
    proceed(token);
    done();
  } else verification.then(() => proceed(token)).then(() => done(), done);
}

/** Returns whether the token of a long-lived request still has the rights that it started with. */
export async function isStillAuthorized({ deps, request, route }: HttpCall): Promise<boolean> {
  if (request.linkUntilMs > 0 || route.role === "none") return true;
  const token = tokenOf(request);
  try {
    await deps.authenticator.prepare(token);
    const { permissions } = deps.authenticator.authenticate(token, route.role);
    return permissions === request.identity?.permissions;
  } catch {
    return false;
  }
}

/** Returns whether the request's token has `role`, and if so sets `request.identity`. */
export function tryAuthenticate({ context, request }: HttpCall, role: RequiredRole): boolean {
  try {
    authenticateRequest(context, request, tokenOf(request), role, undefined);
    return true;
  } catch (thrown) {
    if (thrown instanceof QueueError) return false;
    throw thrown;
  }
}

/**
 * Sets and returns `request.identity`.
 * @throws QueueError unauthenticated, permission_denied, rate_limited
 */
function authenticateRequest(
  context: HttpContext,
  request: FastifyRequest,
  token: string | null,
  role: RequiredRole,
  scope: Scope | undefined,
  bytes = Number(request.headers["content-length"]) || 0,
): Identity {
  const { authenticator, rates } = context.deps;
  const { socket } = request.raw;
  rates?.admitAddress(request.ip, bytes);
  const identity = authenticator.authenticate(token, role, socket);
  context.deps.connectionTable.of(socket).identify(identity);
  rates?.admitClient(identity, bytes);
  if (scope !== undefined && !identity.can(scope)) {
    throw new QueueError("permission_denied", `the token has no scope ${scope}`);
  }
  request.identity = identity;
  return identity;
}
