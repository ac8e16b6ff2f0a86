/** Returns tasks that a stream's worker has not started, so that they do not use an attempt. */
import { constants } from "../../../common/base/constants/index.ts";
import type { Timers } from "../../../common/base/effects.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { initialLeaseMs } from "../../../common/base/task/provisional-lease.ts";
import type { SettleBatch } from "../../router/router.ts";

export interface ReleaseDeps {
  readonly timers: Timers;
  newBatch(): SettleBatch;
}

export interface UnstartedTask {
  /** The id is ids[at..at+16). */
  readonly ids: Uint8Array;
  readonly at: number;
  readonly token: number;
}

/** Returns whether the code of a settle or heartbeat means that the lease has ended. */
export function isLeaseGone(code: number): boolean {
  return code === errorCodes.lease_lost.number || code === errorCodes.not_found.number;
}

/** Releases the tasks, and repeats that through an election for as long as an initial lease lasts. */
export function releaseTasks(
  deps: ReleaseDeps,
  tasks: readonly UnstartedTask[],
  leftMs = initialLeaseMs,
): void {
  for (let from = 0; from < tasks.length; from += constants.sliceTasks) {
    const slice = tasks.slice(from, from + constants.sliceTasks);
    const batch = deps.newBatch();
    for (const { ids, at, token } of slice) batch.release(ids, at, token);
    batch.send(({ codes }) => {
      const failed = slice.filter((_, i) => codes[i] !== 0 && !isLeaseGone(codes[i] as number));
      if (failed.length === 0 || leftMs <= 0) return;
      const repeat = () => releaseTasks(deps, failed, leftMs - constants.grpcSweepMs);
      deps.timers.after(constants.grpcSweepMs, repeat).unref?.();
    });
  }
}
