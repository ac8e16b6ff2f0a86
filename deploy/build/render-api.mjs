/**
 * Renders an OpenAPI document as the TypeScript files that generate.mjs describes.
 *
 * The types describe values as an application sees them. In a request, a duration may be a string
 * such as "5m" and a time may be a Date. A record also has the fields that the SDK adds.
 */

const header = "// Generated from the OpenAPI document by `npm run generate`. Do not edit.\n";

/** Returns the text of each file by its name. */
export function renderApi(document) {
  const { schemas } = document.components;
  const operations = operationsOf(document);
  const table = (describe) =>
    `{\n${operations.map((one) => `  ${one.id}: ${JSON.stringify(describe(one))},\n`).join("")}}`;
  return {
    "types.ts": `${header}
import type { Duration, TimeInput } from "../../base/task/duration.ts";

${declarationsOf(operations, schemas).join("\n\n")}
`,
    "operations.ts": `${header}
import type { HttpOperation } from "../operation.ts";
import type * as types from "./types.ts";

export interface Operations {
${operations.map(signatureOf).join("\n")}
}

export const operations: Readonly<Record<keyof Operations, HttpOperation>> = ${table(routeOf)};
`,
    "fields.ts": `${header}
import type { RequestFields } from "../operation.ts";
import type { Operations } from "./operations.ts";

export const requestFields: Readonly<Record<keyof Operations, RequestFields>> = ${table(fieldsOf)};
`,
  };
}

/** Returns the operations. The `request` of each is the schema of its body, or of its query. */
function operationsOf({ paths, servers, components }) {
  const jsonOf = (message) => message?.content?.["application/json"]?.schema;
  const resolve = (schema) => (schema?.$ref ? components.schemas[titleOf(schema)] : schema);
  return Object.entries(paths).flatMap(([path, { servers: own = servers, ...methods }]) =>
    Object.entries(methods).map(([method, operation]) => {
      const { operationId: id, summary, parameters = [], requestBody, responses } = operation;
      const body = jsonOf(requestBody);
      const response = jsonOf(responses[Object.keys(responses)[0]]);
      return {
        id,
        summary,
        method: method.toUpperCase(),
        path: own[0].url.replace(/\/$/, "") + path,
        hasBody: body !== undefined,
        request: resolve(body) ?? queryOf(parameters),
        response,
        record: resolve(response),
        mayBeEmpty: "204" in responses,
      };
    }),
  );
}

function queryOf(parameters) {
  const query = parameters.filter((parameter) => parameter.in === "query");
  const fields = query.map(({ name, description, schema }) => [name, { ...schema, description }]);
  const required = query.filter((parameter) => parameter.required).map(({ name }) => name);
  return { type: "object", properties: Object.fromEntries(fields), required };
}

const titleOf = ({ $ref }) => $ref.split("/").at(-1);
const requestNameOf = (name) => `${name[0].toUpperCase()}${name.slice(1)}Request`;
const hasFields = ({ properties }) => Object.keys(properties).length > 0;

/** Returns what a field holds: its JSON type, or `duration`, `time`, `choice` or `json`. */
function kindOf({ type = "json", format, enum: choices }) {
  const types = [type].flat().filter((one) => one !== "null");
  if (choices) return "choice";
  if (format === "date-time") return "time";
  // Only a number of seconds may also be a string.
  return types.length > 1 ? "duration" : types[0];
}

function routeOf({ method, path, hasBody, request: { properties }, record }) {
  const fields = Object.keys(properties);
  const times = fields.filter(
    (name) => kindOf(properties[name].items ?? properties[name]) === "time",
  );
  const stored = method === "PUT" ? (record?.required ?? []) : [];
  const readOnly = stored.filter((name) => !fields.includes(name));
  return { method, path, hasBody, fields, times, readOnly };
}

function fieldsOf({ request: { properties, required = [] } }) {
  const fields = Object.entries(properties).map(([name, schema]) => {
    const value = schema.items ?? schema;
    const field = {
      kind: value.$ref ? "object" : kindOf(value),
      description: schema.description ?? "",
      isRequired: required.includes(name),
      isList: schema.items !== undefined,
      isWhole: [value.type].flat().includes("integer"),
      choices: value.enum?.filter((choice) => choice !== null),
      minimum: value.minimum,
      maximum: value.maximum,
    };
    return [name, field];
  });
  return Object.fromEntries(fields);
}

function signatureOf({ id, request, response, mayBeEmpty }) {
  const input = hasFields(request) ? `types.${requestNameOf(id)}` : "Record<never, never>";
  const record = response?.$ref ? `types.${titleOf(response)}Record` : "unknown";
  return `  ${id}: { request: ${input}; response: ${record}${mayBeEmpty ? " | null" : ""} };`;
}

