/** The rules for the setting `singleShard`, and for the settings that require it. */

import { QueueError } from "../../../common/base/errors.ts";
import { requiresHomeShard } from "../../../common/base/task/home-shard.ts";
import {
  copyTargetOf,
  keepsKeyOrder,
  type QueueSettings,
  targetQueuesOf,
} from "../../../common/base/task/queue-settings.ts";
import type { QueueFacts } from "../../router/admin/admin.ts";

/** The settings that decide the ids of tasks, so that a change would lose track of existing ones. */
const idSettings = ["singleShard", "keysAreExternalIds"] as const;

/**
 * Checks new settings of a queue.
 * @throws QueueError invalid_argument, no_leader
 */
export async function checkSingleShard(
  name: string,
  next: QueueSettings,
  facts: QueueFacts,
): Promise<void> {
  for (const setting of [
    "keysAreExternalIds",
    "eventLogSize",
    "maxCompleted",
    "maxFailed",
  ] as const) {
    if (!next[setting] || next.singleShard) continue;
    throw invalid(setting, `${setting.startsWith("max") ? "above 0 " : ""}requires singleShard`);
  }
  for (const setting of ["maxLeased", "maxStarts"] as const) {
    if (next[setting] === undefined || next.singleShard) continue;
    throw invalid(setting, "requires singleShard; for other queues, use a named limit");
  }
  if (next.startsPeriodSeconds !== undefined && next.maxStarts === undefined) {
    throw invalid("startsPeriodSeconds", "requires maxStarts");
  }
  const queues = await facts.queues();
  const settingsOf = (queue: string) => queues?.get(queue)?.settings ?? null;
  const [was, is] = [settingsOf(name)?.singleShard === true, next.singleShard === true];
  // A client that does not know a setting must not turn it off, which can delete values and events.
  for (const setting of idSettings) {
    if (!settingsOf(name)?.[setting] || next[setting] !== undefined) continue;
    throw invalid(setting, "must be given, because the queue has it; false turns it off");
  }
  if (facts.shardCount > 1) {
    checkTargets(next, settingsOf);
    checkKeyOrder(name, next, queues);
    for (const [source, { settings }] of is && !was ? (queues ?? []) : []) {
      if (!targetQueuesOf(settings).includes(name)) continue;
      throw invalid(
        "singleShard",
        `the queue receives copies or dead letters of ${source}, ${stay}`,
      );
    }
  }
  const changeFrom = (current: QueueSettings | null | undefined) =>
    idSettings.find((setting) => (current?.[setting] === true) !== (next[setting] === true));
  if (changeFrom(settingsOf(name)) === undefined) return;
  const tasks = await facts.countTasks();
  if (tasks === 0) return;
  // Another request may have made the same change, and then created the tasks.
  const changed = changeFrom((await facts.queues())?.get(name)?.settings);
  if (changed === undefined) return;
  const rule = `can be turned ${next[changed] ? "on" : "off"} only while the queue has no tasks`;
  throw invalid(
    changed,
    `${rule}, also finished ones, and it has ${tasks}: purge them, or use another queue`,
  );
}

const stay = "which stay in the shard of their original";

function checkTargets(
  { copyTo = [], deadLetterQueue }: QueueSettings,
  settingsOf: (queue: string) => QueueSettings | null,
): void {
  const targets = copyTo.map((text) => ["copyTo", copyTargetOf(text).queue] as [string, string]);
  if (deadLetterQueue !== undefined) targets.push(["deadLetterQueue", deadLetterQueue]);
  for (const [field, queue] of targets) {
    if (!requiresHomeShard(queue, settingsOf(queue))) continue;
    throw invalid(field, `the single-shard queue ${queue} cannot receive copies, ${stay}`);
  }
}

/** An ordered queue needs a key's tasks in the key's shard, which a single-shard source cannot provide. */
function checkKeyOrder(
  name: string,
  next: QueueSettings,
  queues: Awaited<ReturnType<QueueFacts["queues"]>>,
): void {
  if (!next.ordered && targetQueuesOf(next).length === 0) return;
  const settingsOf = (queue: string) => (queue === name ? next : queues?.get(queue)?.settings);
  for (const source of [name, ...(queues?.keys() ?? [])]) {
    const settings = settingsOf(source);
    if (!requiresHomeShard(source, settings)) continue;
    const unordered = { ...settings, ordered: false };
    if (!keepsKeyOrder(source, (queue) => (queue === source ? unordered : settingsOf(queue))))
      continue;
    const other = next.ordered ? "ordered" : "deadLetterQueue";
    throw invalid(
      source === name ? "singleShard" : other,
      `an ordered queue cannot receive copies or dead letters of the single-shard queue ${source}, ${stay}`,
    );
  }
}

function invalid(field: string, rule: string): QueueError {
  return new QueueError("invalid_argument", `${field}: ${rule}`, { field });
}
