/** Builds the bodies and paths of HTTP requests. */

import { type Operations, operations } from "../../../common/api/generated/operations.ts";
import type { Random } from "../../../common/base/effects.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { isUint8Array } from "../host.ts";
import { timeInputMs } from "../producer/create-input.ts";
import { valueJson } from "../values/encoding.ts";
import type { TimeInput } from "./types/common.ts";

/** The fields that hold the application's data, which follows the rules of `JSON.stringify`. */
export const dataFields: ReadonlySet<string> = new Set([
  "payload",
  "result",
  "attributes",
  "eventData",
  "data",
]);

/**
 * Serializes the fields of a request. JSON would turn NaN and Infinity into null, which means unset.
 * @throws QuorumQError invalid_argument for a number that is not finite
 */
export function jsonOfFields(fields: object): string {
  const json = JSON.stringify(fields);
  if (json.includes("null")) checkFinite(fields, "");
  return json;
}

function checkFinite(value: unknown, field: string): void {
  if (typeof value === "number" && !Number.isFinite(value)) {
    const message = `${field}: must be a finite number, not ${value}`;
    throw new QuorumQError("invalid_argument", message, { field });
  }
  if (typeof value !== "object" || value === null) return;
  for (const [name, inner] of Object.entries(value)) {
    if (Array.isArray(value)) checkFinite(inner, `${field}[${name}]`);
    else if (!dataFields.has(name)) checkFinite(inner, field === "" ? name : `${field}.${name}`);
  }
}

/** Serializes `fields`, omitting undefined ones, and appends a field that is already JSON. */
export function withJsonField(fields: object, name: string, json: string | undefined): string {
  const object = jsonOfFields(fields);
  if (json === undefined) return object;
  return `${object.slice(0, -1)}${object === "{}" ? "" : ","}"${name}":${json}}`;
}

/**
 * Serializes `fields` with a payload or result. A Uint8Array must hold JSON and is sent verbatim.
 * @throws QuorumQError invalid_argument if the value could not come back equal
 */
export function withValue(fields: object, name: "payload" | "result", value: unknown): string {
  return withJsonField(fields, name, value === undefined ? undefined : jsonOfValue(name, value));
}

/** Returns the JSON of a payload or result. See `withValue`. */
export function jsonOfValue(name: "payload" | "result", value: unknown): string {
  if (!isUint8Array(value)) return valueJson(value, name);
  const json = jsonOfBytes(value);
  if (json === null) throw invalidArgument(`${name}: over HTTP bytes must be JSON`);
  return json;
}

const strictUtf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Returns the text of the bytes, or null if it is not JSON. */
export function jsonOfBytes(bytes: Uint8Array): string | null {
  try {
    const json = strictUtf8.decode(bytes);
    // Bytes that parse as a single value cannot inject fields into the enclosing object.
    JSON.parse(json);
    return json;
  } catch {
    return null;
  }
}

/** Returns a random id of `size` bytes. */
export function randomHex(random: Random, size: number): string {
  const bytes = new Uint8Array(size);
  random.fill(bytes);
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/**
 * Returns the path of an operation.
 * @param parameters - the values of its parameters, in order
 * @throws QuorumQError invalid_argument
 */
export function operationPath(id: keyof Operations, parameters: readonly string[]): string {
  const parts = operations[id].path.split(/\{\w+\}/u);
  for (const one of parameters as readonly unknown[]) {
    const isName = typeof one === "number" || (typeof one === "string" && !/^\.{0,2}$/u.test(one));
    // Such a request would reach another route.
    if (!isName)
      throw invalidArgument(`${parts[0]}: needs an id or name, not ${JSON.stringify(one)}`);
  }
  return String.raw({ raw: parts }, ...parameters.map(encodeURIComponent));
}

/** Appends a query string to a path, omitting undefined parameters. */
export function withQuery(path: string, query: object): string {
  const defined = Object.entries(query).filter(([, value]) => value !== undefined);
  return defined.length === 0 ? path : `${path}?${new URLSearchParams(defined)}`;
}

/** Formats a time as RFC 3339. @throws QuorumQError invalid_argument if it is not a valid time */
export function formatTimeInput(name: string, time: TimeInput): string {
  const ms = timeInputMs(name, time);
  if (!(Math.abs(ms) <= 8.64e15)) throw invalidArgument(`${name}: is not a valid time`);
  // biome-ignore lint/style/noRestrictedGlobals: formats a time and reads no clock
  return new Date(Math.ceil(ms)).toISOString();
}
