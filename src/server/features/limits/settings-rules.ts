/** The rule for a queue's setting `limits`. */
import { QueueError } from "../../../common/base/errors.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import type { QueueFacts } from "../../router/admin/admin.ts";
import { queueHomeOf } from "./limiter.ts";

/**
 * Refuses to move the permits of a limit's keys while a shard is unavailable. Their new home would
 * wait for that shard's usage (`KeyAllocations.counting`), and stop queues that do not need the shard.
 * @throws QueueError no_leader
 */
export async function checkKeyHomes(
  name: string,
  next: QueueSettings,
  facts: QueueFacts,
): Promise<void> {
  const { tenant, shardCount } = facts;
  if (shardCount === 1) return;
  const queues = await facts.queues();
  const before = queues?.get(name)?.settings ?? null;
  for (const limit of new Set([...(before?.limits ?? []), ...(next.limits ?? [])])) {
    const homeWith = (own: QueueSettings | null) => {
      const members = [...new Map(queues).set(name, { settings: own })]
        .filter(([, { settings }]) => settings?.limits?.includes(limit))
        .map(([queue, { settings }]) => ({ name: queue, settings }));
      return members.length === 0 ? null : queueHomeOf(tenant, members, shardCount);
    };
    const [from, to] = [homeWith(before), homeWith(next)];
    if (from === null || to === null || from === to) continue;
    const missing = await facts.unavailableShards();
    if (missing.length === 0) return;
    const text = `limits: this change moves the per-key permits of the limit ${limit}, which needs every shard; repeat it when these are available: ${missing.join(", ")}`;
    throw new QueueError("no_leader", text, { retryAfterSeconds: 1 });
  }
}
