/** What the SDK's portable code needs of Node.js. The web build replaces this file by web/host.ts. */

import { AsyncResource } from "node:async_hooks";
import { createHash } from "node:crypto";
import { statSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { types, inspect as utilInspect } from "node:util";
import { getHeapStatistics } from "node:v8";

export const { isBoxedPrimitive, isDate, isNativeError, isUint8Array } = types;

/** Whether `timers.soon` runs its callback only after all pending promise reactions. */
export const hasImmediates: boolean = true;

/** Runs a callback when no promise reaction is pending, if the runtime can tell. */
export function afterReactions(callback: () => void): void {
  void Promise.resolve().then(() => process.nextTick(callback));
}

/** Formats any value on one line. */
export function inspectValue(value: unknown): string {
  return utilInspect(value, {
    breakLength: Number.POSITIVE_INFINITY,
    depth: 3,
    maxArrayLength: 20,
  });
}

/** Unlike TextEncoder, this allocates short texts from a pool, which is several times as fast. */
export function utf8Bytes(text: string): Uint8Array {
  return Buffer.from(text);
}

export function utf8Text(bytes: Uint8Array): string {
  return (bytes instanceof Buffer ? bytes : Buffer.from(bytes)).toString();
}

export function base64Bytes(text: string): Uint8Array {
  return Buffer.from(text, "base64");
}

export function base64Text(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("base64");
}

/** Returns the SHA-256 of a text in hexadecimal. Web Crypto has only an asynchronous digest. */
export function sha256Hex(text: string): string | Promise<string> {
  return createHash("sha256").update(text).digest("hex");
}

/** Returns an environment variable, or undefined if it is unset or empty. */
export function environmentValue(name: string): string | undefined {
  return process.env[name] || undefined;
}

/** Returns the path and the modification time of a script, or null if it is not a file. */
export function scriptFileOf(name: string): readonly [path: string, modifiedAt: string] | null {
  try {
    const path = name.startsWith("file:") ? fileURLToPath(name) : name;
    return [path, String(statSync(path).mtimeMs)];
  } catch {
    return null;
  }
}

export function writeErrorLine(text: string): void {
  process.stderr.write(`${text}\n`);
}

export function emitWarning(text: string): void {
  process.emitWarning(text, "QuorumQWarning");
}

/** Returns whether half of the heap's limit is in use, counting buffers. */
export function isMemoryTight(): boolean {
  const heap = getHeapStatistics();
  return heap.used_heap_size + heap.external_memory > heap.heap_size_limit / 2;
}

let isIgnoring = false;

/**
 * Keeps the rejections whose reason passes a test from counting as unhandled. A listener could not do
 * that: it would disable the default for all others, and not the application's own listeners.
 */
export function ignoreRejections(test: (reason: unknown) => boolean): void {
  if (isIgnoring) return;
  isIgnoring = true;
  const { emit } = process;
  const ignored = new WeakSet<object>();
  Reflect.set(process, "emit", function (this: unknown, ...args: [string, object, object]) {
    const [event, first, second] = args;
    if (event === "unhandledRejection" && test(first)) return Boolean(ignored.add(second));
    return (event === "rejectionHandled" && ignored.has(first)) || Reflect.apply(emit, this, args);
  });
}

/** An asynchronous context, which holds the stores of every `AsyncLocalStorage`. */
export type AsyncScope = Pick<AsyncResource, "runInAsyncScope">;

/** Returns a copy of the current context. `enterWith` inside it changes only the copy. */
export function captureScope(): AsyncScope {
  return new AsyncResource("QuorumQ");
}
