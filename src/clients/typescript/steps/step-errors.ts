/**
 * The errors that steps throw. A failed step throws an error that is restored from what was stored, also
 * the first time, so that the handler takes the same branch in every execution.
 */
import { constants } from "../../../common/base/constants/index.ts";
import { describeThrown } from "../error-text.ts";
import { ignoreRejections, isNativeError, utf8Bytes } from "../host.ts";
import { decodeValue, encodeValue, isPlainObject } from "../values/encoding.ts";
import { chainOf, ThrownClasses } from "./error-classes.ts";

/** The stored form of a thrown value. Clients in other languages write the same members. */
interface ErrorData {
  /** The names of its classes, from the most specific. Absent for a value that is no error. */
  readonly classes?: readonly string[];
  readonly message?: string;
  readonly name?: string;
  readonly properties?: Readonly<Record<string, unknown>>;
  /** The properties that are errors. */
  readonly nested?: Readonly<Record<string, ErrorData>>;
  /** The properties that are not enumerable. */
  readonly hidden?: readonly string[];
  readonly cause?: ErrorData;
  readonly errors?: readonly ErrorData[];
  readonly value?: unknown;
}

/** Errors of HTTP clients carry their whole request, and steps are visible to whoever reads the task. */
const secretName =
  /^(config|request|auth|(proxy-)?authorization)$|passw|secret|cookie|api[-_]?key|token$/iu;
const ownNames = new Set(["name", "message", "stack", "cause", "constructor"]);
const causesMax = 5;
const depthMax = 10;
/** The rest is left for what the budget only estimates. */
const bytesMax = constants.stepErrorDataBytes * 0.75;

const bytesOf = (data: unknown) => utf8Bytes(JSON.stringify(data)).length;

/** Some classes of errors, such as zod's, do not extend `Error`. */
function isError(value: unknown): value is Error {
  if (value instanceof Error || isNativeError(value)) return true;
  if (typeof value !== "object" || value === null || isPlainObject(value)) return false;
  return "name" in value && "message" in value;
}

function gettersOf(object: object): string[] {
  return chainOf(Object.getPrototypeOf(object)).flatMap((prototype) =>
    Object.entries(Object.getOwnPropertyDescriptors(prototype)).flatMap(([key, { get }]) =>
      get ? key : [],
    ),
  );
}

type Entry = readonly [string, unknown];

/** Leaves out credentials, and getters that throw. */
function entriesOf(object: object, keys: readonly string[]): Entry[] {
  return [...new Set(keys)].flatMap((key) => {
    try {
      return secretName.test(key) ? [] : [[key, Reflect.get(object, key)] as const];
    } catch {
      return [];
    }
  });
}

/** Copies what fits into a budget and can be encoded. The rest becomes undefined. */
class ErrorCopier {
  private readonly classes: ThrownClasses;
  private readonly ancestors = new Set<object>();
  private left = bytesMax;

  constructor(classes: ThrownClasses) {
    this.classes = classes;
  }

  error(thrown: unknown, depth: number): ErrorData {
    if (!isError(thrown)) return { value: this.value(thrown, 0) };
    // A character takes at most six bytes as JSON.
    const message = String(thrown.message).slice(0, Math.max(this.left >> 3, 0));
    const head = { classes: this.classes.add(thrown), name: String(thrown.name).slice(0, 100) };
    this.left -= bytesOf(message) + bytesOf(head) + 64;
    const { cause, errors } = thrown as { cause?: unknown; errors?: unknown };
    const keys = [...Object.getOwnPropertyNames(thrown), ...gettersOf(thrown)].filter(
      (key) => !ownNames.has(key) && !(key === "errors" && Array.isArray(errors)),
    );
    const entries = entriesOf(thrown, keys);
    const properties = this.members(
      entries.filter(([, value]) => !isError(value)),
      0,
    );
    const inner = (one: unknown) =>
      this.left > 0 && depth < causesMax ? [this.error(one, depth + 1)] : [];
    const [copy] = cause === undefined ? [] : inner(cause);
    const list = Array.isArray(errors) && Array.from(errors).flatMap(inner);
    const nested = Object.fromEntries(
      entries.flatMap(([key, value]) =>
        isError(value) && value !== thrown ? inner(value).map((one) => [key, one] as const) : [],
      ),
    );
    const hidden = [
      ...Object.keys({ ...properties, ...nested }),
      ...(list ? ["errors"] : []),
    ].filter((key) => !Object.prototype.propertyIsEnumerable.call(thrown, key));
    const more = { ...(copy && { cause: copy }), ...(list && { errors: list }) };
    return { ...head, message, properties, nested, hidden, ...more };
  }

