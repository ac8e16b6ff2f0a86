/** The rule for turning the setting `ordered` off. */

import { QueueError } from "../../../common/base/errors.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import type { QueueFacts } from "../../router/admin/admin.ts";

/**
 * Refuses to release the tasks behind a failed one as a side effect. Turning `ordered` on again could
 * not undo that.
 * @throws QueueError invalid_argument, no_leader
 */
export async function checkBlockedKeys(
  name: string,
  next: QueueSettings,
  facts: QueueFacts,
): Promise<void> {
  if (next.ordered) return;
  const before = (await facts.queues())?.get(name)?.settings;
  if (!before?.ordered || before.onFailure === "skip") return;
  const [key] = await facts.blockedKeys();
  if (key === undefined) return;
  const rule = `cannot be turned off while a failed task blocks the key ${JSON.stringify(key)}`;
  const remedy = "retry, skip or purge each blocking task, or first set onFailure to skip";
  throw new QueueError("invalid_argument", `ordered: ${rule}: ${remedy}`, { field: "ordered" });
}
