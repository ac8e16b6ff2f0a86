/**
 * Schedules what follows when a task finishes: its webhook call, and its copy in a dead-letter
 * queue. A task without rules in a queue without settings has neither.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { TopicSettings } from "../../../common/base/topics.ts";
import { col, isDeadLetter, type TaskBlock, taskState } from "./block.ts";
import { followUpPrefixes } from "./keys.ts";
import type { State } from "./state.ts";

/** Returns the webhook URL of the block's tasks, else that of their queue. */
export function webhookOf({ rules, queue }: TaskBlock): string | undefined {
  return rules?.fields.webhook ?? queue.settings?.webhook;
}

/** Call it once for each task that finishes, after its columns are updated. */
export function onTaskFinished(state: State, block: TaskBlock, offset: number): void {
  if (block.get(col.STATE, offset) === taskState.failed) recordDeadLetter(state, block, offset);
  if (webhookOf(block) === undefined) return;
  state.finishedTasks.push({ block, offset });
  state.pendingFollowUps.add(followUpPrefixes.webhook);
}

/**
 * The rows of failed tasks that are not yet copied to a dead-letter queue (commands/dead-letters.ts).
 */
export const deadLetterPrefix = "y";

/** What a replica keeps in memory about those rows. The effect of a command never depends on it. */
class PendingDeadLetters {
  /** The number of rows. */
  count = 0;
  /** The block keys of the rows that are copied next. */
  readonly window = new Set<string>();
  /** The block key after which the window is refilled. */
  cursor = "";

  get isComplete(): boolean {
    return this.window.size === this.count;
  }

  /** Counts a new row. It does not pass the rows outside the window, which could otherwise starve. */
  add(key: string): void {
    if (this.isComplete && this.count < constants.deadLetterWindow) this.window.add(key);
    this.count++;
  }
}

export const pendingCopies = {
  memory: { boundedBy: "constants.deadLetterWindow" },
  create: () => new PendingDeadLetters(),
};

export function pendingDeadLetters(state: State): PendingDeadLetters {
  return state.moduleState(pendingCopies);
}

/** Returns the offsets of a block's failed tasks that are not yet copied; undefined if it has none. */
export function pendingOffsets(state: State, key: string): Uint8Array | undefined {
  const { isComplete, window } = pendingDeadLetters(state);
  return isComplete && !window.has(key) ? undefined : state.readRow(deadLetterPrefix + key);
}

function recordDeadLetter(state: State, block: TaskBlock, offset: number): void {
  const { key } = block;
  const settings: TopicSettings | null = block.queue.settings;
  if (settings?.deadLetterQueue === undefined) return;
  // For codeQ's topics, a task with a FAILED result is not a dead letter.
  if (settings.topic !== undefined && !isDeadLetter(block, offset)) return;
  const known = pendingOffsets(state, key);
  if (known?.includes(offset)) return;
  if (!known) pendingDeadLetters(state).add(key);
  const offsets = [...(known ?? []), offset];
  state.overlay.replace(deadLetterPrefix + key, Buffer.from(offsets));
}
