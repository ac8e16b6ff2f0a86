/** How workflows follow their tasks. */
import type { Owners } from "../../../engine/queue/owners.ts";
import {
  isFinished,
  isQueued,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { definitionPrefix, workflowIdOf } from "./state.ts";

export function createWorkflowOwners(state: State): Owners {
  const followUp = (block: TaskBlock): void => {
    state.pendingFollowUps.add(definitionPrefix + workflowIdOf(block));
  };
  return {
    kind: "workflow",
    // A workflow reports the durations of its tasks.
    recordsEveryAttempt: true,
    revivesCanceled: true,
    ordersTasks: true,
    needsFinishedTasks: true,
    blockDropped: followUp,
    tasksMoved(block, { from, to, isFinish }) {
      // A task that returns to its queue may have to wait for its predecessors again.
      const hasRun = isFinished(from) || from === taskState.leased;
      if (isFinish || (hasRun && isQueued(to))) followUp(block);
    },
    // The tasks are removed together, some time after the last one has finished.
    retains: () => true,
  };
}
