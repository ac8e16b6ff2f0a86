/**
 * Replaces ../real-time.ts in the web build. The globals are captured when the module loads, so
 * fake timers that a test installs later have no effect on them.
 */

const { setTimeout: startTimer, clearTimeout: stopTimer, performance: monotonic } = globalThis;

export const realSetTimeout = (callback: () => void, ms: number) => startTimer(callback, ms);
export const realClearTimeout = (timer: ReturnType<typeof startTimer>) => stopTimer(timer);
/** A timer would be delayed by up to a second in the background tab of a browser. */
export const realSetImmediate = (callback: () => void) => void Promise.resolve().then(callback);
export const realWallMs = globalThis.Date.now;
export const realMonotonicMs = (): number => monotonic?.now() ?? realWallMs();
