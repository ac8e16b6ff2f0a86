/**
 * Entity tags of queue settings and limits, for compare-and-set. A tag is a hash of the settings, so
 * it is the same on every shard and after a restore, and needs no row of its own.
 */

import { fnvHex } from "./fnv1a64.ts";
import { fieldsOfLimit, type LimitSettings } from "./limit-rules.ts";
import { encodeQueueSettings } from "./task/queue-settings.ts";
import type { TopicSettings } from "./topics.ts";
import type { WebhookQueueSettings } from "./webhook-secrets.ts";

/** The tags of which an object must have one for a change to apply. Empty = unconditional. */
export type Precondition = readonly string[];

/** The tag of an object that does not exist. */
export const absentETag = "";
/** In a precondition, matches every object that exists. */
export const anyETag = "*";

export const staleETagMessage = "the settings have changed: read them again for their current ETag";

export function satisfies(tag: string, precondition: Precondition): boolean {
  if (precondition.length === 0 || precondition.includes(tag)) return true;
  return tag !== absentETag && precondition.includes(anyETag);
}

/** Every queue has settings, even if they are empty. Internal ones do not affect the tag. */
export function queueSettingsETag(stored: (TopicSettings & WebhookQueueSettings) | null): string {
  const { topic, secretGeneration, ...settings } = stored ?? {};
  return fnvHex(encodeQueueSettings(settings));
}

export function limitETag(settings: LimitSettings | null): string {
  if (settings === null) return absentETag;
  return fnvHex(Buffer.from(Object.entries(fieldsOfLimit(settings)).sort().join()));
}
