/**
 * Converts values to JSON data from which they come back equal (src/docs/reference/step-protocol.md).
 * Plain data is its own encoding. Any other built-in value becomes `{ $type, value }` in place, and the rest
 * is refused. The Python client has the same format in `_values.py`.
 *
 * As in JSON, -0 becomes 0, and an object loses its undefined members, its symbols and a null prototype.
 */
import { constants } from "../../../common/base/constants/index.ts";
import { invalidArgument } from "../errors.ts";
import { base64Bytes, base64Text } from "../host.ts";

type Members = Readonly<Record<string, unknown>>;

/** Whether an object has no class. It may come from another realm, as under Jest. */
export function isPlainObject(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  if (prototype === Object.prototype || prototype === null) return true;
  return Object.getPrototypeOf(prototype) === null;
}

/** In every realm `Array.prototype` is an array, and the prototype of a subclass is none. */
const isPlainArray = (value: object): value is readonly unknown[] =>
  Array.isArray(value) && Array.isArray(Object.getPrototypeOf(value));

/**
 * Returns what `JSON.stringify` can write without loss: the value itself if it is plain data.
 * @param path - the value's name in an error, such as `result`
 * @throws QuorumQError invalid_argument, which names the part that could not come back equal
 */
export function encodeValue(value: unknown, path: string): unknown {
  return isPlainData(value, constants.jsonDepth) ? value : encode(value, path, []);
}

/** Allocates nothing. A cycle ends at the bound of the depth. */
function isPlainData(value: unknown, depthLeft: number): boolean {
  if (typeof value === "string" || typeof value === "boolean" || value === null) return true;
  if (typeof value !== "object") return Number.isFinite(value);
  if (depthLeft === 0) return false;
  if (isPlainArray(value)) {
    for (let i = 0; i < value.length; i++) if (!isPlainData(value[i], depthLeft - 1)) return false;
    return true;
  }
  if (!isPlainObject(value)) return false;
  for (const key in value) {
    const member = (value as Members)[key];
    if (member === undefined) continue;
    if (key === "$type" || !isPlainData(member, depthLeft - 1)) return false;
  }
  return true;
}

function encode(value: unknown, path: string, ancestors: readonly object[]): unknown {
  switch (typeof value) {
    case "undefined":
      return { $type: "undefined", value: null };
    case "number":
      return Number.isFinite(value) ? value : { $type: "number", value: String(value) };
    case "bigint":
      return { $type: "bigint", value: String(value) };
    case "function":
    case "symbol":
      throw invalidArgument(`${path}: is a ${typeof value}`);
    case "object":
      return value && encodeObject(value, path, ancestors);
    default:
      return value;
  }
}

function encodeObject(value: object, path: string, outer: readonly object[]): unknown {
  if (outer.includes(value)) throw invalidArgument(`${path}: is a circular reference`);
  if (outer.length >= constants.jsonDepth)
    throw invalidArgument(`${path}: is nested deeper than ${constants.jsonDepth} levels`);
  const ancestors = [...outer, value];
  const items = (list: Iterable<unknown>) =>
    Array.from(list, (item, i) => encode(item, `${path}[${i}]`, ancestors));
  if (isPlainArray(value)) return items(value);
  if (isPlainObject(value)) {
    const entries = Object.entries(value).filter(([, member]) => member !== undefined);
    const members = Object.fromEntries(
      entries.map(([key, member]) => [key, encode(member, `${path}.${key}`, ancestors)]),
    );
    return "$type" in members ? { $type: "object", value: members } : members;
  }
  const name = value.constructor?.name;
  // A subclass has another name, and an unrelated class of the same name has another tag.
  const tag = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (name === "Buffer" && tag === "Uint8Array")
    return { $type: "bytes", class: "Buffer", value: base64Text(value as Uint8Array) };
  switch (name === tag && tag) {
    case "Date":
      return { $type: "date", value: (value as Date).toJSON() };
    case "Map":
      return { $type: "map", value: items(value as Map<unknown, unknown>) };
    case "Set":
      return { $type: "set", value: items(value as Set<unknown>) };
    case "Uint8Array":
      return { $type: "bytes", value: base64Text(value as Uint8Array) };
    case "URL":
      return { $type: "url", value: String(value) };
    case "RegExp":
      return { $type: "regexp", value: [(value as RegExp).source, (value as RegExp).flags] };
    case "Promise":
      throw invalidArgument(`${path}: is a Promise; await it`);
    default: {
      // Calling `toJSON` here would turn an ORM's Decimal into a string behind its declared type.
      const how = "toJSON" in value ? ", for example with its toJSON()" : "";
      const kind = `an instance of ${name || "a class"}`;
      throw invalidArgument(`${path}: is ${kind}; convert it to plain data${how}`);
    }
  }
}

/** Reverses `encodeValue`. Data without tags is returned as it is, and no data is changed. */
export function decodeValue(data: unknown): unknown {
  return hasTag(data) ? decode(data) : data;
}

/** Allocates nothing. */
function hasTag(data: unknown): boolean {
  if (typeof data !== "object" || data === null) return false;
  if (Array.isArray(data)) return data.some(hasTag);
  for (const key in data) if (key === "$type" || hasTag((data as Members)[key])) return true;
  return false;
}

function decode(data: unknown): unknown {
  if (typeof data !== "object" || data === null) return data;
  if (Array.isArray(data)) return data.map(decode);
  if (!("$type" in data && "value" in data)) return decodeMembers(data);
  const { value } = data;
  switch (data.$type) {
    case "object":
      return decodeMembers(value as object);
    case "undefined":
      return undefined;
    case "number":
      return Number(value);
    case "bigint":
      return BigInt(value as string);
    case "date":
      return new Date((value as string | null) ?? Number.NaN);
    case "map":
      return new Map(decode(value) as [unknown, unknown][]);
    case "set":
      return new Set(decode(value) as unknown[]);
    case "bytes": {
      const bytes = base64Bytes(value as string);
      return (data as Members)["class"] === "Buffer" ? bytes : new Uint8Array(bytes);
    }
    case "url":
      return new URL(value as string);
    case "regexp":
      return new RegExp(...(value as [string, string]));
    default:
      return pythonTags.has(data.$type) ? decode(value) : decodeMembers(data);
  }
}

/** The types that only Python has. Their `value` stands for them. */
const pythonTags = new Set<unknown>([
  "tuple",
  "decimal",
  "uuid",
  "path",
  "naive-date",
  "day",
  "time",
  "duration",
  "enum",
  "dataclass",
  "model",
]);

function decodeMembers(data: object): Members {
  return Object.fromEntries(Object.entries(data).map(([key, member]) => [key, decode(member)]));
}
