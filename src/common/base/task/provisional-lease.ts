/**
 * Provisional leases. A delivery can be lost with its connection, in which case no worker knows
 * about the lease. Such an attempt must not be a task's last one. The SDK therefore claims with
 * provisional leases and starts a last attempt only after a heartbeat has been acknowledged: a
 * provisional lease that expires without a heartbeat was never started. A worker that does not use
 * this protocol may have crashed mid-task, so its attempt always counts.
 *
 * Leases are claimed in whole seconds. The log and the store mark a provisional lease by adding one
 * millisecond.
 */

const secondMs = 1000;

/**
 * The longest lease that is granted to a worker that sends receipts, before it is known to have the
 * task (server/edge/grpc/initial-leases.ts). `apply` reads it, so a change needs a feature level.
 */
export const initialLeaseMs = 30_000;

/** @param leaseMs - whole seconds */
export function provisionalMs(leaseMs: number): number {
  return leaseMs + 1;
}

/**
 * Returns the lease of a task that has its own length, or whose queue has one.
 * @param claimMs - the length in the claim, which is an initial lease or a full one
 */
export function initialLeaseOf(claimMs: number, ownMs: number): number {
  if (!isProvisional(claimMs) || claimMs > provisionalMs(initialLeaseMs)) return ownMs;
  return provisionalMs(Math.min(Math.ceil(ownMs / secondMs) * secondMs, initialLeaseMs));
}

export function isProvisional(leaseMs: number): boolean {
  return leaseMs % secondMs === 1;
}
