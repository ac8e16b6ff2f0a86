/**
 * Converts values to JSON data from which they come back equal (src/docs/reference/step-protocol.md).
 * Plain data is its own encoding. Any other built-in value becomes `{ $type, value }` in place, and the rest
 * is refused. The Python client has the same format in `_values.py`.
 *
 * As in JSON, -0 becomes 0, and an object loses its undefined members, its symbols and a null prototype.
 *
 * Anyone who may enqueue can write tags, so a malformed one is plain data. A RegExp is code that can run for
 * hours, and only the values of a handler's own steps may hold one.
 */
import { constants } from "../../../common/base/constants/index.ts";
import { QuorumQError } from "../errors.ts";
import { base64Bytes, base64Text } from "../host.ts";

type Members = Readonly<Record<string, unknown>>;

/** Whether an object has no class. It may come from another realm, as under Jest. */
export function isPlainObject(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  if (prototype === Object.prototype || prototype === null) return true;
  return Object.getPrototypeOf(prototype) === null;
}

/** In every realm `Array.prototype` is an array, and the prototype of a subclass is none. */
export const isPlainArray = (value: object): value is readonly unknown[] =>
  Array.isArray(value) &&
  (value.constructor === Array || Array.isArray(Object.getPrototypeOf(value)));

/** Returns the built-in kind of a value, such as `Map`. It is `Object` for the instances of most classes. */
export const tagOf = (value: unknown): string =>
  Object.prototype.toString.call(value).slice("[object ".length, -1);

export function invalidValue(field: string, text: string): QuorumQError {
  return new QuorumQError("invalid_argument", `${field}: ${text}`, { field });
}

/** Parsing a bigint takes more than linear time. Python has the same bound. */
const bigintDigitsMax = 4300;
const bigintText = new RegExp(`^-?\\d{1,${bigintDigitsMax}}$`, "u");

/** A payload that has been validated and encoded. */
export class EncodedPayload {
  readonly json: string;
  /** See `StoredForm.filled`. */
  readonly filled: readonly (readonly (string | number)[])[];

  constructor(json: string, filled: EncodedPayload["filled"]) {
    this.json = json;
    this.filled = filled;
  }
}

/**
 * Returns the JSON of a payload, a result or a signal.
 * @throws QuorumQError invalid_argument, as `encodeValue` does
 */
export function valueJson(value: unknown, path: string): string {
  return value instanceof EncodedPayload ? value.json : JSON.stringify(checkValue(value, path));
}

/** Like `encodeValue`, for a payload, a result or a signal. */
export function checkValue(value: unknown, path: string): unknown {
  return isPlainData(value, constants.jsonDepth) ? value : encode(value, path, [], false);
}

/**
 * Returns what `JSON.stringify` can write without loss: the value itself if it is plain data.
 * @param path - the value's name in an error, such as `result`
 * @throws QuorumQError invalid_argument, which names the part that could not come back equal
 */
export function encodeValue(value: unknown, path: string): unknown {
  return isPlainData(value, constants.jsonDepth) ? value : encode(value, path, [], true);
}

/** Unlike `Object.hasOwn`, V8 reduces this to nothing inside `for…in`. */
const hasOwnMember = Object.prototype.hasOwnProperty;

/** Allocates nothing. A cycle ends at the bound of the depth. */
function isPlainData(value: unknown, depthLeft: number): boolean {
  if (typeof value === "string" || typeof value === "boolean" || value === null) return true;
  if (typeof value !== "object") return Number.isFinite(value);
  if (depthLeft === 0) return false;
  if (isPlainArray(value)) {
    for (let i = 0; i < value.length; i++) if (!isPlainData(value[i], depthLeft - 1)) return false;
    return true;
  }
  // Reading the constructor is much faster than reading the prototype, but misses inherited members.
  if (value.constructor !== Object && !isPlainObject(value)) return false;
  for (const key in value) {
    if (!hasOwnMember.call(value, key)) return false;
    const member = (value as Members)[key];
    if (member === undefined) continue;
    if (key === "$type" || !isPlainData(member, depthLeft - 1)) return false;
  }
  return true;
}

function encode(
  value: unknown,
  path: string,
  ancestors: readonly object[],
  isOwn: boolean,
): unknown {
  switch (typeof value) {
    case "undefined":
      return { $type: "undefined", value: null };
    case "number":
      return Number.isFinite(value) ? value : { $type: "number", value: String(value) };
    case "bigint":
      if (!bigintText.test(String(value)))
        throw invalidValue(path, `has more than ${bigintDigitsMax} digits`);
      return { $type: "bigint", value: String(value) };
    case "function":
    case "symbol":
      throw invalidValue(path, `is a ${typeof value}`);
    case "object":
      return value && encodeObject(value, path, ancestors, isOwn);
    default:
      return value;
  }
}

