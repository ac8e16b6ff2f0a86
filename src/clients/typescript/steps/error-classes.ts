/**
 * Gives a restored error its class. What is stored are the names of the class and its bases.
 *
 * 1. The execution that has thrown the error knows the class itself.
 * 2. A replay may not: the process is new, or the handler defines its classes anew. The error then starts with
 *    the best guess, and takes the first class with the same names against which `instanceof` tests it.
 * 3. It never takes a class that the first execution has found to be another.
 *
 * `Error[Symbol.hasInstance]` observes those tests. It is defined when a step first throws a custom class.
 */
import {
  FailTask,
  PostponeTask,
  QuorumQError,
  RetryTask,
  restoredClasses,
  TaskFailedError,
} from "../errors.ts";

/** The bound of each table in this file. */
const entriesMax = 1000;

function remember<Value>(table: Map<string, Value>, key: string, value: Value): void {
  table.delete(key);
  table.set(key, value);
  if (table.size > entriesMax) table.delete(table.keys().next().value as string);
}

/** Returns a prototype and those of its bases, without that of `Object`. */
export function chainOf(prototype: object | null): object[] {
  const chain: object[] = [];
  for (let at = prototype; at && Object.getPrototypeOf(at); at = Object.getPrototypeOf(at))
    chain.push(at);
  return chain;
}

const namesOf = (prototype: object) =>
  chainOf(prototype).map(({ constructor: type }) => String(type?.name).slice(0, 100));

const standard = new Map<string, object>(
  [
    ...[Error, TypeError, RangeError, SyntaxError, ReferenceError, URIError, EvalError],
    ...[AggregateError, DOMException],
    ...[FailTask, RetryTask, PostponeTask, QuorumQError, TaskFailedError],
  ].map(({ prototype }) => [namesOf(prototype).join(), prototype]),
);

/** The prototypes that steps have thrown last, by their names. */
const latest = new Map<string, object>();

/** What this process knows of the classes in one step's error, including its causes. */
export class ThrownClasses {
  private static readonly ofSteps = new Map<string, ThrownClasses>();
  private readonly prototypes = new Map<string, object>();
  /** The classes that have the names of one of these, and are not it. */
  private readonly namesakes = new WeakSet<object>();
  private deliveries = 0;

  /** Starts the record of a failed attempt. @param key - identifies the task and the step */
  static record(key: string): ThrownClasses {
    const classes = new ThrownClasses();
    remember(ThrownClasses.ofSteps, key, classes);
    return classes;
  }

  /** Returns the function that gives their classes to the errors of one delivery of a step. */
  static restorer(key: string): (error: Error, names: readonly string[]) => void {
    const classes = ThrownClasses.ofSteps.get(key) ?? new ThrownClasses();
    return classes.deliver();
  }

  /** Returns the names of an error's classes, from the most specific. */
  add(error: object): string[] {
    const chain = chainOf(Object.getPrototypeOf(error));
    for (const prototype of chain) {
      const key = namesOf(prototype).join();
      if (!this.prototypes.has(key)) this.prototypes.set(key, prototype);
      remember(latest, key, prototype);
    }
    return namesOf(Object.getPrototypeOf(error));
  }

  private deliver() {
    const isReplay = this.deliveries++ > 0;
    return (error: Error, names: readonly string[]) => this.restore(error, names, isReplay);
  }

  private restore(error: Error, names: readonly string[], isReplay: boolean): void {
    const keys = names.map((_, i) => names.slice(i).join());
    const [own = "Error"] = keys;
    const known = keys.map(
      (key) => standard.get(key) ?? this.prototypes.get(key) ?? latest.get(key),
    );
    const base = known.find(Boolean) ?? Error.prototype;
    Object.setPrototypeOf(error, known[0] ?? standIn(names[0], base));
    if (standard.has(own)) return;
    const isCertain = !isReplay && this.prototypes.has(own);
    /** The classes that are still open. A match decides one, and with it its bases. */
    let open = keys;
    observeInstanceOf();
    restoredClasses.add(error, (prototype, isInstance) => {
      const at = open.indexOf(namesOf(prototype).join());
      if (at < 0) return isInstance;
      if (isCertain) {
        if (!isInstance) this.namesakes.add(prototype);
        return isInstance;
      }
      if (!isInstance && this.namesakes.has(prototype)) return false;
      open = open.slice(0, at);
      return isInstance || Reflect.setPrototypeOf(error, prototype);
    });
  }
}

/** Returns a prototype whose `constructor.name` is that of an unknown class. */
function standIn(name: string | undefined, base: object): object {
  const type = Object.defineProperty(() => undefined, "name", { value: name });
  return Object.create(base, { constructor: { value: type, writable: true, configurable: true } });
}

function observeInstanceOf(): void {
  if (Object.hasOwn(Error, Symbol.hasInstance)) return;
  Reflect.defineProperty(Error, Symbol.hasInstance, {
    configurable: true,
    writable: true,
    value(this: abstract new () => object, value: unknown) {
      return restoredClasses.isInstance(this, value);
    },
  });
}
