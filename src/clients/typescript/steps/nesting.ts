/**
 * Distinguishes a step that is called inside another from one that runs concurrently with it, by
 * searching the stack, which in V8 includes the functions that await the caller. AsyncLocalStorage would
 * slow down every promise in the process, and edge runtimes may lack it.
 */

const marker = "quorumqStepFunction";
const framesMax = 64;

/** Minifiers keep the names of properties. */
const named = {
  async quorumqStepFunction<Context>(work: (context: Context) => unknown, context: Context) {
    return await work(context);
  },
};

export const callAsStep = named[marker];

/** Returns whether the caller was called, or is awaited, by `callAsStep`. */
export function isInsideStep(): boolean {
  // Frameworks install a formatter that reads source maps, which is slow and may rename frames.
  const { stackTraceLimit, prepareStackTrace } = Error;
  Reflect.set(Error, "stackTraceLimit", framesMax);
  Reflect.set(Error, "prepareStackTrace", hasMarker);
  try {
    const stack: unknown = new Error("stack").stack;
    return stack === true || String(stack).includes(marker);
  } finally {
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
    Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  }
}

function hasMarker(_: Error, frames: readonly { getFunctionName(): string | null }[]): boolean {
  return frames.some((frame) => frame.getFunctionName() === marker);
}
