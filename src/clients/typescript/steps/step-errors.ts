/**
 * The errors that steps throw. A failed step throws an error that is restored from what was stored, also
 * the first time, so that the handler takes the same branch in every execution.
 *
 * A process that has never seen the error's class knows it only by name. `instanceof` then recognizes it
 * through `Error[Symbol.hasInstance]`, which is defined only when that first happens.
 */
import { constants } from "../../../common/base/constants/index.ts";
import { describeThrown } from "../error-text.ts";
import {
  FailTask,
  PostponeTask,
  QuorumQError,
  RetryTask,
  restoredClasses,
  TaskFailedError,
} from "../errors.ts";
import { ignoreRejections, isNativeError } from "../host.ts";

/** The stored form of a thrown value. Clients in other languages write the same members. */
interface ErrorData {
  /** The names of its classes, from the most specific. Absent for a value that is no error. */
  readonly classes?: readonly string[];
  readonly message?: string;
  readonly name?: string;
  readonly properties?: Readonly<Record<string, unknown>>;
  readonly cause?: ErrorData;
  readonly errors?: readonly ErrorData[];
  readonly value?: unknown;
}

/** Errors of HTTP clients carry their whole request, and steps are visible to whoever reads the task. */
const secretName =
  /^(config|request|auth|(proxy-)?authorization)$|passw|secret|cookie|api[-_]?key|token$/iu;
const ownNames = new Set(["name", "message", "stack", "cause", "errors", "constructor"]);
const depthMax = 5;
/** A character takes at most six bytes as JSON. */
const charsMax = constants.stepErrorDataBytes / 8;

/** The prototypes that steps have thrown, by their `classes`; null if two share them. */
const prototypes = new Map<string, object | null>();
const prototypesMax = 1000;

function prototypesOf(error: object): object[] {
  const chain: object[] = [];
  for (let at = Object.getPrototypeOf(error); at && Object.getPrototypeOf(at); ) {
    chain.push(at);
    at = Object.getPrototypeOf(at);
  }
  return chain;
}

function classesOf(error: object): string[] {
  const chain = prototypesOf(error);
  const names = chain.map(({ constructor: type }) => String(type?.name).slice(0, 100));
  for (const [i, prototype] of chain.entries()) {
    const key = names.slice(i).join();
    const known = prototypes.get(key);
    if (known !== undefined || prototypes.size < prototypesMax)
      prototypes.set(key, known === undefined || known === prototype ? prototype : null);
  }
  return names;
}

const builtIn = [TypeError, RangeError, SyntaxError, ReferenceError, URIError, AggregateError];
for (const type of [...builtIn, FailTask, RetryTask, PostponeTask, QuorumQError, TaskFailedError])
  classesOf(Object.create(type.prototype));

const isError = (value: unknown): value is Error => value instanceof Error || isNativeError(value);

/** Copies what fits into a budget, and never throws. */
class ErrorCopier {
  private left = charsMax;

  error(thrown: unknown, depth: number): ErrorData {
    if (!isError(thrown)) return { value: this.value(thrown, 0) };
    const message = String(thrown.message).slice(0, Math.max(this.left >> 1, 0));
    const [classes, name] = [classesOf(thrown).slice(0, 8), String(thrown.name).slice(0, 100)];
    this.left -= message.length + classes.join().length + name.length + 16;
    const names = prototypesOf(thrown).flatMap((prototype) =>
      Object.entries(Object.getOwnPropertyDescriptors(prototype)).flatMap(([key, { get }]) =>
        get ? key : [],
      ),
    );
    const own = [...Object.keys(thrown), ...names].filter((key) => !ownNames.has(key));
    const data = { classes, name, message, properties: this.members(thrown, own, 0) };
    const { cause, errors } = thrown as { cause?: unknown; errors?: unknown };
    const inner = (one: unknown) => (this.left > 0 ? [this.error(one, depth + 1)] : []);
    if (depth >= depthMax) return data;
    const [copy] = cause === undefined ? [] : inner(cause);
    return {
      ...data,
      ...(copy && { cause: copy }),
      ...(Array.isArray(errors) && { errors: errors.flatMap(inner) }),
    };
  }

