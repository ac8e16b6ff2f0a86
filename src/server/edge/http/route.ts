/**
 * Route declarations. A route is described once, next to its handler. Its registration and request
 * validation (routing.ts), the build's precompiled validators (schema-compiler.ts) and the OpenAPI
 * document (openapi.ts) are all derived from that declaration, and so are its rights (authorize.ts).
 */

import type {
  FastifyReply,
  FastifyRequest,
  onRequestHookHandler,
  preValidationHookHandler,
  RouteOptions,
} from "fastify";
import type Type from "typebox";
import type { Dialect } from "../../../common/api/schemas/common.ts";
import { assert, present } from "../../../common/base/assert.ts";
import type { QueueError } from "../../../common/base/errors.ts";
import type { Identity, RequiredRole, Scope } from "../../auth/authenticator.ts";
import type { TokenRole } from "../../auth/token-entries.ts";
import type { MissingShards } from "../../router/shard-survey.ts";
import type { WriteTracker } from "../../router/write-tracker.ts";
import { codeqOperations, rootOperations } from "./codeq/operations.ts";
import type { HttpContext, HttpDeps } from "./context.ts";
import { eachItem, type NamedField, namedFieldsOf } from "./named-fields.ts";
import type { TaskSerializer } from "./task-json.ts";

/** A section of the OpenAPI document. */
export interface RouteTag {
  readonly name: string;
  readonly description: string;
}

/** The sections that several files add routes to. */
export const routeTags = {
  tasks: { name: "tasks", description: "Create and inspect tasks" },
  workers: { name: "workers", description: "Claim tasks under a lease and settle them" },
  admin: { name: "admin", description: "Manage the queues of the token's tenant" },
  coordination: {
    name: "elections",
    description: "Leader election and resource ownership, with fencing tokens",
  },
} as const;

/** The prefixes under which a route has its native names, by its `mount`. */
const mountPrefixes = { api: ["/v1"], root: [""], codeq: [] } as const;

/** Returns the paths at which a route is served, each with its dialect. */
export function pathsOf({ endpoint, mount = "api" }: RouteSpec): [url: string, Dialect][] {
  const path = endpoint.slice(endpoint.indexOf(" ") + 1);
  const paths = mountPrefixes[mount].map((prefix): [string, Dialect] => [prefix + path, "v1"]);
  const operation = codeqOperations[endpoint];
  if (operation) paths.push([`/v1/codeq${operation.path ?? path}`, "codeq"]);
  if (rootOperations[endpoint]) paths.push([path, "codeq"]);
  return paths;
}

/** The rights that an admin needs to change something. */
export const adminWrite = { role: "admin", scope: "codeq:admin" } as const;

/** A response body that is already serialized, because it embeds payloads verbatim. */
export class JsonText {
  readonly text: string | Buffer;

  constructor(text: string | Buffer) {
    this.text = text;
  }
}

/** The response to a request with a binary body. */
export class BinaryResponse {
  readonly bytes: Buffer;

  constructor(bytes: Buffer) {
    this.bytes = bytes;
  }
}

/** A request that has passed authentication and validation. */
export interface HttpCall<Service = unknown, Body = unknown, Parameter extends string = never> {
  readonly context: HttpContext;
  readonly deps: HttpDeps;
  readonly route: RouteSpec & { readonly named: NamedFields };
  readonly identity: Identity;
  readonly tenant: string;
  readonly dialect: Dialect;
  readonly json: TaskSerializer;
  readonly request: FastifyRequest;
  readonly reply: FastifyReply;

  /** The service of the feature that declares the route. */
  readonly service: Service;
  readonly body: Body;

  /** The commands that `deps` and `service` have submitted. Absent with GET and with `respond`. */
  readonly writes?: WriteTracker;

  /**
   * Collects the shards that the response lacks. Present if its schema has `missingShards`, except in
   * codeQ's dialect, whose clients would take a partial response for a complete one.
   */
  readonly missing?: MissingShards;

  /** The declared query parameters, as they were sent. */
  readonly query: Readonly<Partial<Record<Parameter, string>>>;

  /** With `skipsDenied`: the items that were removed from the body; see `inRequestOrder`. */
  readonly denied?: readonly DeniedItem[];
}

export interface DeniedItem {
  /** The item's position in the request. */
  readonly index: number;
  readonly item: Readonly<Record<string, string>>;
  readonly error: QueueError;
}

/** Roles of which a token needs one. */
export interface AlternativeRoles {
  readonly roles: readonly TokenRole[];
  /** The scope that the token needs for the role `worker` to count. */
  readonly workerScope?: Scope;
}

