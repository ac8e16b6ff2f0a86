/** The progress and log lines that a worker reports for a task (common/base/task/progress.ts). */
import type { DecodedProgress } from "../../../common/base/task/progress.ts";
import { col, type TaskBlock, taskState } from "../state/block.ts";
import type { State } from "../state/state.ts";
import { recordProgress } from "../state/task-history.ts";

/** Stores a report, and lists a running task as reporting. @param log - see `recordProgress` */
export function reportProgress(
  state: State,
  block: TaskBlock,
  offset: number,
  report: DecodedProgress,
  log: Uint8Array | null,
): void {
  recordProgress(state, block, offset, report, log);
  if (report.progress === null && report.lines.count === 0) return;
  if (block.get(col.STATE, offset) !== taskState.leased) return;
  const { queue, key: blockKey } = block;
  const [token, sinceMs] = [block.get(col.TOKEN, offset), block.get(col.UPDATED, offset)];
  const atMs = state.counters.timeMs;
  state.activities.reported(queue, { blockKey, offset, token, sinceMs, atMs }, state.slotsMax);
}
