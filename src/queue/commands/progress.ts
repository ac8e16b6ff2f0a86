/**
 * A heartbeat that also reports progress and log lines (base/task/progress.ts). Reports from a
 * worker that does not hold the lease are ignored.
 */
import { DecodeError } from "../../base/bytes.ts";
import { type DecodedProgress, decodeProgressReport } from "../../base/task/progress.ts";
import type { SettleBody, SettleResult } from "../command.ts";
import type { CommandType, QueueModule } from "../module.ts";
import type { Prefetch } from "../prefetch.ts";
import { col, type TaskBlock, taskState } from "../state/block.ts";
import type { State } from "../state/state.ts";
import { logKey, recordProgress } from "../state/task-history.ts";
import { blocksOf, forEachHeldItem, prefetchSettle, settle, settledCodec } from "./settle.ts";

export interface ProgressCommand extends SettleBody {
  readonly kind: "progress";
  /** One encoded report per item. */
  readonly reports: readonly Buffer[];
}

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

const progress: CommandType<ProgressCommand, SettleResult> = {
  kind: "progress",
  number: 19,
  admission: "settle",
  result: settledCodec,
  encode(out, { tenant, workerId, count, reports, groups }) {
    out.latin1(tenant);
    out.utf8(workerId);
    out.u16(count);
    for (const report of reports) out.sized(report);
    out.bytes(groups);
  },
  decode(input) {
    const [tenant, workerId, count] = [input.latin1(), input.utf8(), input.u16()];
    if (count > input.left) throw new DecodeError(`${count} reports`);
    const reports = Array.from({ length: count }, () => Buffer.from(input.sized()));
    return { kind: "progress", tenant, workerId, count, reports, groups: input.bytes(input.left) };
  },
  prefetch(state, command) {
    const blocks: (TaskBlock | undefined)[] = [];
    const missing = prefetchSettle(state, command, blocks);
    if (missing) return missing;
    const rows: Prefetch[] = [];
    forEachHeldItem(command, blocks, (block, offset) => {
      const key = logKey(block, offset);
      const isKnown = key === null || state.overlay.get(key) !== undefined;
      if (!isKnown && !state.loadedRows.has(key)) rows.push({ kind: "row", key });
    });
    return rows.length > 0 ? rows : null;
  },
  apply(state, command) {
    const blocks = blocksOf(state, command);
    forEachHeldItem(command, blocks, (block, offset, item) => {
      const key = logKey(block, offset);
      const log = key === null ? null : (state.overlay.get(key) ?? state.loadedRows.get(key));
      const report = decodeProgressReport(command.reports[item] as Buffer);
      reportProgress(state, block, offset, report, log ?? null);
    });
    return settle(state, command, blocks);
  },
};

export const progressModule = { commands: [progress] } as const satisfies QueueModule;
