/** What a task's record shows of its steps. */
import type { AttachmentView } from "../../../engine/queue/attachments.ts";
import { col, type TaskBlock, untilResumed } from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { awaitedStepOf, stepNumberOf } from "./column.ts";
import { waitingOf } from "./directory.ts";
import { entryKind } from "./entry.ts";
import { decodeStepName } from "./names.ts";
import { TaskSteps } from "./state.ts";

const awaitedKinds = { sleep: entryKind.sleep, signal: entryKind.wait, child: entryKind.child };

/** See `Attachments.describe`. */
export function describeSteps(
  state: State,
  block: TaskBlock,
  offset: number,
): AttachmentView | null {
  if (stepNumberOf(block, offset) === 0) return null;
  const waitsFor = awaitedStepOf(block, offset);
  const waits = waitsFor
    ? new TaskSteps(state, block, offset).select(waitingOf(awaitedKinds[waitsFor]))
    : [];
  const awaited = waits.find(({ isAwaited }) => isAwaited);
  const dueMs = block.get(col.DUE, offset);
  return {
    waitsFor,
    step: awaited ? decodeStepName(awaited.name) : null,
    stepAttempts: 0,
    unreadSignals: 0,
    ending: null,
    runAtMs: waitsFor && dueMs < untilResumed ? state.wall.ofDue(dueMs) : null,
  };
}
