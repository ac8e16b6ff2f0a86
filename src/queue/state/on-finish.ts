/**
 * Schedules what follows when a task finishes: its webhook call, and its copy in a dead-letter
 * queue. For a task without rules in a queue without settings, this costs two comparisons with
 * null.
 */
import { hasLevel } from "../../base/feature-level.ts";
import { col, type TaskBlock, taskState } from "./block.ts";
import { followUpPrefixes } from "./keys.ts";
import type { State } from "./state.ts";

/** Returns the webhook URL of the block's tasks, else that of their queue. */
export function webhookOf({ rules, queue }: TaskBlock): string | undefined {
  return rules?.fields.webhook ?? queue.settings?.webhook;
}

/** Call it once for each task that finishes, after its columns are updated. */
export function onTaskFinished(state: State, block: TaskBlock, offset: number): void {
  if (block.rules === null && block.queue.settings === null) return;
  if (block.get(col.STATE, offset) === taskState.dead) recordDeadLetter(state, block, offset);
  if (webhookOf(block) === undefined || !hasLevel(state, "second")) return;
  state.finishedTasks.push({ block, offset });
  state.pendingFollowUps.add(followUpPrefixes.webhook);
}

/**
 * The rows of dead tasks that are not yet copied to a dead-letter queue (commands/dead-letters.ts).
 */
export const deadLetterPrefix = "y";

export const pendingCopies = {
  memory: { boundedBy: "the leader job, which copies them whenever new tasks are admitted" },
  create: () => new Map<string, readonly number[]>(),
};

/** Returns the offsets of the dead tasks that are not yet copied, by block key. */
export function pendingDeadLetters(state: State): Map<string, readonly number[]> {
  return state.moduleState(pendingCopies);
}

function recordDeadLetter(state: State, { key, queue }: TaskBlock, offset: number): void {
  if (queue.settings?.deadLetterQueue === undefined) return;
  const pending = pendingDeadLetters(state);
  const known = pending.get(key) ?? [];
  if (known.includes(offset)) return;
  const offsets = [...known, offset];
  pending.set(key, offsets);
  state.overlay.replace(deadLetterPrefix + key, Buffer.from(offsets));
}
