/** Generates the OpenAPI 3.1 document from the route declarations. */

import type Type from "typebox";
import { identityRoles } from "../../../common/api/schemas/cluster.ts";
import { errorSchema } from "../../../common/api/schemas/common.ts";
import { durationPattern, isDurationName } from "../../../common/base/task/duration.ts";
import type { TokenRole } from "../../auth/token-entries.ts";
import type { HttpRoute, ResponseFormat } from "./route.ts";

const introduction = `QuorumQ is a durable task queue. In a request, \`null\` for an optional field means that the field is
absent, and a number of seconds may be written as a duration such as "5m" or "1h30m".
Send the token as \`Authorization: Bearer <token>\`; a node without tokens requires none.`;

const roleGroups: Readonly<Record<string, readonly TokenRole[]>> = {
  any: ["producer", "worker", "admin"],
  known: identityRoles,
  monitor: ["operator", "monitor"],
};

/** Returns the document as JSON. */
export function createOpenApi(routes: readonly HttpRoute[], version: string): string {
  const paths: Record<string, object> = {};
  for (const route of routes) {
    const [method = "", pattern = ""] = route.endpoint.split(" ");
    const path = pattern.replace(/:(\w+)/gu, "{$1}");
    paths[path] = {
      ...(route.mount === "root" && { servers: [{ url: "/", description: "Without a prefix" }] }),
      ...(route.mount === "codeq" && {
        servers: [{ url: "/v1/codeq", description: "For codeQ's clients" }],
      }),
      ...paths[path],
      [method.toLowerCase()]: operationOf(route),
    };
  }
  const error = (description: string) => ({ description, ...contentOf(errorSchema) });
  const responses = {
    Rejected: error("The request was rejected; `code` gives the reason"),
    Failed: error("The node cannot handle the request now; see `code` and Retry-After"),
    Redirect: error("Another node leads the shard; Location has its URL"),
  };
  const schemas: Record<string, unknown> = {};
  return JSON.stringify({
    openapi: "3.1.0",
    info: {
      title: "QuorumQ",
      version,
      description: introduction,
      license: { name: "Apache-2.0", identifier: "Apache-2.0" },
    },
    servers: [{ url: "/v1" }],
    tags: [...new Set(routes.map(({ tag }) => tag))],
    security: [{ token: [] }, {}],
    paths: extractComponents(paths, schemas),
    components: {
      responses: extractComponents(responses, schemas),
      schemas,
      securitySchemes: { token: { type: "http", scheme: "bearer" } },
    },
  });
}

/** Returns a copy of `value` in which each titled schema is a reference into `components`. */
function extractComponents(value: unknown, components: Record<string, unknown>): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map((one) => extractComponents(one, components));
  const entries = Object.entries(value).map(([key, one]) => [
    key,
    extractComponents(one, components),
  ]);
  const copy = Object.fromEntries(entries);
  const { title, ...schema } = copy;
  if (typeof title !== "string" || schema.type !== "object") return copy;
  components[title] = schema;
  return { $ref: `#/components/schemas/${title}` };
}

function operationOf(route: HttpRoute) {
  const { role, anyOf, body, response, alternative } = route;
  const [status, format, description] = response;
  const responses: Record<string, object> = { [status]: { description, ...contentOf(format) } };
  if (alternative) {
    const [other, description] = alternative;
    responses[other] = { description, ...contentOf(other === 204 ? null : format) };
  }
  responses["4XX"] = { $ref: "#/components/responses/Rejected" };
  if (role !== "none") {
    if (body) responses["307"] = { $ref: "#/components/responses/Redirect" };
    responses["5XX"] = { $ref: "#/components/responses/Failed" };
  }
  const roles = anyOf?.roles ?? roleGroups[role] ?? [role];
  const parameters = parametersOf(route);
  return {
    operationId: route.id,
    tags: [route.tag.name],
    summary: route.summary,
    ...(role === "none"
      ? { security: [] }
      : { description: `Requires the role ${roles.join(" or ")}.`, "x-roles": roles }),
    "x-scope": anyOf?.workerScope ?? route.scope,
    "x-queues": route.queues,
    ...(parameters.length > 0 && { parameters }),
    ...(body && { requestBody: requestBodyOf(route, body) }),
    responses,
  };
}

function contentOf(format: ResponseFormat) {
  if (format === null) return {};
  if (typeof format !== "string") return { content: { "application/json": { schema: format } } };
  const binary = format.startsWith("text/") ? {} : { contentMediaType: format };
  return { content: { [format]: { schema: { type: "string", ...binary } } } };
}

function requestBodyOf({ item, example = {} }: HttpRoute, body: Type.TObject) {
  const fields = Object.entries(body.properties).map(([name, field]) => [
    name,
    item && "items" in field ? { ...field, items: item } : field,
  ]);
  const schema = allowingNull({ ...body, properties: Object.fromEntries(fields) });
  return {
    required: body.required?.length > 0,
    content: { "application/json": { schema, example } },
  };
}

interface RequestSchema {
  readonly type?: unknown;
  readonly enum?: readonly unknown[];
  readonly items?: RequestSchema;
  readonly properties?: Readonly<Record<string, RequestSchema>>;
  readonly required?: readonly string[];
}

/** Returns a copy in which optional fields may be null. The JSON reader drops those. */
function allowingNull(schema: RequestSchema, isOptional = false): RequestSchema {
  const { type, items, properties, required = [] } = schema;
  const fields = Object.entries(properties ?? {}).map(([name, field]) => [
    name,
    allowingNull(allowingDuration(name, field), !required.includes(name)),
  ]);
  return {
    ...schema,
    ...(isOptional && type !== undefined && { type: [type, "null"].flat() }),
    ...(isOptional && schema.enum && { enum: [...schema.enum, null] }),
    ...(items && { items: allowingNull(items) }),
    ...(properties && { properties: Object.fromEntries(fields) }),
  };
}

/** Returns a schema that also allows a string such as "5m", if the field holds a duration. */
function allowingDuration(name: string, schema: RequestSchema) {
  if (!isDurationName(name)) return schema;
  return { ...schema, type: [schema.type, "string"], pattern: durationPattern };
}

function parametersOf({ pathSchemas, query = {}, headers = {} }: HttpRoute) {
  const describe = (location: string, parameters: object) =>
    Object.entries(parameters).map(([name, { description, required, ...schema }]) => {
      const isRequired = location === "path" || required;
      return {
        name,
        in: location,
        description,
        schema: allowingDuration(name, schema),
        required: isRequired,
      };
    });
  return [
    ...describe("path", pathSchemas),
    ...describe("query", query),
    ...describe("header", headers),
  ];
}
