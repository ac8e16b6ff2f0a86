/**
 * The branches that continue after their `Promise.all` has rejected. One may be between two steps, in a request
 * or at a limiter, and have a compensation ahead. Only its promise shows that it has not ended.
 *
 * The error of the rejection leads to the execution: one of its steps has thrown it, or its handler ends with it.
 */
import { currentBurst } from "./next-turn.ts";
import { causesOf } from "./step-errors.ts";
import { StepPromise } from "./step-promise.ts";

const byError = new WeakMap<object, Branches>();

let isAllObserved = false;
let latest: { readonly burst: number; readonly branches: Branches } | undefined;

/** Returns those of a rejection that the caller may be handling, whose error need not be that of a step. */
export function justAbandoned(): Branches[] {
  return latest?.burst === currentBurst() ? [latest.branches] : [];
}

/** Called before a handler runs. */
export function observeAll(): void {
  if (isAllObserved) return;
  isAllObserved = true;
  const observed = new Proxy(Promise.all, {
    apply(original, self, args: [Iterable<unknown> | undefined]) {
      const [given] = args;
      if (self !== Promise || typeof given?.[Symbol.iterator] !== "function")
        return Reflect.apply(original, self, args);
      const elements = new Elements();
      return elements.join(Reflect.apply(original, self, [elements.watch(given)]));
    },
  });
  Reflect.set(Promise, "all", observed);
}

/** Those of one `Promise.all`. */
class Elements {
  private pending = 0;
  private branches: Branches | undefined;

  *watch(given: Iterable<unknown>): Generator<unknown> {
    for (const element of given) yield this.count(element);
  }

  /** Until `all` rejects, this function follows it in a stack; see `endsAtRejectedAll`. */
  async join(all: Promise<unknown>): Promise<unknown> {
    try {
      return await all;
    } catch (error) {
      this.branches = Branches.of(error) ?? new Branches().claim(error);
      this.branches.pending += this.pending;
      if (this.pending > 0) latest = { burst: currentBurst(), branches: this.branches };
      throw error;
    }
  }

  /**
   * Returns what stands for an element, whose stack would end at a second subscriber. Ignores the thenables
   * and subclasses of libraries, whose `then` may throw or repeat a request.
   */
  private count(element: unknown): unknown {
    try {
      if (element instanceof StepPromise && StepPromise.watch(element, this.end)) this.pending++;
      const isNative = Object.getPrototypeOf(element ?? {}) === Promise.prototype;
      if (!isNative || Object.hasOwn(element as object, "then")) return element;
      const watched = (element as Promise<unknown>).then(this.end, this.fail);
      this.pending++;
      return watched;
    } catch {
      // It is a proxy. The application must get its own error.
      return element;
    }
  }

  private readonly end = (outcome?: unknown): unknown => {
    this.pending--;
    this.branches?.end();
    return outcome;
  };

  private readonly fail = (error: unknown): never => {
    throw this.end(error);
  };
}

export class Branches {
  /** The number of those that have not ended. */
  pending = 0;
  /** Whether they no longer matter. An application may throw the same error object in other tasks. */
  isDropped = false;
  private readonly onEnd: (() => void) | undefined;
  private readonly waiters = new Set<Branches>();

  /** @param onEnd - called whenever a branch ends */
  constructor(onEnd?: () => void) {
    this.onEnd = onEnd;
  }

  static of(thrown: unknown): Branches | undefined {
    return [...causesOf(thrown)]
      .map((one) => byError.get(one))
      .find((one) => one?.isDropped === false);
  }

  /** Includes the branches that an error has left behind, and will. */
  claim(error: unknown): this {
    const other = Branches.of(error) ?? this;
    if (other !== this) this.include(other);
    if (typeof error === "object" && error !== null) byError.set(error, this);
    return this;
  }

  /** Counts others as one branch, until none of them is left. */
  include(other: Branches): void {
    if (other.pending === 0 || other.waiters.has(this)) return;
    this.pending++;
    other.waiters.add(this);
  }

  /** Called when a branch ends. */
  end(): void {
    if (--this.pending === 0) for (const one of this.waiters) this.waiters.delete(one) && one.end();
    this.onEnd?.();
  }
}
