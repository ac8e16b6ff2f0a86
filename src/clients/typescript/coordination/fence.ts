/**
 * Fencing at the resource: the last defense against a holder that has not noticed its lease expire.
 */
import { QuorumQError } from "../errors.ts";

export interface Fence {
  /** The highest token admitted so far. */
  readonly token: number;
  /** Returns whether an operation with this token may proceed, and if so records the token. */
  admits(token: number): boolean;
  /** Like `admits`. @throws QuorumQError lease_lost if a higher token has been seen */
  check(token: number): void;
}

/**
 * Creates a fence, which rejects fencing tokens lower than the highest one seen. A process that
 * writes on behalf of others keeps one per resource. If the resource is a database, store the token
 * there and compare it in the same statement: `update jobs set …, fence = $1 where fence <= $1`.
 *
 * @param token - the highest token seen by an earlier process; defaults to 0
 */
export function createFence(token = 0): Fence {
  let latest = token;
  const admits = (one: number) => {
    if (!(one >= latest)) return false;
    latest = one;
    return true;
  };
  return {
    get token() {
      return latest;
    },
    admits,
    check(one) {
      if (admits(one)) return;
      const message = `fencing token ${one} is stale: token ${latest} has been seen`;
      throw new QuorumQError("lease_lost", message);
    },
  };
}
