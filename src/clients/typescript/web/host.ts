/** Replaces ../host.ts in the web build. */

import type * as Host from "../host.ts";

const tagOf = (value: unknown) => Object.prototype.toString.call(value).slice(8, -1);
const encoder = new TextEncoder();

export const hasImmediates = false;
export const afterReactions = (_: () => void) => undefined;
export const isBoxedPrimitive = (value: unknown) => /^(Number|String|Boolean)$/u.test(tagOf(value));
export const isDate = (value: unknown) => tagOf(value) === "Date";
export const isNativeError = (value: unknown) => tagOf(value) === "Error";
export const isUint8Array = (value: unknown) => tagOf(value) === "Uint8Array";
export const inspectValue: typeof Host.inspectValue = (value) => JSON.stringify(value);
export const utf8Bytes: typeof Host.utf8Bytes = (text) => encoder.encode(text);
export const utf8Text: typeof Host.utf8Text = (bytes) => new TextDecoder().decode(bytes);
export const base64Bytes: typeof Host.base64Bytes = (text) =>
  Uint8Array.from(atob(text), (char) => char.charCodeAt(0));
export const base64Text: typeof Host.base64Text = (bytes) =>
  btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
export const environmentValue: typeof Host.environmentValue = () => undefined;
export const scriptFileOf: typeof Host.scriptFileOf = () => null;
export const writeErrorLine: typeof Host.writeErrorLine = (text) => console.warn(text);
export const emitWarning: typeof Host.emitWarning = (text) => writeErrorLine(`quorumq: ${text}`);

export const sha256Hex: typeof Host.sha256Hex = async (text) => {
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", encoder.encode(text)));
  return Array.from(digest, (byte) => byte.toString(16).padStart(2, "0")).join("");
};

/** The build substitutes this for `Buffer.byteLength`. */
export const utf8Length = (text: string): number => encoder.encode(text).length;

export const isMemoryTight: typeof Host.isMemoryTight = () => false;

let isIgnoring = false;

export const ignoreRejections: typeof Host.ignoreRejections = (test) => {
  if (isIgnoring) return;
  isIgnoring = true;
  const listener = (event: Event) => test(Reflect.get(event, "reason")) && event.preventDefault();
  Reflect.get(globalThis, "addEventListener")?.call(globalThis, "unhandledrejection", listener);
};

const currentScope: Host.AsyncScope = {
  runInAsyncScope: (call, self, ...args) => Reflect.apply(call, self, args),
};

/** These runtimes have no common way to capture a context. */
export const captureScope: typeof Host.captureScope = () => currentScope;