  /** Small members come first, so that a large response body does not displace a status code. */
  private members(object: object, keys: readonly string[], depth: number) {
    const entries = keys.flatMap((key) => {
      try {
        return secretName.test(key) ? [] : [[key, Reflect.get(object, key)] as const];
      } catch {
        return [];
      }
    });
    const sizeOf = ([, value]: readonly [string, unknown]) =>
      typeof value === "object" ? 1000 : typeof value === "string" ? value.length : 0;
    const copies = new Map<string, unknown>();
    for (const [key, value] of [...entries].sort((a, b) => sizeOf(a) - sizeOf(b))) {
      if (this.left <= key.length) continue;
      this.left -= key.length;
      copies.set(key, this.value(value, depth + 1));
    }
    return Object.fromEntries(entries.map(([key]) => [key, copies.get(key)]));
  }

  private value(value: unknown, depth: number): unknown {
    if (typeof value === "string" && value.length > this.left) return undefined;
    this.left -= typeof value === "string" ? value.length + 1 : 4;
    if (typeof value === "bigint") return String(value).slice(0, 40);
    if (typeof value !== "object" || value === null) return value;
    try {
      if (depth >= depthMax || this.left <= 0) return undefined;
      const { toJSON } = value as { toJSON?: () => unknown };
      if (typeof toJSON === "function") return this.value(toJSON.call(value), depth + 1);
      if (Array.isArray(value))
        return value.flatMap((item) => (this.left > 0 ? [this.value(item, depth + 1)] : []));
      const isPlain = prototypesOf(value).length === 0;
      return isPlain ? this.members(value, Object.keys(value), depth) : undefined;
    } catch {
      return undefined;
    }
  }
}

/** Returns what `restoreError` needs, as a value that JSON can hold. */
export function errorDataOf(thrown: unknown): ErrorData {
  try {
    return new ErrorCopier().error(thrown, 0);
  } catch {
    return { classes: ["Error"], name: "Error", message: describeThrown(thrown, 0).slice(0, 1000) };
  }
}

/** Returns the value that a step has thrown. @param stack - that of the original */
export function restoreError(data: unknown, text: string, stack?: string): unknown {
  const given = (data ?? { classes: ["Error"], message: text }) as ErrorData;
  const { classes, message = "", name = classes?.[0], cause, errors } = given;
  if (!Array.isArray(classes)) return given.value;
  const error = new Error(message, cause && { cause: restoreError(cause, "") });
  const known = classes.findIndex((_, i) => prototypes.get(classes.slice(i).join()));
  const prototype = prototypes.get(classes.slice(known).join()) ?? Error.prototype;
  Object.setPrototypeOf(error, known === 0 ? prototype : standIn(classes[0], prototype));
  if (known !== 0) recognizeByName(error, known < 0 ? classes : classes.slice(0, known));
  const define = (key: string, value: unknown, enumerable: boolean) =>
    Object.defineProperty(error, key, { value, enumerable, writable: true, configurable: true });
  for (const [key, value] of Object.entries(given.properties ?? {})) define(key, value, true);
  if (errors)
    define(
      "errors",
      errors.map((one) => restoreError(one, "")),
      false,
    );
  define("name", name, false);
  define("stack", stack || `${name}: ${message}`, false);
  return error;
}

/** Returns a prototype whose `constructor.name` is that of an unknown class. */
function standIn(name: string, base: object): object {
  const type = Object.defineProperty(() => undefined, "name", { value: name });
  return Object.create(base, { constructor: { value: type, writable: true, configurable: true } });
}

function recognizeByName(error: Error, classes: readonly string[]): void {
  restoredClasses.add(error, classes);
  if (Object.hasOwn(Error, Symbol.hasInstance)) return;
  Reflect.defineProperty(Error, Symbol.hasInstance, {
    configurable: true,
    writable: true,
    value(this: abstract new () => object, value: unknown) {
      return restoredClasses.isInstance(this, value);
    },
  });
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
  else if (primitives.size < prototypesMax) primitives.add(error);
  ignoreRejections(isFromStep);
  return error;
}

const primitives = new Set<unknown>();
const isFromStep = (reason: unknown) => originOf(reason) !== null || primitives.has(reason);

/** Returns the origin of an error, or else of its nearest cause that has one. */
export function originOf(thrown: unknown): ErrorOrigin | null {
  const chain = new Set([thrown]);
  try {
    for (const error of chain) {
      if (typeof error !== "object" || error === null || chain.size > 100) continue;
      const origin = origins.get(error);
      if (origin) return origin;
      const { cause, errors } = error as { cause?: unknown; errors?: unknown };
      for (const inner of [cause, ...(Array.isArray(errors) ? errors.slice(0, 10) : [])])
        chain.add(inner);
    }
  } catch {
    // A getter has thrown, so the error is the handler's own.
  }
  return null;
}