  /** Small members come first, so that a large response body does not displace a status code. */
  private members(entries: readonly Entry[], depth: number) {
    const sizeOf = ([, value]: Entry) => {
      if (typeof value === "string") return value.length;
      if (typeof value !== "object" || value === null) return 0;
      return isPlainObject(value) || Array.isArray(value) ? 1000 : 100;
    };
    const copies = new Map<string, unknown>();
    for (const [key, value] of [...entries].sort((a, b) => sizeOf(a) - sizeOf(b))) {
      const copy = this.spend(key.length + 4) ? this.value(value, depth + 1) : undefined;
      if (copy !== undefined) copies.set(key, copy);
    }
    return Object.fromEntries(
      entries.flatMap(([key]) => (copies.has(key) ? [[key, copies.get(key)]] : [])),
    );
  }

  private spend(bytes: number): boolean {
    if (bytes > this.left) return false;
    this.left -= bytes;
    return true;
  }

  private value(value: unknown, depth: number): unknown {
    if (typeof value !== "object" || value === null) return this.whole(value);
    if (depth >= depthMax || this.ancestors.has(value) || !this.spend(32)) return undefined;
    this.ancestors.add(value);
    try {
      return this.object(value, depth);
    } catch {
      return undefined;
    } finally {
      this.ancestors.delete(value);
    }
  }

  private whole(value: unknown): unknown {
    try {
      return this.spend(bytesOf(encodeValue(value, "")) + 1) ? value : undefined;
    } catch {
      return undefined;
    }
  }

  private object(value: object, depth: number): unknown {
    const items = (list: Iterable<unknown>) => {
      const copies: unknown[] = [];
      for (const item of list) {
        const copy = this.value(item, depth + 1);
        // A list ends early rather than with items that have lost their members.
        if (this.left < 64) break;
        if (copy !== undefined || this.spend(36)) copies.push(copy);
      }
      return copies;
    };
    if (value instanceof Set) return new Set(items(value));
    if (value instanceof Map) {
      const pairs = [...value].filter(([key]) => typeof key !== "string" || !secretName.test(key));
      return new Map(items(pairs).filter(Array.isArray) as [unknown, unknown][]);
    }
    if (ArrayBuffer.isView(value)) return this.whole(value);
    const { toJSON } = value as { toJSON?: () => unknown };
    const isContainer = isPlainObject(value) || Array.isArray(value);
    if (!isContainer && this.whole(value) !== undefined) return value;
    if (typeof toJSON === "function") return this.value(toJSON.call(value), depth + 1);
    if (Array.isArray(value)) return items(value);
    if (isContainer) return this.members(entriesOf(value, Object.keys(value)), depth);
    // An instance, such as a response, keeps what describes it and cannot hold a credential: its status
    // and flags, and the set of traits by which zod recognizes its errors.
    const keys = [...Object.keys(value), ...gettersOf(value)].filter((key) => !key.startsWith("_"));
    const isTrait = ([, one]: Entry) =>
      typeof one === "number" || typeof one === "boolean" || one instanceof Set;
    return depth > 1 ? undefined : this.members(entriesOf(value, keys).filter(isTrait), depth);
  }
}

