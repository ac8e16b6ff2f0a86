/**
 * Invariants. A violation is a bug and stops the node, in production too, because a queue that
 * continues with corrupt state would return wrong results.
 */

export class InvariantError extends Error {
  override readonly name = "InvariantError";
}

/** Throws an InvariantError with the rule and the offending values unless the condition holds. */
export function assert(condition: boolean, rule: string, ...values: unknown[]): asserts condition {
  if (!condition) {
    throw new InvariantError(`${rule}: ${values.map(String).join(", ")}`);
  }
}

/** Asserts that a switch over a union is exhaustive. */
export function unreachable(value: never): never {
  throw new InvariantError(`unreachable: ${JSON.stringify(value)}`);
}

/** Returns a value that the surrounding code guarantees to be neither null nor undefined. */
export function present<T>(value: T | undefined | null, rule: string): T {
  if (value === undefined || value === null) throw new InvariantError(`missing: ${rule}`);
  return value;
}
