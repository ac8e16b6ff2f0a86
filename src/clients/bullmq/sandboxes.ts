/**
 * Takes the default backend to the parts of an application that have a BullMQ of their own, in which
 * it would be Redis: sandboxed processors, and second copies of the package.
 */
import { createRequire } from "node:module";
import { setEnvironmentData } from "node:worker_threads";
import type { WorkerOptions } from "bullmq";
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

/** The factories that `createBackendFactory` has returned. */
const factories = new WeakMap<object, FactoryArguments>();
let hasCheckedCopies = false;

export function registerFactory(factory: object, args: FactoryArguments): void {
  factories.set(factory, args);
}

interface LoadedModule {
  readonly file: string;
  readonly exports: {
    readonly getDefaultBackendFactory?: () => object;
    readonly createRedisBackend?: object;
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
 * Changes the options of a new `Worker` so that its sandboxes start with this process' default backend.
 * @param createBackendFactory - identifies the file of this backend
 */
export function prepareSandboxes(options: Partial<WorkerOptions>, createBackendFactory: object) {
  const setup = setupOf(createBackendFactory);
  if (setup === undefined) return;
  // Certificates may be buffers.
  const json = JSON.stringify(setup, (_, value) =>
    value?.type === "Buffer" ? Buffer.from(value.data).toString() : value,
  );
  if (options.useWorkerThreads) {
    const given = options.workerThreadsOptions;
    setEnvironmentData(setupName, json);
    options.workerThreadsOptions = { ...given, execArgv: withPreload(given?.execArgv) };
    return;
  }
  const given = options.workerForkOptions;
  const environment = () => ({ ...(given?.env ?? process.env), [setupName]: json });
  options.workerForkOptions = {
    ...given,
    execArgv: withPreload(given?.execArgv),
    // It is read at each start of a sandbox. An application that logs its options shows none of it.
    get env() {
      return Object.defineProperty(environment(), "toJSON", { value: () => undefined });
    },
  };
}

function setupOf(createBackendFactory: object): SandboxSetup | undefined {
  const modules = loadedModules(/[\\/]bullmq[\\/.]/u);
  // The package's index comes first, and would make each sandbox load all of BullMQ.
  const bullmq = modules.findLast(otherDefaultOf);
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