/** The access to a route that stops, resumes or deletes work which a producer has started. */
export const producerOrAdmin = { role: "any", anyOf: { roles: ["producer", "admin"] } } as const;

/**
 * Reads the stored object that a path parameter names.
 * @throws QueueError not_found, also if the token does not allow the object's queues
 */
type Lookup<Service = unknown> = (call: HttpCall<Service>) => Promise<unknown>;

/** A path parameter that names a stored object. */
interface StoredObject<Service = unknown> {
  readonly schema: Type.TString;
  readonly lookup: Lookup<Service>;
}

type PathParameters<Service = unknown> = Readonly<
  Record<string, Type.TString | StoredObject<Service>>
>;

/** The fields of a request that name something, by location. */
export interface NamedFields
  extends Readonly<Record<"path" | "query" | "header" | "body" | "item", readonly NamedField[]>> {
  readonly lookups: readonly Lookup[];
  /** The field that may name `$webhook`. */
  readonly managedQueue: { readonly in: "path" | "query" | "body"; readonly name: string } | null;
}

/** The schema of a JSON response, the media type of any other, or null for no documented body. */
export type ResponseFormat = Type.TSchema | string | null;

export interface RouteSpec<
  Body extends Type.TObject = Type.TObject,
  Parameter extends string = string,
  Format extends ResponseFormat = ResponseFormat,
> {
  /** The OpenAPI operation ID. */
  readonly id: string;

  /** The method and the path, with parameters written as `:name`. */
  readonly endpoint: `${"GET" | "POST" | "PUT" | "DELETE"} /${string}`;
  readonly summary: string;

  /** Where the path is mounted, if not under /v1. codeq/operations.ts adds /v1/codeq. */
  readonly mount?: keyof typeof mountPrefixes;

  /** The role that the token needs; with "none", no token is required. */
  readonly role: RequiredRole | "none";
  readonly scope?: Scope;

  /** Narrows `role`. The handler gets the queues of only the token's entries with these roles. */
  readonly anyOf?: AlternativeRoles;

  /**
   * What the route means for a token that is restricted to some queues. Required unless the path
   * names the object, or the role does not belong to a tenant.
   * - `named`: a required field names every object that the request affects.
   * - `allowed`: the handler confines itself to `identity.queues`.
   * - `all`: the token is rejected.
   * - `none`: the route involves no queue.
   */
  readonly queues?: "named" | "allowed" | "all" | "none";

  /**
   * Items of the body's list that the token may not name are removed, unless all are. A process
   * renews all its leases in one request, and a forbidden one must not cost it the others.
   */
  readonly skipsDenied?: true;

  /** The body needs rights only for what it changes; the handler calls `checkChangedFields`. */
  readonly replacesSettings?: true;

  /** The kind of task link that can replace a token (links.ts). */
  readonly link?: "task" | "events";

  /** Query parameters of a route without a body. The handler validates their values. */
  readonly query?: Readonly<Record<Parameter, object>>;

  /** Parameters that reach the handler even if they are empty or repeated (joined by commas). */
  readonly rawQuery?: readonly string[];

  /** Accepts undeclared query parameters, which `v1` otherwise rejects. */
  readonly ignoresUnknownQuery?: true;

  /** Request headers that the handler reads and validates. */
  readonly headers?: Readonly<Record<string, object>>;

  readonly body?: Body;
  readonly example?: object;

  /** The schema of the items of the body's untyped list, which the handler checks: `parseItem`. */
  readonly item?: object;

  /** For a body whose lists and objects nest deeply: the fields that stay bytes, at any depth. */
  readonly nestedRawFields?: readonly string[];

  /** Whether the body may be binary, or a stream of such (common/api/binary). It needs `nestedRawFields`. */
  readonly acceptsBinary?: true;

  /** Whether an empty body is rejected. Default: true if the body has a required field. */
  readonly requiresBody?: boolean;

  /**
   * Maximum body size: bytes, or enough for the largest payload or result. A route with an `item`
   * accepts `limits.bodyBytes`, and this size if the batch has only one item.
   */
  readonly bodyBytes?: number | "payload" | "result";

  readonly response: readonly [status: number, format: Format, description: string];

  /** A second status that the handler may set. Except for 204, it has the same format. */
  readonly alternative?: readonly [status: number, description: string];
}

type DeepReadonly<T> = T extends object ? { readonly [K in keyof T]: DeepReadonly<T[K]> } : T;

/** The value that a response schema describes. */
export type ResponseOf<Schema extends Type.TSchema> = DeepReadonly<Type.Static<Schema>>;

