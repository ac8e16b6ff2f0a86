/**
 * The promise of a step call, which knows whether the handler still depends on it. A wait that has lost
 * a race must not suspend the task: the handler has moved on, and the wait may never end.
 *
 * The language makes every subscription observable:
 * - `await` reads the promise's `constructor`, and bypasses `then` if that is `Promise`.
 * - `Promise.race`, `any` and `all` also read it, and then pass the same resolve or reject function to
 *   the `then` of each element. Once one element has called that function, the others have no effect.
 *
 * Any other subscription counts as a dependency, such as that of an async function that has lost a race.
 * This is a subclass because overriding `then` on an instance would slow down all promises in V8.
 */

type Callback = ((value: never) => unknown) | null | undefined;

interface Subscription {
  readonly onFulfilled: Callback;
  readonly onRejected: Callback;
  /** The promise that `then` has returned. */
  readonly derived: StepPromise;
}

/** The built-in callbacks that a step has called. A second call of one has no effect. */
const spent = new WeakSet<object>();

const ignore = () => undefined;

export class StepPromise extends Promise<unknown> {
  readonly #resolve: (value: unknown) => void;
  readonly #reject: (error: unknown) => void;
  readonly #onSubscribe: () => void;
  readonly #subscriptions: Subscription[] = [];
  #awaits = 0;

  static {
    Object.defineProperty(StepPromise.prototype, "constructor", {
      get(this: object) {
        if (#awaits in this) {
          this.#awaits++;
          this.#onSubscribe();
        }
        return Promise;
      },
    });
  }

  /** @param onSubscribe - called when `isAwaited` may have become true */
  constructor(onSubscribe: () => void) {
    let [resolve, reject]: [(value: unknown) => void, (error: unknown) => void] = [ignore, ignore];
    super((onValue, onError) => {
      resolve = onValue;
      reject = onError;
    });
    this.#resolve = resolve;
    this.#reject = reject;
    this.#onSubscribe = onSubscribe;
  }

  /** Returns whether settling a pending promise could still have an effect. */
  static isAwaited(promise: StepPromise): boolean {
    if (promise.#awaits > 0) return true;
    return promise.#subscriptions.some(({ onFulfilled, onRejected, derived }) => {
      if (spent.has(onFulfilled ?? ignore) || spent.has(onRejected ?? ignore)) return false;
      // At the end of a chain, a callback may resolve a promise of the handler's own.
      const isEnd = derived.#awaits === 0 && derived.#subscriptions.length === 0;
      return isEnd ? typeof onFulfilled === "function" : StepPromise.isAwaited(derived);
    });
  }

  /** Returns whether a pending promise has lost a race, and has not been awaited again. */
  static hasLost(promise: StepPromise): boolean {
    if (StepPromise.isAwaited(promise)) return false;
    return promise.#subscriptions.some(
      ({ onFulfilled, onRejected, derived }) =>
        spent.has(onFulfilled ?? ignore) ||
        spent.has(onRejected ?? ignore) ||
        StepPromise.hasLost(derived),
    );
  }

  /** Returns whether the handler has ever subscribed to a promise. */
  static isObserved(promise: StepPromise): boolean {
    const { length } = promise.#subscriptions.filter(({ onRejected }) => onRejected !== ignore);
    return promise.#awaits + length > 0;
  }

  /**
   * Settles a promise like `source`.
   * @param isHandled - whether an error is not reported as an unhandled rejection
   */
  static follow(promise: StepPromise, source: Promise<unknown>, isHandled: boolean): void {
    source.then(
      (value) => {
        for (const { onFulfilled } of promise.#subscriptions) markSpent(onFulfilled);
        promise.#resolve(value);
      },
      (error: unknown) => {
        for (const { onRejected } of promise.#subscriptions) markSpent(onRejected);
        if (isHandled) promise.catch(ignore);
        promise.#reject(error);
      },
    );
  }

  // biome-ignore lint/suspicious/noThenProperty: this is a promise
  override then(onFulfilled?: Callback, onRejected?: Callback): Promise<never> {
    // The reads of `constructor` by a combinator and by `super.then` are not awaits.
    const awaits = this.#awaits > 0 && isBuiltIn(onFulfilled) ? this.#awaits - 1 : this.#awaits;
    const derived = new StepPromise(this.#onSubscribe);
    StepPromise.follow(derived, super.then(onFulfilled as never, onRejected as never), false);
    this.#awaits = awaits;
    this.#subscriptions.push({ onFulfilled, onRejected, derived });
    return derived as Promise<unknown> as Promise<never>;
  }
}

/** The callbacks that promises and their combinators create are native and have no name. */
function isBuiltIn(callback: Callback): boolean {
  if (typeof callback !== "function" || callback.name !== "") return false;
  return /\{\s*\[native code\]\s*\}$/u.test(Function.prototype.toString.call(callback));
}

function markSpent(callback: Callback): void {
  if (callback && isBuiltIn(callback)) spent.add(callback);
}
