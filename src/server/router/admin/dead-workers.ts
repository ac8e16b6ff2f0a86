/**
 * Ends the leases of a worker whose process is known to have died. Only a process on the same machine
 * can know that, so the caller must present a key that the worker has left there. The worker's id
 * ends with a hash of the key (clients/typescript/worker/worker-record.ts).
 */
import { createHash } from "node:crypto";
import { QueueError } from "../../../common/base/errors.ts";
import { parseTaskId } from "../../../common/base/task/id.ts";
import type { WorkerLease } from "../../../engine/shard/queries/leases.ts";
import type { SettleBatch, SettleResults } from "../router.ts";
import { errorAfterWrite } from "../write-tracker.ts";

/** @throws QueueError permission_denied */
export function checkWorkerKey(workerId: string, key: string): void {
  const hash = createHash("sha256").update(key).digest("hex");
  if (workerId.endsWith(`#${hash.slice(0, 16)}`)) return;
  throw new QueueError("permission_denied", "key: does not belong to the worker");
}

/**
 * Returns the tasks of a worker that a signal has ended, and lets other leases expire now, which
 * counts as a crash. So do tasks with a single attempt, whose handlers must not start again.
 * @returns the number of leases that it has ended
 */
export async function endLeases(
  batch: SettleBatch,
  leases: readonly WorkerLease[],
  wasSignaled: boolean,
): Promise<number> {
  if (leases.length === 0) return 0;
  const id = Buffer.alloc(16);
  for (const lease of leases) {
    parseTaskId(lease.id, id);
    if (wasSignaled && lease.maxAttempts > 1) batch.abandon(id, 0, lease.leaseToken);
    else batch.heartbeat(id, 0, lease.leaseToken, 1);
  }
  const results = await new Promise<SettleResults>((resolve) => batch.send(resolve));
  const errors = leases.flatMap((_, i) => results.error(i) ?? []);
  const ended = leases.length - errors.length;
  const failure =
    errors.find(({ code }) => code === "unknown_outcome") ??
    errors.find(({ code }) => code !== "lease_lost" && code !== "not_found");
  if (failure) throw ended > 0 ? errorAfterWrite(failure) : failure;
  return ended;
}