/**
 * Returns what `restoreError` needs, as a value that JSON can hold.
 * @param key - identifies the task and the step
 */
export function errorDataOf(thrown: unknown, key: string): unknown {
  try {
    const data = encodeValue(new ErrorCopier(ThrownClasses.record(key)).error(thrown, 0), "error");
    if (bytesOf(data) <= constants.stepErrorDataBytes) return data;
  } catch {
    // A getter has thrown.
  }
  return { classes: ["Error"], name: "Error", message: describeThrown(thrown, 0).slice(0, 1000) };
}

/**
 * Returns the value that a step has thrown.
 * @param stack - that of the original
 * @param key - as for `errorDataOf`
 */
export function restoreError(data: unknown, text: string, stack?: string, key = ""): unknown {
  const given = decodeValue(data ?? { classes: ["Error"], message: text }) as ErrorData;
  return restore(given, ThrownClasses.restorer(key), stack);
}

function restore(
  data: ErrorData,
  setClass: ReturnType<typeof ThrownClasses.restorer>,
  stack?: string,
): unknown {
  const { classes, message = "", name = classes?.[0], cause, errors, hidden = [] } = data;
  if (!Array.isArray(classes)) return data.value;
  const inner = (one: ErrorData) => restore(one, setClass);
  const error = new Error(message, cause && { cause: inner(cause) });
  const define = (key: string, value: unknown, enumerable = !hidden.includes(key)) =>
    Object.defineProperty(error, key, { value, enumerable, writable: true, configurable: true });
  define("stack", stack || `${name}: ${message}`, false);
  setClass(error, classes);
  for (const [key, value] of Object.entries(data.properties ?? {})) define(key, value);
  for (const [key, one] of Object.entries(data.nested ?? {})) define(key, inner(one));
  if (errors) define("errors", errors.map(inner));
  // An own name would be reported in the place of the class. A getter may need the original's fields.
  const inherited = chainOf(error).map((one) => Object.getOwnPropertyDescriptor(one, "name"));
  if (inherited.find(Boolean)?.value !== name) define("name", name, false);
  return error;
}

/** The step whose stored outcome an error is. */
export interface ErrorOrigin {
  /** "" for the reason of a cleanup. */
  readonly name: string;
  readonly isCleanup: boolean;
  /** Whether the step has used all its attempts, unlike one that has thrown `FailTask` or a child. */
  readonly isOutOfAttempts: boolean;
}

const origins = new WeakMap<object, ErrorOrigin>();

/**
 * Marks an error that steps throw. A branch that the handler has started but does not await yet may
 * reject with it, which must not end the process.
 */
export function markStepError<Thrown>(error: Thrown, origin: ErrorOrigin): Thrown {
  if (typeof error === "object" && error !== null) origins.set(error, origin);
  else if (primitives.size < primitivesMax) primitives.add(error);
  ignoreRejections(isFromStep);
  return error;
}

const primitivesMax = 1000;
const primitives = new Set<unknown>();
const isFromStep = (reason: unknown) => originOf(reason) !== null || primitives.has(reason);

/** Returns the origin of an error, or else of its nearest cause that has one. */
export function originOf(thrown: unknown): ErrorOrigin | null {
  for (const error of causesOf(thrown)) if (origins.has(error)) return origins.get(error) ?? null;
  return null;
}

/** Yields an error and its causes, the nearest first. */
export function* causesOf(thrown: unknown): Generator<object> {
  const chain = new Set([thrown]);
  try {
    for (const error of chain) {
      if (typeof error !== "object" || error === null || chain.size > 100) continue;
      yield error;
      const { cause, errors } = error as { cause?: unknown; errors?: unknown };
      for (const inner of [cause, ...(Array.isArray(errors) ? errors.slice(0, 10) : [])])
        chain.add(inner);
    }
  } catch {
    // A getter has thrown, so the error is the handler's own.
  }
}
