/**
 * Decides how many tasks a worker without the `prefetch` option claims beyond its free slots. That
 * pays only if handlers spend much of their time waiting for claims.
 *
 * Handlers are timed per claim, not per task. They count as short if the first slot is free again
 * within a few round trips, and at least half of the slots are by the time the next response arrives.
 */
import { constants, KiB } from "../../../common/base/constants/index.ts";

/** Beyond this many round trips between a response and the next claim, little is left to gain. */
const roundTripsMax = 4;
/** Leaves a wide margin to the time after which prefetched tasks are released. */
const busyMsMax = constants.clientPrefetchMs / 4;
/** Larger payloads take longer to parse than to claim, and holding them costs garbage collections. */
const payloadBytesMax = 32 * KiB;

export class PrefetchPolicy {
  private readonly concurrency: number;
  /** The number of further claims that must find a backlog and short handlers. */
  private claimsLeft: number = constants.clientPrefetchClaims;
  private requestedMs = 0;
  private deliveredMs = 0;
  private roundTripMs = 0;
  /** The slots that were idle when the last response arrived. */
  private idleSlots = 0;
  /** The tasks that were accepted from the last response, and their payload bytes. */
  private tasks = 0;
  private bytes = 0;

  constructor(concurrency: number) {
    this.concurrency = concurrency;
  }

  /** Records a claim, and returns the number of tasks that it should prefetch. */
  requested(nowMs: number): number {
    this.requestedMs = nowMs;
    const busyMs = nowMs - this.deliveredMs;
    if (busyMs >= Math.min(roundTripsMax * this.roundTripMs, busyMsMax)) this.reset();
    if (this.claimsLeft > 0 || this.bytes > this.tasks * payloadBytesMax) return 0;
    const fitting = (constants.clientPrefetchBytes * this.tasks) / Math.max(1, this.bytes);
    return Math.min(this.idleSlots, Math.floor(fitting));
  }

  /**
   * Records the response to the claim.
   * @param isFull - whether it has as many tasks as were requested
   * @param running - the handlers that have outlasted the claim
   */
  delivered(nowMs: number, isFull: boolean, running: number): void {
    this.deliveredMs = nowMs;
    this.roundTripMs = nowMs - this.requestedMs;
    this.idleSlots = this.concurrency - running;
    this.tasks = 0;
    this.bytes = 0;
    if (isFull && this.idleSlots >= running) this.claimsLeft = Math.max(0, this.claimsLeft - 1);
    else this.reset();
  }

  /** Records a task of the response. */
  accepted(payloadBytes: number, leaseMs: number): void {
    this.tasks++;
    this.bytes += payloadBytes;
    if (leaseMs < constants.clientPrefetchLeaseMs) this.reset();
  }

  /** Records that prefetched tasks had to be released. */
  released(): void {
    this.claimsLeft = constants.clientPrefetchRetryClaims;
  }

  private reset(): void {
    this.claimsLeft = Math.max(this.claimsLeft, constants.clientPrefetchClaims);
  }
}