type Handler<Call, Format> =
  | {
      /** Returns the response body. Whatever it throws becomes an error response. */
      handle(
        call: Call,
      ): Promise<
        Format extends object
          ? ResponseOf<Format> | JsonText | BinaryResponse
          : JsonText | undefined
      >;
    }
  | {
      /**
       * Sends the response itself: for streams, and for hot routes that cannot afford a promise. Its
       * writes are not tracked, so an error that follows one must go through `errorAfterWrite`.
       */
      respond(call: Call): void;
    };

export interface HttpRoute<Service = unknown> extends RouteSpec {
  readonly tag: RouteTag;
  readonly named: NamedFields;
  /** The schemas of the path parameters. */
  readonly pathSchemas: Readonly<Record<string, object>>;
  handle?(call: HttpCall<Service>): Promise<unknown>;
  respond?(call: HttpCall<Service>): void;
}

/** What Fastify runs for a route, at whichever path. */
export interface RouteHooks extends Omit<RouteOptions, "url"> {
  readonly onRequest: onRequestHookHandler;
  readonly preValidation?: preValidationHookHandler;
}

/** The routes of a feature. Their handlers receive the service with the same name. */
export interface HttpRouteGroup {
  readonly name: string;
  readonly routes?: readonly HttpRoute[];
  /** Whether the routes never redirect. */
  readonly forwards?: boolean;
}

/** Makes the compiler reject a route that does not say what it means for a restricted token. */
type RestrictionDeclared =
  | { readonly queues: string }
  | { readonly endpoint: `${string}/:${string}` }
  | { readonly role: (typeof clusterRoles)[number] };

const clusterRoles = ["none", "known", "operator", "monitor"] as const;

/**
 * Returns a function that declares routes under `tag` and infers the types of their handlers. That
 * function throws InvariantError if a route leaves a right undeclared.
 * @param parameters - all path parameters of these routes
 */
export function routeFactory<Service = unknown>(
  tag: RouteTag,
  parameters: PathParameters<Service> = {},
) {
  return <
    Body extends Type.TObject,
    Format extends ResponseFormat,
    Parameter extends string = never,
  >(
    route: RouteSpec<Body, Parameter, Format> &
      NoInfer<
        RestrictionDeclared & Handler<HttpCall<Service, Type.Static<Body>, Parameter>, Format>
      >,
  ) => {
    const rights = declaredRights(route, parameters as PathParameters);
    return { ...route, tag, ...rights } as unknown as HttpRoute<Service>;
  };
}

function declaredRights(route: RouteSpec, parameters: PathParameters) {
  const { endpoint, query = {}, headers = {}, body, item } = route;
  const pathSchemas: Record<string, object> = {};
  const lookups: Lookup[] = [];
  for (const [, name = ""] of endpoint.matchAll(/:(\w+)/gu)) {
    const declared = present(parameters[name], `the schema of :${name} in ${endpoint}`);
    pathSchemas[name] = "lookup" in declared ? declared.schema : declared;
    if ("lookup" in declared) lookups.push(declared.lookup);
  }
  const lowerCased = Object.entries(headers).map(([name, one]) => [name.toLowerCase(), one]);
  const fieldsOf = (properties: object, required: string[] = []) =>
    namedFieldsOf({ properties, required }, endpoint);
  const fields = {
    path: fieldsOf(pathSchemas, Object.keys(pathSchemas)),
    query: fieldsOf(query),
    header: fieldsOf(Object.fromEntries(lowerCased)),
    body: body ? namedFieldsOf(body, endpoint) : [],
    item: item ? namedFieldsOf(item, endpoint) : [],
  };
  const [managedQueue = null] = (["path", "query", "body"] as const).flatMap((location) =>
    fields[location]
      .filter(({ reference }) => reference === "managedQueue")
      .map(({ path: [name = ""] }) => ({ in: location, name })),
  );
  assertEnforceable(route, Object.values(fields).flat(), lookups.length);
  return { pathSchemas, named: { ...fields, lookups, managedQueue } };
}

function assertEnforceable(route: RouteSpec, fields: readonly NamedField[], lookups: number): void {
  const { endpoint, role, queues = "named", skipsDenied } = route;
  const stored = fields.filter(({ right }) => right === "lookup");
  assert(
    stored.length === lookups,
    "a stored object is named in the path, with a lookup",
    endpoint,
  );
  const isNamed = fields.some(({ isRequired }) => isRequired);
  const isDeclared = queues !== "named" || isNamed || clusterRoles.some((one) => one === role);
  assert(isDeclared, "a route that names no object declares `queues`", endpoint);
  const isList = fields.length === 1 && fields[0]?.path[1] === eachItem;
  assert(!skipsDenied || isList, "`skipsDenied` needs one list of items with one name", endpoint);
}
