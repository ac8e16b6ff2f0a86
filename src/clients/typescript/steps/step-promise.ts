/**
 * The promise of a step call, which knows whether the handler still depends on it. A wait that has lost
 * a race must not suspend the task: the handler has moved on, and the wait may never end.
 *
 * The language makes every subscription observable:
 * - `await` reads the promise's `constructor`, and bypasses `then` if that is `Promise`.
 * - `Promise.race`, `any` and `all` also read it, and then pass the same resolve or reject function to
 *   the `then` of each element. Once one element has called that function, the others have no effect.
 *
 * Only the victory of an element that is no step, such as an async function, is invisible. `observeRaces`
 * therefore wraps `Promise.race` and `Promise.any`.
 *
 * Any other subscription counts as a dependency, such as that of an async function that has lost a race.
 * This is a subclass because overriding `then` on an instance would slow down all promises in V8.
 */
import { endsAtRejectedAll } from "./awaiters.ts";

type Callback = ((value: never) => unknown) | null | undefined;

interface Subscription {
  readonly onFulfilled: Callback;
  readonly onRejected: Callback;
  /** The promise that `then` has returned. */
  readonly derived: StepPromise;
}

type Outcome = "onFulfilled" | "onRejected";

/** The built-in callbacks that a step has called. A second call of one has no effect. */
const spent = new WeakSet<object>();

const ignore = () => undefined;

let areRacesObserved = false;
/** The promise that was created last. */
let latest: StepPromise | null = null;

/** Called before a handler runs. A race without steps is left alone. */
export function observeRaces(): void {
  if (areRacesObserved) return;
  areRacesObserved = true;
  for (const name of ["race", "any"] as const) {
    const observed = new Proxy(Promise[name], {
      apply(original, self, args: [unknown]) {
        const race: Promise<unknown> = Reflect.apply(original, self, args);
        const [elements] = args;
        const given = Array.isArray(elements) || elements instanceof Set ? [...elements] : [];
        const steps = given.filter((one) => one instanceof StepPromise);
        if (latest) StepPromise.noteRace(latest);
        // Beside a second subscriber of the race, `isAbandoned` could not follow it.
        return steps.length === 0 ? race : StepPromise.enter(steps, race);
      },
    });
    Reflect.set(Promise, name, observed);
  }
}

export class StepPromise extends Promise<unknown> {
  readonly #resolve: (value: unknown) => void;
  readonly #reject: (error: unknown) => void;
  readonly #onSubscribe: () => void;
  readonly #subscriptions: Subscription[] = [];
  /** What is called when it settles; undefined unless it follows a source and is pending. */
  #watchers: (() => void)[] | undefined;
  #awaits = 0;
  #precedesRace = false;
  /** The callback that receives the outcome; null while the promise is pending. */
  #outcome: Outcome | null = null;

  static {
    void Object.defineProperty(StepPromise.prototype, "constructor", {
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
    let resolve: (value: unknown) => void = ignore;
    let reject: (error: unknown) => void = ignore;
    super((onValue, onError) => {
      resolve = onValue;
      reject = onError;
    });
    this.#resolve = resolve;
    this.#reject = reject;
    this.#onSubscribe = onSubscribe;
    latest = this;
  }

  /** A step inside an async function does not reach a race, but is usually the last one called before it. */
  static noteRace(promise: StepPromise): void {
    promise.#precedesRace = true;
  }

  /** Returns whether a promise seems to take part in a race. */
  static mayRace(promise: StepPromise): boolean {
    return (
      promise.#precedesRace ||
      promise.#subscriptions.some((one) => StepPromise.mayRace(one.derived))
    );
  }

  /** Returns whether settling a pending promise could still have an effect. */
  static isAwaited(promise: StepPromise): boolean {
    if (promise.#awaits > 0) return true;
    return promise.#subscriptions.some((subscription) => {
      if (isSpent(subscription)) return false;
      const { onFulfilled, derived } = subscription;
      // At the end of a chain, a callback may resolve a promise of the handler's own.
      const isEnd = derived.#awaits === 0 && derived.#subscriptions.length === 0;
      return isEnd ? typeof onFulfilled === "function" : StepPromise.isAwaited(derived);
    });
  }

  /** Returns whether a pending promise has lost a race, and has not been awaited again. */
  static hasLost(promise: StepPromise): boolean {
    if (StepPromise.isAwaited(promise)) return false;
    return promise.#subscriptions.some((one) => isSpent(one) || StepPromise.hasLost(one.derived));
  }

  /** Returns whether a promise that its `then` has returned has lost. */
  static hasLostChain(promise: StepPromise): boolean {
    return promise.#subscriptions.some((one) => StepPromise.hasLost(one.derived));
  }

  /** Like `hasLost`, but false for the rest of a `Promise.all` that has rejected. */
  static hasLostRace(promise: StepPromise): boolean {
    if (StepPromise.isAwaited(promise)) return false;
    return promise.#subscriptions.some(
      ({ onFulfilled, derived }) =>
        spent.has(onFulfilled ?? ignore) || StepPromise.hasLostRace(derived),
    );
  }