/** Returns the interfaces of the operations, and of the objects that those refer to. */
function declarationsOf(operations, schemas) {
  const declared = new Map();
  const declare = (name, schema, isRequest) => {
    if (!declared.has(name)) declared.set(name, { schema, isRequest, uses: [] });
    return name;
  };
  const nameOf = (reference, isRequest) => {
    const title = titleOf(reference);
    return declare(isRequest ? requestNameOf(title) : `${title}Record`, schemas[title], isRequest);
  };
  for (const { id, summary, method, path, request, response } of operations) {
    const use = `\`${method} ${path}\``;
    if (response?.$ref) declared.get(nameOf(response, false)).uses.push(use);
    if (!hasFields(request)) continue;
    declare(requestNameOf(id), { ...request, description: `${summary}: ${use}` }, true);
  }
  const declarations = [];
  // Rendering a type declares those that it refers to, and the loop then reaches them too.
  for (const [name, { schema, isRequest, uses }] of declared) {
    const text = schema.description ?? (uses[0] && `The response to ${uses.join(", ")}`);
    const members = membersOf(schema, { isRequest, nameOf, indent: "" });
    declarations.push(`${commentOf({ description: text }, "")}export interface ${name} ${members}`);
  }
  return declarations;
}

function typeOf(schema, context) {
  const { $ref, anyOf, allOf, items, properties, additionalProperties: values } = schema;
  if ($ref) return context.nameOf(schema, context.isRequest);
  if (anyOf) return anyOf.map((one) => typeOf(one, context)).join(" | ");
  if (allOf) return `(${allOf.map((one) => typeOf(one, context)).join(" & ")})`;
  if (schema.type === "null") return "null";
  const kind = kindOf(schema);
  switch (kind) {
    case "choice":
      return schema.enum.flatMap((one) => (one === null ? [] : JSON.stringify(one))).join(" | ");
    case "array":
      return `readonly (${typeOf(items, context)})[]`;
    case "object":
      if (properties && hasFields(schema)) return membersOf(schema, context);
      return `{ readonly [name: string]: ${values ? typeOf(values, context) : "unknown"} }`;
    case "time":
      return context.isRequest ? "TimeInput" : "string";
    default:
      return { duration: "Duration", integer: "number", json: "unknown" }[kind] ?? kind;
  }
}

function membersOf({ properties, required = [] }, context) {
  const indent = `${context.indent}  `;
  const fields = context.isRequest ? properties : { ...properties, ...addedBySdk(properties) };
  const members = Object.entries(fields).map(([name, schema]) => {
    let type = typeOf(schema, { ...context, indent });
    if (context.isRequest && name === "leaseToken") type += " | number";
    const isOptional = !required.includes(name);
    if (isOptional && context.isRequest) type += " | undefined";
    const member = `${name}${isOptional ? "?" : ""}: ${type}`;
    return `${commentOf(schema, indent)}${indent}readonly ${member};\n`;
  });
  return `{\n${members.join("")}${context.indent}}`;
}

/** Returns the schemas of the fields that the SDK adds to a record with these properties. */
function addedBySdk(properties) {
  const added = {};
  // The SDK does not scan the entries of an event log.
  if ("operation" in properties) return added;
  const add = (name, text) => {
    added[name] = { type: "string", description: `Added by the SDK: ${text}` };
  };
  for (const name of ["payload", "result"]) {
    if (properties[name] === undefined || typeof properties[name].type === "string") continue;
    if (properties[name].$ref || properties[name].anyOf) continue;
    add(`${name}Text`, `the exact JSON of \`${name}\`, in which numbers beyond 2^53 are rounded`);
  }
  const isTask = "id" in properties && "maxAttempts" in properties;
  if (isTask) add("cluster", "the cluster that holds the task, if the client uses several");
  return added;
}

/** Returns the docstring of a schema: its description, followed by its bounds. */
function commentOf({ description, minimum, maximum, maxLength, maxItems, default: value }, indent) {
  if (!description) return "";
  const sentences = [
    description.replace(/\.$/, ""),
    maximum !== undefined && `Range: ${minimum ?? 0}..${maximum}`,
    maxLength !== undefined && `At most ${maxLength} characters`,
    maxItems !== undefined && `At most ${maxItems} items`,
    value !== undefined && `Default: ${value}`,
  ];
  // In a docstring, @ starts a tag.
  const text = sentences
    .filter(Boolean)
    .join(". ")
    .replace(/ (@\w+)/g, " `$1`");
  return `${indent}/** ${text.replaceAll("*/", "*\\/")}. */\n`;
}
