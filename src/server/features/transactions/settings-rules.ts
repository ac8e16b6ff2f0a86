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
  // A client that does not know the setting must not delete the queue's values and events.
  if (was && next.singleShard === undefined) {
    throw invalid("singleShard", "must be given, because the queue has it; false turns it off");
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
  if (was === is) return;
  const tasks = await facts.countTasks();
  // Another request may have made the same change, and then created the tasks.
  if (tasks === 0 || ((await facts.queues())?.get(name)?.settings?.singleShard === true) === is)
    return;
  const rule = `can be turned ${is ? "on" : "off"} only while the queue has no tasks`;
  throw invalid(
    "singleShard",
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