  /** Returns a promise like `race`, and ends the subscriptions that it has made once it is decided. */
  static async enter(promises: readonly StepPromise[], race: Promise<unknown>): Promise<unknown> {
    const resolvers = promises.map((one) => one.#subscriptions.at(-1)?.onFulfilled);
    try {
      return await race;
    } finally {
      for (const resolve of resolvers) if (resolve) spent.add(resolve);
      for (const one of promises) one.#onSubscribe();
    }
  }

  /**
   * Settles a promise like `source`.
   * @param errorOf - converts an error, which is then not reported as an unhandled rejection
   */
  static follow(
    promise: StepPromise,
    source: Promise<unknown>,
    errorOf?: (error: unknown) => unknown,
  ): void {
    promise.#watchers ??= [];
    const recorded = source.then(
      (value) => {
        promise.#record("onFulfilled");
        return value;
      },
      (error: unknown) => {
        promise.#record("onRejected");
        if (errorOf) promise.catch(ignore);
        throw errorOf ? errorOf(error) : error;
      },
    );
    // A stack continues from one promise to another only through its own functions.
    recorded.then(promise.#resolve, promise.#reject);
  }

  /** Returns whether a promise may still settle, and then calls a function that is no subscriber. */
  static watch(promise: StepPromise, onSettled: () => void): boolean {
    return promise.#watchers?.push(onSettled) !== undefined;
  }

  /** Resolves to whether a pending promise is in a branch that a rejected `Promise.all` has left behind. */
  static isAbandoned(promise: StepPromise): Promise<boolean> {
    return endsAtRejectedAll(promise.#resolve);
  }

  /** Rejects a promise that follows a source which never settles. */
  static abort(promise: StepPromise, error: unknown): void {
    if (promise.#outcome === null) StepPromise.follow(promise, Promise.reject(error), () => error);
  }

  #record(outcome: Outcome): void {
    this.#outcome = outcome;
    for (const subscription of this.#subscriptions) markSpent(subscription, outcome);
    for (const watcher of this.#watchers ?? []) watcher();
    this.#watchers = undefined;
  }

  // biome-ignore lint/suspicious/noThenProperty: a Promise subclass, which records its subscribers
  override then(onFulfilled?: Callback, onRejected?: Callback): Promise<never> {
    // The reads of `constructor` by a combinator and by `super.then` are not awaits.
    const awaits = this.#awaits > 0 && isBuiltIn(onFulfilled) ? this.#awaits - 1 : this.#awaits;
    const derived = new StepPromise(this.#onSubscribe);
    StepPromise.follow(derived, super.then(onFulfilled as never, onRejected as never));
    this.#awaits = awaits;
    const subscription = { onFulfilled, onRejected, derived };
    this.#subscriptions.push(subscription);
    this.#onSubscribe();
    if (this.#outcome !== null) markSpent(subscription, this.#outcome);
    return derived as Promise<unknown> as Promise<never>;
  }
}

/** The callbacks that promises and their combinators create are native and have no name. */
function isBuiltIn(callback: Callback): boolean {
  if (typeof callback !== "function" || callback.name !== "") return false;
  return /\{\s*\[native code\]\s*\}$/u.test(Function.prototype.toString.call(callback));
}

function isSpent({ onFulfilled, onRejected }: Subscription): boolean {
  return spent.has(onFulfilled ?? ignore) || spent.has(onRejected ?? ignore);
}

function markSpent(subscription: Subscription, outcome: Outcome): void {
  const callback = subscription[outcome];
  if (callback && isBuiltIn(callback)) spent.add(callback);
}
