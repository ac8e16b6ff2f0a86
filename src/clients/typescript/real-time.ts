/**
 * The runtime's own timers and clocks, even while a test runner has replaced the global ones.
 *
 * A callback that is given to a fake timer is lost when the test restores the real ones. A
 * connection that outlives the test would then wait forever for a flush or a reconnect that it has
 * scheduled. The build also substitutes these functions for the globals in bundled libraries.
 */

/** Absent in edge runtimes. This file has no imports, so that it loads there. */
const builtin = globalThis.process?.getBuiltinModule?.bind(globalThis.process) as
  | typeof process.getBuiltinModule
  | undefined;

type Callback = (...args: unknown[]) => void;

/** Vitest and Jest attach their `clock` to a fake, and node:test installs bound methods. */
function isReal(candidate: unknown): boolean {
  if (typeof candidate !== "function") return false;
  if ("clock" in candidate || "_isMockFunction" in candidate) return false;
  return !candidate.name.startsWith("bound #");
}

/** Returns the real function for `owner[name]`, or undefined if none can be found. */
function findReal<Owner extends object, Name extends keyof Owner & string>(
  owner: Owner | undefined,
  name: Name,
): Owner[Name] | undefined {
  const current = owner?.[name] as { readonly clock?: Record<string, unknown> } | undefined;
  const timers = builtin?.("node:timers") as Record<string, unknown> | undefined;
  return [current, current?.clock?.[`_${name}`], timers?.[name]].find(isReal) as Owner[Name];
}

type TimeoutClass = new (
  callback: Callback,
  delayMs: number,
  args: unknown[],
  repeats: boolean,
  isReferenced: boolean,
) => NodeJS.Timeout;

let Timeout: TimeoutClass | undefined;

/**
 * Starts a timer without `setTimeout`, of which node:test leaves no original behind. The timeout of
 * a socket is always real, and so provides Node's class of timers.
 */
function startTimer(repeats: boolean, callback: Callback, delayMs: number, args: unknown[]) {
  if (Timeout === undefined) {
    const socket = new (process.getBuiltinModule("node:net").Socket)().setTimeout(1);
    const key = Object.getOwnPropertySymbols(socket).find((one) => one.description === "timeout");
    Timeout = Reflect.get(socket, key as symbol).constructor as TimeoutClass;
    socket.setTimeout(0).destroy();
  }
  return new Timeout(callback, Math.max(delayMs, 1), args, repeats, true).refresh();
}

const stopTimer = (timer?: NodeJS.Timeout) => void timer?.close();

export const realSetTimeout = (findReal(globalThis, "setTimeout") ??
  ((callback: Callback, delayMs = 1, ...args: unknown[]) =>
    startTimer(false, callback, delayMs, args))) as typeof globalThis.setTimeout;

export const realSetInterval = (findReal(globalThis, "setInterval") ??
  ((callback: Callback, delayMs = 1, ...args: unknown[]) =>
    startTimer(true, callback, delayMs, args))) as typeof globalThis.setInterval;

/** Clears a timeout or an interval. */
export const realClearTimeout = (findReal(globalThis, "clearTimeout") ??
  stopTimer) as typeof globalThis.clearTimeout;

export const realSetImmediate: (callback: () => void) => unknown =
  findReal(globalThis, "setImmediate") ?? ((callback) => realSetTimeout(callback, 0));

export const realQueueMicrotask: (callback: () => void) => void =
  findReal(globalThis, "queueMicrotask") ?? ((callback) => void Promise.resolve().then(callback));

export const realNextTick: (callback: Callback, ...args: unknown[]) => void =
  findReal(globalThis.process, "nextTick") ??
  ((callback, ...args) => realQueueMicrotask(() => callback(...args)));

const realPerformance = builtin?.("node:perf_hooks").performance ?? globalThis.performance;

/** Returns the ms since an arbitrary origin. */
export const realMonotonicMs = (): number => realPerformance.now();

/** Returns the ms since the Unix epoch. */
export const realWallMs: () => number = /^function now\(\) \{\s+\[native code\]/u.test(
  String(globalThis.Date.now),
)
  ? globalThis.Date.now
  : () => Math.floor(realPerformance.timeOrigin + realPerformance.now());
