/**
 * The step between validation and the handler that enforces a route's declared rights (route.ts):
 * those of the route as a whole, and those of each field that names something (server/auth/rights.ts). The
 * items of a batch pass the same check in `parseItem`.
 */
import type { FastifyRequest } from "fastify";
import { QueueError } from "../../../common/base/errors.ts";
import { systemTenant, webhookQueue } from "../../../common/base/webhooks.ts";
import type { Identity, RequiredRole } from "../../auth/authenticator.ts";
import { tokenOfSocket } from "../../auth/client-certificate.ts";
import { checkNamedFields, denialOf, type NamedField } from "./named-fields.ts";
import { bearerToken } from "./request-hooks.ts";
import type { AlternativeRoles, DeniedItem, HttpCall } from "./route.ts";
import { fieldError } from "./validation.ts";

type Values = Record<string, unknown>;

/**
 * Checks everything that needs no read.
 * @returns the call as the handler must see it
 * @throws QueueError permission_denied, invalid_argument
 */
export function authorize(sent: HttpCall): HttpCall {
  const { route, request } = sent;
  const { named } = route;
  let call = sent;
  if (route.anyOf) call = { ...call, identity: identityInAny(call, route.anyOf) };
  if (route.queues === "all" && call.identity.queues !== null) {
    throw new QueueError("permission_denied", "this route needs a token for all queues");
  }
  checkPatterns(named.path, request.params as Values);
  checkPatterns(named.query, call.query);
  call = resolveWebhookQueue(call);
  const { identity } = call;
  checkNamedFields(identity, named.path, request.params);
  checkNamedFields(identity, named.query, call.query);
  checkNamedFields(identity, named.header, request.headers);
  if (route.replacesSettings) return call;
  if (route.skipsDenied && identity.queues !== null) call = withoutDeniedItems(call);
  checkNamedFields(identity, named.body, call.body);
  return call;
}

/**
 * Reads the stored objects that the path names, if the token is restricted to some queues.
 * @returns null if there is nothing to read
 * @throws (rejects) QueueError not_found
 */
export function lookUpObjects(call: HttpCall): Promise<unknown> | null {
  const { lookups } = call.route.named;
  if (call.identity.queues === null || lookups.length === 0) return null;
  return Promise.all(lookups.map(async (lookup) => lookup(call)));
}

const patterns = new Map<string, RegExp>();

/** Validates names in the path and the query, which no schema validator sees. */
function checkPatterns(fields: readonly NamedField[], values: Readonly<Values>): void {
  for (const { path, pattern } of fields) {
    const name = path[0] as string;
    if (pattern === undefined || values[name] === undefined) continue;
    if (!patterns.has(pattern)) patterns.set(pattern, new RegExp(pattern, "u"));
    if (patterns.get(pattern)?.test(values[name] as string)) continue;
    throw fieldError(name, `must match pattern "${pattern}"`);
  }
}

/**
 * `$webhook` is the name under which an admin sees the tenant's webhook deliveries as a queue. They
 * are stored as tasks of the system tenant, in a queue named after the client's tenant. This is the
 * only way in which a request acts as the system tenant.
 */
function resolveWebhookQueue(call: HttpCall): HttpCall {
  const { request, route, identity } = call;
  const { managedQueue } = route.named;
  if (managedQueue) {
    const values = { path: request.params, query: call.query, body: call.body }[managedQueue.in];
    if ((values as Values)[managedQueue.name] === webhookQueue) {
      if (!isTenantAdmin(call)) {
        const message = `${webhookQueue} needs an admin token for all queues`;
        throw new QueueError("permission_denied", message);
      }
      (values as Values)[managedQueue.name] = identity.tenant;
      const mapped = derive(identity, systemTenant, new Set([identity.tenant]));
      return { ...call, identity: mapped, tenant: systemTenant };
    }
  }
  // Ignoring it, as codeQ's dialect ignores unknown parameters, would affect ordinary queues.
  if ((request.query as Values)["queue"] !== webhookQueue) return call;
  throw fieldError("queue", `must not be ${webhookQueue} in the query of this route`);
}

/** Returns whether the caller is an admin of all queues of the tenant. */
export function isTenantAdmin(call: HttpCall): boolean {
  // The queues of `call.identity` may be those of the token's other entries.
  return call.identity.hasRole("admin") && identityAs(call, "admin")?.queues === null;
}

function derive(identity: Identity, tenant: string, queues: Identity["queues"]): Identity {
  return Object.create(identity, { tenant: { value: tenant }, queues: { value: queues } });
}

/**
 * Returns the caller with the queues of only those entries of its token that have one of the roles.
 * @throws QueueError permission_denied if there is none
 */
export function identityInAny(call: HttpCall, { roles, workerScope }: AlternativeRoles): Identity {
  const entries = roles.flatMap((role) => {
    const entry = identityAs(call, role);
    return entry && (role !== "worker" || !workerScope || entry.can(workerScope)) ? [entry] : [];
  });
  const [first] = entries;
  if (!first) {
    const scope = workerScope ? `; a worker needs the scope ${workerScope}` : "";
    throw new QueueError(
      "permission_denied",
      `the token has no role ${roles.join(" or ")}${scope}`,
    );
  }
  const isUnrestricted = entries.some(({ queues }) => queues === null);
  const queues = isUnrestricted ? null : new Set(entries.flatMap((one) => [...(one.queues ?? [])]));
  return derive(first, first.tenant, queues);
}

/** Returns the identity of the request's token in another role, or null if it lacks that role. */
export function identityAs({ context, request }: HttpCall, role: RequiredRole): Identity | null {
  try {
    return context.deps.authenticator.authenticate(tokenOf(request), role, request.raw.socket);
  } catch (thrown) {
    if (thrown instanceof QueueError && thrown.code === "permission_denied") return null;
    throw thrown;
  }
}

export function tokenOf(request: FastifyRequest): string | null {
  return bearerToken(request) ?? tokenOfSocket(request.raw.socket);
}

/** Removes the items that the token does not allow from the body's list, unless that is all of them. */
function withoutDeniedItems(call: HttpCall): HttpCall {
  const [field] = call.route.named.body as [NamedField];
  const [list = "", , name = ""] = field.path;
  const body = call.body as Readonly<Record<string, readonly Readonly<Record<string, string>>[]>>;
  const denied: DeniedItem[] = [];
  const permitted = (body[list] ?? []).filter((item, index) => {
    const error = denialOf(call.identity, field, item[name] as string, `${list}[${index}].${name}`);
    if (error) denied.push({ index, item, error });
    return !error;
  });
  return permitted.length === 0 ? call : { ...call, body: { ...body, [list]: permitted }, denied };
}

/** Merges the results of the permitted items with those of the denied ones, in request order. */
export function inRequestOrder<Result>(
  { denied = [] }: HttpCall,
  results: readonly Result[],
  resultOf: (item: DeniedItem["item"], error: QueueError) => Result,
): Result[] {
  const all = [...results];
  for (const { index, item, error } of denied) all.splice(index, 0, resultOf(item, error));
  return all;
}
