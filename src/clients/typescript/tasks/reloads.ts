/**
 * Recognizes code that a development server has evaluated again in the same process. Equal names do not
 * show that, because a program may define a task once per tenant or device. One of two facts does:
 *
 * - A script on the call stack has a different text than in the earlier call. In development, the time of
 *   its file counts instead: Turbopack rewrites a chunk also if only an imported module has changed.
 * - In development, the call is made to another copy of the SDK. Next.js with webpack evaluates the SDK
 *   again with the application, and `instrumentation.ts` always has its own copy.
 */
import { environmentValue, scriptFileOf } from "../host.ts";
import type { TaskDefinition } from "./definition.ts";

/** The code that has created a definition or a worker. */
export interface CodeOrigin {
  readonly sdk: object;
  /** The versions of the scripts on the call stack, by name. */
  readonly files: ReadonlyMap<string, string>;
}

/** A worker that follows reloads (worker/reloading-worker.ts). */
export interface ReloadListener {
  onDefinition(definition: TaskDefinition): void;
}

interface Registry {
  readonly origins: WeakMap<TaskDefinition, CodeOrigin>;
  readonly workers: Set<ReloadListener>;
}

/** The methods of V8's `CallSite` that are used here. Other engines may lack them. */
interface CallSite {
  getScriptNameOrSourceURL?(): string | null;
  getScriptHash?(): string;
}

const thisSdk = {};
/** The SDK's own calls take up to ten frames. */
const framesMax = 30;

/** Returns what all copies of the SDK in this process share. */
export function reloadRegistry(): Registry {
  const holder = globalThis as { [key: symbol]: Registry | undefined };
  const key = Symbol.for("quorumq.reloads");
  holder[key] ??= { origins: new WeakMap(), workers: new Set() };
  return holder[key];
}

export function currentOrigin(): CodeOrigin {
  const files = new Map<string, string>();
  for (const site of callSites()) {
    // Loaders add a query to bypass the module cache.
    const [name] = site.getScriptNameOrSourceURL?.()?.split("?") ?? [];
    if (!name) continue;
    const file = isDevelopment() ? scriptFileOf(name) : null;
    files.set(file?.[0] ?? name, file?.[1] ?? site.getScriptHash?.() ?? "");
  }
  return { sdk: thisSdk, files };
}

function isDevelopment(): boolean {
  return environmentValue("NODE_ENV") === "development";
}

function callSites(): readonly CallSite[] {
  const [format, limit] = ["prepareStackTrace", "stackTraceLimit"];
  const previous = [format, limit].map((name): unknown => Reflect.get(Error, name));
  Reflect.set(Error, format, (_: Error, sites: CallSite[]) => sites);
  Reflect.set(Error, limit, framesMax);
  const sites: unknown = new Error("origin").stack;
  Reflect.set(Error, format, previous[0]);
  Reflect.set(Error, limit, previous[1]);
  return Array.isArray(sites) ? sites : [];
}

export function wasEdited(earlier: CodeOrigin, later: CodeOrigin): boolean {
  return [...later.files].some(([name, own]) => (earlier.files.get(name) ?? own) !== own);
}

export function wasReloaded(earlier: CodeOrigin, later: CodeOrigin): boolean {
  return (isDevelopment() && earlier.sdk !== later.sdk) || wasEdited(earlier, later);
}

/** Returns whether a definition is a newer evaluation of another. */
export function isReloadOf(earlier: TaskDefinition, later: TaskDefinition): boolean {
  const [from, to] = [earlier, later].map((one) => reloadRegistry().origins.get(one));
  return earlier.name === later.name && !!from && !!to && wasReloaded(from, to);
}

/** Reports a new definition that has a handler to the running workers. */
export function announceDefinition(definition: TaskDefinition): void {
  const { origins, workers } = reloadRegistry();
  origins.set(definition, currentOrigin());
  for (const worker of workers) worker.onDefinition(definition);
}