function encodeObject(
  value: object,
  path: string,
  outer: readonly object[],
  isOwn: boolean,
): unknown {
  if (outer.includes(value)) throw invalidValue(path, "is a circular reference");
  if (outer.length >= constants.jsonDepth)
    throw invalidValue(path, `is nested deeper than ${constants.jsonDepth} levels`);
  const ancestors = [...outer, value];
  const items = (list: Iterable<unknown>) =>
    Array.from(list, (item, i) => encode(item, `${path}[${i}]`, ancestors, isOwn));
  if (isPlainArray(value)) return items(value);
  if (isPlainObject(value)) {
    const entries = Object.entries(value).filter(([, member]) => member !== undefined);
    const members = Object.fromEntries(
      entries.map(([key, member]) => [key, encode(member, `${path}.${key}`, ancestors, isOwn)]),
    );
    return "$type" in members ? { $type: "object", value: members } : members;
  }
  const name = value.constructor?.name;
  // A subclass has another name, and an unrelated class of the same name has another tag.
  const tag = tagOf(value);
  if (name === "Buffer" && tag === "Uint8Array")
    return { $type: "bytes", class: "Buffer", value: base64Text(value as Uint8Array) };
  if (tag === `Temporal.${name}`) return { $type: "temporal", class: name, value: String(value) };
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
      if (!isOwn) throw invalidValue(path, "is a RegExp; pass its source");
      return { $type: "regexp", value: [(value as RegExp).source, (value as RegExp).flags] };
    case "Promise":
      throw invalidValue(path, "is a Promise; await it");
    default: {
      // Calling `toJSON` here would turn an ORM's Decimal into a string behind its declared type.
      const how = "toJSON" in value ? ", for example with its toJSON()" : "";
      const kind = `an instance of ${name || "a class"}`;
      throw invalidValue(path, `is ${kind}; convert it to plain data${how}`);
    }
  }
}

/** Reverses `encodeValue`. Data without tags is returned as it is, and no data is changed. */
export function decodeValue(data: unknown): unknown {
  return hasTag(data) ? decode(data, true) : data;
}

/** Reverses `checkValue`. @param json - the data's source, which is faster to search */
export function decodeData(data: unknown, json?: string): unknown {
  return (json?.includes('$type"') ?? hasTag(data)) ? decode(data, false) : data;
}

/** Reverses `valueJson`. @throws SyntaxError */
export function parseValue(json: string): unknown {
  return decodeData(JSON.parse(json), json);
}

/** Allocates nothing. */
function hasTag(data: unknown): boolean {
  if (typeof data !== "object" || data === null) return false;
  if (Array.isArray(data)) return data.some(hasTag);
  for (const key in data) if (key === "$type" || hasTag((data as Members)[key])) return true;
  return false;
}

function decode(data: unknown, isOwn: boolean): unknown {
  if (typeof data !== "object" || data === null) return data;
  if (Array.isArray(data)) return data.map((item) => decode(item, isOwn));
  const value = "$type" in data && "value" in data ? decodeTag(data, isOwn) : noTag;
  return value === noTag ? decodeMembers(data, isOwn) : value;
}

const noTag = Symbol("no tag");

function decodeTag(data: Members, isOwn: boolean): unknown {
  const { $type: type, value } = data;
  if (pythonTags.has(type)) return decode(value, isOwn);
  if (typeof value === "string") return decodeText(type, value, data["class"]);
  if (value === null && type === "undefined") return undefined;
  if (value === null) return type === "date" ? new Date(Number.NaN) : noTag;
  if (!Array.isArray(value))
    return type === "object" && typeof value === "object" ? decodeMembers(value, isOwn) : noTag;
  if (type === "set") return new Set(decode(value, isOwn) as unknown[]);
  if (type === "map" && value.every((pair) => Array.isArray(pair) && pair.length === 2))
    return new Map(decode(value, isOwn) as [unknown, unknown][]);
  return type === "regexp" && isOwn ? new RegExp(...(value as [string, string])) : noTag;
}

function decodeText(type: unknown, text: string, className: unknown): unknown {
  switch (type) {
    case "number":
      return /^(NaN|-?Infinity)$/u.test(text) ? Number(text) : noTag;
    case "bigint":
      return bigintText.test(text) ? BigInt(text) : noTag;
    case "date": {
      const date = new Date(text);
      return Number.isNaN(date.getTime()) ? noTag : date;
    }
    case "bytes": {
      if (text.length % 4 !== 0 || !/^[A-Za-z0-9+/]*={0,2}$/u.test(text)) return noTag;
      const bytes = base64Bytes(text);
      return className === "Buffer" ? bytes : new Uint8Array(bytes);
    }
    case "url":
      return URL.canParse(text) ? new URL(text) : noTag;
    case "temporal":
      return decodeTemporal(text, String(className));
    default:
      return noTag;
  }
}

type TemporalClasses = Readonly<Record<string, { from(text: string): unknown } | undefined>>;

/** In a runtime without Temporal, the text stands for the value. */
function decodeTemporal(text: string, className: string): unknown {
  const classes = (globalThis as { Temporal?: unknown }).Temporal as TemporalClasses | undefined;
  if (classes === undefined) return text;
  try {
    return classes[className]?.from(text) ?? noTag;
  } catch {
    return noTag;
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

function decodeMembers(data: object, isOwn: boolean): Members {
  return Object.fromEntries(
    Object.entries(data).map(([key, member]) => [key, decode(member, isOwn)]),
  );
}
