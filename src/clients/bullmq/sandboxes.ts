/**
 * Takes the default backend to the parts of an application that have a BullMQ of their own, in which
 * it would be Redis: sandboxed processors, and second copies of the package.
 */
import { EventEmitter } from "node:events";
import { readdirSync, readFileSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { setEnvironmentData } from "node:worker_threads";
import type { SandboxedOptions } from "bullmq";
import type { HttpClientOptions } from "../typescript/http/types/client.ts";

/** The arguments of `createBackendFactory`. */
type FactoryArguments = readonly [
  endpoints: readonly string[],
  options: Pick<HttpClientOptions, "token" | "tls" | "discover">,
];

/** What a sandbox needs to set its default. It has either `backend` and `args`, or `refusal`. */
interface SandboxSetup {
  /** The files of BullMQ's `setDefaultBackendFactory`, and of this backend. */
  readonly bullmq: string;
  readonly backend?: string;
  readonly args?: FactoryArguments;
  readonly refusal?: string;
}

/** The setup holds the token, so it is passed in the environment, and not on the command line. */
const setupName = "BULLMQ_QUORUMQ_SETUP";

/** Runs in a sandbox before the processor's file, which can still set another default. */
const preload = `
import { createRequire } from "node:module";
import { getEnvironmentData } from "node:worker_threads";
const json = process.env.${setupName} ?? getEnvironmentData("${setupName}");
delete process.env.${setupName};
if (json) {
  const { bullmq, backend, args, refusal } = JSON.parse(json);
  const require = createRequire(bullmq);
  const refuse = () => { throw new Error(refusal); };
  const factory = refusal ? refuse : require(backend).createBackendFactory(...args);
  require(bullmq).setDefaultBackendFactory(factory);
}
//# sourceURL=quorumq-sandbox`;

const refusal =
  "A sandboxed processor inherits the default backend only if that is the result of " +
  "createBackendFactory, quorumq is not bundled, and neither token nor tls is a function. " +
  "Call setDefaultBackendFactory in the processor's file.";

const bundledRefusal =
  "BullMQ is bundled, so a sandboxed processor would add its jobs to Redis. Keep bullmq out of the " +
  "bundle, or call setDefaultBackendFactory in the processor's file and pass sandboxesSetBackend: true " +
  "to createBackendFactory.";

/**
 * An error of BullMQ's queues, which shows that a file contains their code even if it is minified. It is
 * a pattern so that a bundle with only this file does not match.
 */
const bundledText = /Queue name must be\sprovided/u;

/** BullMQ's `Child`, which starts one sandbox. */
interface Child {
  readonly processFile: string;
  opts: SandboxedOptions;
  init(): Promise<void>;
}

/** The factories that `createBackendFactory` has returned. */
const factories = new WeakMap<object, FactoryArguments>();
const preparedClasses = new WeakSet<Child>();
let hasCheckedCopies = false;
let acceptsBundles = false;

export function registerFactory(factory: object, args: FactoryArguments, setsBackend: boolean) {
  factories.set(factory, args);
  acceptsBundles ||= setsBackend;
}

interface LoadedModule {
  readonly file: string;
  readonly exports: {
    readonly getDefaultBackendFactory?: () => object;
    readonly createRedisBackend?: object;
    readonly Child?: { readonly prototype: Child };
    readonly createBackendFactory?: object;
  };
}

/** The backend imports no BullMQ, so it looks for the application's among the loaded modules. */
function loadedModules(path: RegExp): LoadedModule[] {
  const { cache = {} } = createRequire(process.execPath);
  const files = Object.keys(cache).filter((file) => path.test(file));
  return files.map((file) => ({ file, exports: cache[file]?.exports ?? {} }));
}

/** Returns a BullMQ module's default backend, unless that is Redis. */
function otherDefaultOf({ exports }: LoadedModule): object | undefined {
  // Reading a name that a module lacks causes a warning while that module is being loaded.
  if (!("getDefaultBackendFactory" in exports)) return undefined;
  const factory = exports.getDefaultBackendFactory?.();
  return factory === exports.createRedisBackend ? undefined : factory;
}

/** Warns once if the backend is the default of one copy of BullMQ, and another stays on Redis. */
export function checkCopies(): void {
  if (hasCheckedCopies) return;
  hasCheckedCopies = true;
  const copies = loadedModules(/[\\/]bullmq[\\/]dist[\\/]cjs[\\/]index\.js$/u);
  const onRedis = copies.filter((copy) => otherDefaultOf(copy) === undefined);
  for (const { file } of onRedis.length < copies.length ? onRedis : []) {
    process.emitWarning(
      `The queues of a second copy of BullMQ stay on Redis: ${file}. Find its users with "npm ls bullmq".`,
    );
  }
}

/**
 * Makes every sandbox start with the backend that is then this process' default. BullMQ has no hook for
 * that, and a `Worker` on another backend never calls this one, so this wraps the start of a sandbox.
 * @param createBackendFactory - identifies the file of this backend
 * @returns false if no BullMQ was found
 */
export function prepareSandboxes(createBackendFactory: object): boolean {
  const copies = loadedModules(/[\\/]dist[\\/]cjs[\\/]classes[\\/]child\.js$/u);
  for (const { file, exports } of copies) {
    const prototype = exports.Child?.prototype;
    if (prototype?.init === undefined || preparedClasses.has(prototype)) continue;
    preparedClasses.add(prototype);
    const { init } = prototype;
    prototype.init = async function (this: Child) {
      const setup = setupOf(dirname(dirname(file)), createBackendFactory);
      if (setup !== undefined) {
        if (!acceptsBundles && containsBullMq(this.processFile)) throw new Error(bundledRefusal);
        this.opts = withSetup(this.opts, setup);
      }
      return init.call(this);
    };
  }
  return copies.length > 0;
}

/**
 * Fails the constructor of a bundled `Worker` that has sandboxes, whichever backend it uses. Its class
 * cannot be found, but it inherits from `EventEmitter`, and assigns `childPool` only if it has sandboxes.
 */
export function refuseBundledSandboxes(createBackendFactory: object): void {
  Object.defineProperty(EventEmitter.prototype, "childPool", {
    configurable: true,
    set(this: object, value: unknown) {
      const isWorker = "backendFactory" in this && Boolean(value);
      if (isWorker && !acceptsBundles && !prepareSandboxes(createBackendFactory))
        throw new Error(bundledRefusal);
      const open = { writable: true, enumerable: true, configurable: true };
      Object.defineProperty(this, "childPool", { ...open, value });
    },
  });
}

/** A relative import. The second group shows that the rest of its path is computed, as for webpack's chunks. */
const relativeImport =
  /\b(?:from|import|require)\s*\(?\s*["'`](\.\.?\/[^"'`$\n]*)(["'`]\s*\+|\$)?/gu;
const scriptName = /\.[cm]?js$/u;
const isBundleByFile = new Map<string, boolean>();

/**
 * Returns whether a processor's file or one of its chunks contains BullMQ.
 * @param file - a URL, or a path that may lack its extension
 */
function containsBullMq(file: string): boolean {
  const known = isBundleByFile.get(file);
  if (known !== undefined) return known;
  const paths = new Set([file.startsWith("file:") ? fileURLToPath(file) : file]);
  let isBundle = false;
  for (const given of paths) {
    const path = [given, `${given}.js`].find((one) => statOf(one)?.isFile());
    const text = path === undefined ? "" : readFileSync(path, "utf8");
    isBundle = bundledText.test(text);
    if (isBundle) break;
    for (const [, start = "", isComputed] of text.matchAll(relativeImport)) {
      const target = join(dirname(given), start);
      for (const one of isComputed ? scriptsStartingWith(target) : [target]) paths.add(one);
    }
  }
  isBundleByFile.set(file, isBundle);
  return isBundle;
}

function scriptsStartingWith(start: string): string[] {
  const directory = dirname(`${start}_`);
  const names = statOf(directory)?.isDirectory() ? readdirSync(directory) : [];
  const paths = names.map((name) => join(directory, name));
  return paths.filter((path) => path.startsWith(start) && scriptName.test(path));
}

/** Text that only looks like an import can be any path. */
function statOf(path: string) {
  try {
    return statSync(path);
  } catch {
    return undefined;
  }
}

function withSetup(options: SandboxedOptions, setup: SandboxSetup): SandboxedOptions {
  // Certificates may be buffers.
  const json = JSON.stringify(setup, (_, value) =>
    value?.type === "Buffer" ? Buffer.from(value.data).toString() : value,
  );
  const { workerThreadsOptions: thread, workerForkOptions: fork } = options;
  if (options.useWorkerThreads) {
    setEnvironmentData(setupName, json);
    const execArgv = withPreload(thread?.execArgv);
    return { ...options, workerThreadsOptions: { ...thread, execArgv } };
  }
  const env = { ...(fork?.env ?? process.env), [setupName]: json };
  return { ...options, workerForkOptions: { ...fork, execArgv: withPreload(fork?.execArgv), env } };
}

/** @param directory - that of one copy of BullMQ */
function setupOf(directory: string, createBackendFactory: object): SandboxSetup | undefined {
  const modules = loadedModules(/bullmq/u);
  // The package's index comes first, and would make each sandbox load all of BullMQ.
  const bullmq = modules.findLast((one) => one.file.startsWith(directory) && otherDefaultOf(one));
  if (bullmq === undefined) return undefined;
  const args = factories.get(otherDefaultOf(bullmq) as object);
  const backend = modules.find(
    ({ file, exports }) =>
      file.endsWith("bullmq.cjs") && exports.createBackendFactory === createBackendFactory,
  );
  const hasFunction = Object.values(args?.[1] ?? {}).some((value) => typeof value === "function");
  if (!args || !backend || hasFunction) return { bullmq: bullmq.file, refusal };
  return { bullmq: bullmq.file, backend: backend.file, args };
}

/** Without `given`, a sandbox gets the options of this process and a free port for its inspector. */
function withPreload(given: readonly string[] | undefined): string[] {
  const inherited = process.execArgv.map((option) =>
    option.startsWith("--inspect") ? `${option.split("=")[0]}=0` : option,
  );
  return [...(given ?? inherited), `--import=data:text/javascript,${encodeURIComponent(preload)}`];
}
