/** The queue settings that decide in which shard a task is stored. */
import { fnvHex } from "../fnv1a64.ts";
import { homeShardSetting } from "./home-shard.ts";
import { type QueueSettings, targetQueuesOf } from "./queue-settings.ts";

const homeFields = [homeShardSetting, "ordered", "deadLetterQueue", "copyTo"] as const;

/** Returns the settings that decide where tasks are stored. */
export function homeSettingsOf(settings: QueueSettings | null | undefined): QueueSettings {
  const own = homeFields.map((name) => [name, settings?.[name]] as const);
  return Object.fromEntries(own.filter(([, value]) => value !== undefined));
}

/**
 * Returns a hash of what the checks of a queue's new settings read of other queues: the home settings of
 * those that its tasks can reach, and of those whose tasks can reach it.
 */
export function linkedSettingsTag(
  name: string,
  next: QueueSettings | null,
  queues: ReadonlyMap<string, { readonly settings: QueueSettings | null }> | undefined,
): string {
  const settingsOf = (queue: string) => queues?.get(queue)?.settings ?? null;
  const sources = new Map<string, string[]>();
  for (const [source, { settings }] of queues ?? []) {
    for (const target of settings ? targetQueuesOf(settings) : []) {
      if (!sources.get(target)?.push(source)) sources.set(target, [source]);
    }
  }
  const reach = (linksOf: (queue: string) => readonly string[]) => {
    const found = new Set([name]);
    for (const queue of found) for (const other of linksOf(queue)) found.add(other);
    return [...found].slice(1).sort();
  };
  const linked = [
    ...reach((queue) => targetQueuesOf(queue === name ? next : settingsOf(queue))),
    ...reach((queue) => sources.get(queue) ?? []),
  ];
  const all = linked.map((queue) => [queue, homeSettingsOf(settingsOf(queue))]);
  return fnvHex(Buffer.from(JSON.stringify(all)));
}
