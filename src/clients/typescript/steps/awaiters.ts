/**
 * Finds out what awaits a function or a promise, by searching the stack, which in V8 continues with the
 * awaiting functions. It ends at a promise that has settled, or that has no subscriber or several.
 * AsyncLocalStorage would slow down every promise in the process, and edge runtimes may lack it.
 */

const marker = "quorumqStepFunction";
const framesMax = 64;

interface Frame {
  getFunctionName(): string | null;
  isPromiseAll?(): boolean;
}

/** Minifiers keep the names of properties. */
const named = {
  async quorumqStepFunction<Context>(work: (context: Context) => unknown, context: Context) {
    return await work(context);
  },
};

export const callAsStep = named[marker];

/** Returns whether the caller was called, or is awaited, by `callAsStep`. */
export function isInsideStep(): boolean {
  const stack = readStack((frames) => frames.some((frame) => frame.getFunctionName() === marker));
  return stack === true || String(stack).includes(marker);
}

/** Returns whether the caller is in a branch that a rejected `Promise.all` has left behind. */
export function isInAbandonedBranch(): boolean {
  const test = (frames: readonly Frame[]) =>
    frames.length < framesMax && frames.at(-1)?.isPromiseAll?.() === true;
  return readStack(test) === true;
}

/**
 * Resolves to whether the only awaiter of a pending promise is a `Promise.all` that has rejected.
 * @param resolve - the promise's own function, which is never called
 */
export function endsAtRejectedAll(resolve: (value: unknown) => void): Promise<boolean> {
  return new Promise((answer) => {
    const probe = () => new Promise(() => answer(isInAbandonedBranch()));
    void Promise.resolve().then(probe).then(resolve);
  });
}

/** Returns the result of `test`, or whatever an engine without `prepareStackTrace` has for a stack. */
function readStack(test: (frames: readonly Frame[]) => boolean): unknown {
  // Frameworks install a formatter that reads source maps, which is slow and may rename frames.
  const { stackTraceLimit, prepareStackTrace } = Error;
  Reflect.set(Error, "stackTraceLimit", framesMax);
  Reflect.set(Error, "prepareStackTrace", (_: Error, frames: readonly Frame[]) => test(frames));
  try {
    return new Error("stack").stack;
  } finally {
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
    Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  }
}
