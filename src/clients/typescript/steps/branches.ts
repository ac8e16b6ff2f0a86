/**
 * The branches that continue after their `Promise.all` has rejected. One may be between two steps, in a request
 * or at a limiter, and have a compensation ahead. Only its promise shows that it has not ended.
 *
 * The error of the rejection leads to the execution: one of its steps has thrown it, or its handler ends with it.
 */
import { causesOf } from "./step-errors.ts";
import { StepPromise } from "./step-promise.ts";

const byError = new WeakMap<object, Branches>();

let isAllObserved = false;

/** Called before a handler runs. */
export function observeAll(): void {
  if (isAllObserved) return;
  isAllObserved = true;
  const observed = new Proxy(Promise.all, {
    apply(original, self, args: [unknown]) {
      const all: Promise<unknown> = Reflect.apply(original, self, args);
      const [given] = args;
      if (self !== Promise || !(Array.isArray(given) || given instanceof Set)) return all;
      const elements = [...given];
      return all.then(undefined, (error: unknown) => {
        const branches = Branches.of(error) ?? new Branches().claim(error);
        for (const one of elements) branches.add(one);
        throw error;
      });
    },
  });
  Reflect.set(Promise, "all", observed);
}

export class Branches {
  /** The number of those that have not ended. */
  pending = 0;
  /** Whether they no longer matter. An application may throw the same error object in other tasks. */
  isDropped = false;
  private readonly onEnd: (() => void) | undefined;
  private readonly waiters: (() => void)[] = [];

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
    if (other !== this && other.pending > 0)
      this.add(new Promise<void>((resolve) => other.waiters.push(resolve)));
    if (typeof error === "object" && error !== null) byError.set(error, this);
    return this;
  }

  /** Ignores the thenables and subclasses of libraries, whose `then` may throw or repeat a request. */
  add(branch: unknown): void {
    const end = () => {
      if (--this.pending === 0) for (const waiter of this.waiters.splice(0)) waiter();
      this.onEnd?.();
    };
    try {
      const promise = branch instanceof StepPromise ? StepPromise.sourceOf(branch) : branch;
      if (Object.getPrototypeOf(promise ?? {}) !== Promise.prototype) return;
      void Promise.prototype.then.call(promise, end, end);
      this.pending++;
    } catch {
      // It is a proxy. The application must get its own error.
    }
  }
}
