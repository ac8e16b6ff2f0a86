/**
 * Chooses the cluster for the next tasks. Responsive clusters are used in round robin. A cluster
 * that leaves calls unanswered is skipped, and after a backoff a single call probes it again. This
 * module is pure: the caller supplies the time.
 */
import { constants } from "../../../common/base/constants/index.ts";
import { sha256Hex } from "../host.ts";

export class ClusterAvailability {
  readonly name: string;
  /** Number of calls in flight. */
  private pending = 0;
  /** Start of the current wait for any response, in monotonic ms; infinite once it was counted. */
  private waitsSinceMs = 0;
  /** Number of consecutive times it was found unresponsive; 0 while it responds. */
  private timeouts = 0;
  /** When it may be probed again; infinite while the probe is in flight. */
  private retryAtMs = 0;

  constructor(name: string) {
    this.name = name;
  }

  get hasPendingCalls(): boolean {
    return this.pending > 0;
  }

  get isSkipped(): boolean {
    return this.timeouts > 0;
  }

  get nextTryMs(): number {
    return this.isSkipped ? this.retryAtMs : 0;
  }

  /** Returns whether it takes part in the round robin. */
  isUp(nowMs: number): boolean {
    return nowMs >= this.nextTryMs;
  }

  callStarted(nowMs: number): void {
    if (this.pending++ === 0 || this.isSkipped) this.waitsSinceMs = nowMs;
    if (this.isSkipped) this.retryAtMs = Number.POSITIVE_INFINITY;
  }

  /** @param hasResponded - false if the call timed out or was withdrawn */
  callFinished(nowMs: number, hasResponded: boolean): void {
    this.pending--;
    if (hasResponded) {
      this.waitsSinceMs = nowMs;
      this.timeouts = 0;
    } else if (this.retryAtMs === Number.POSITIVE_INFINITY) {
      this.retryAtMs = nowMs + constants.clientFailoverMs;
    }
  }

  /** Allows the next call to probe it, because a connection was established. */
  connected(): void {
    this.retryAtMs = 0;
  }

  /** Marks it as skipped if calls have waited too long. */
  checkTimeout(nowMs: number): void {
    if (this.pending === 0 || nowMs - this.waitsSinceMs < constants.clientFailoverMs) return;
    this.waitsSinceMs = Number.POSITIVE_INFINITY;
    const waitMs = constants.clientFailoverMs * 2 ** Math.min(this.timeouts++, 10);
    this.retryAtMs = nowMs + Math.min(waitMs, constants.clientBackoffMsMax);
  }
}

/** Anything that identifies a cluster by name. */
export interface NamedCluster {
  readonly health: { readonly name: string };
}

interface Choosable extends NamedCluster {
  readonly health: ClusterAvailability;
}

/**
 * Returns the next responsive cluster or, if there is none, the one whose probe is due first.
 * @param rotation - a counter that the caller increments with each choice
 */
export function chooseCluster<One extends Choosable>(
  among: readonly One[],
  rotation: number,
  nowMs: number,
): One | undefined {
  const up = among.filter(({ health }) => health.isUp(nowMs));
  if (up.length > 0) return up[rotation % up.length];
  return among.toSorted((a, b) => a.health.nextTryMs - b.health.nextTryMs)[0];
}

/**
 * Orders the clusters for a key by rendezvous hashing. The order is the same in every program that
 * uses the same names, and for most keys it survives adding or removing a cluster.
 */
export function homesOf<One extends NamedCluster>(
  all: readonly One[],
  key: string,
): readonly One[] | Promise<readonly One[]> {
  const sorted = (weights: readonly string[]) =>
    all
      .map((one, i) => ({ one, weight: weights[i] ?? "" }))
      .sort((a, b) => (a.weight < b.weight ? 1 : -1))
      .map(({ one }) => one);
  const weights = all.map((one) => sha256Hex(`${one.health.name}\0${key}`));
  return weights.every((one) => typeof one === "string")
    ? sorted(weights)
    : Promise.all(weights).then(sorted);
}
