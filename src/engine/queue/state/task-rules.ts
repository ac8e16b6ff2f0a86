/** The settings that a block's tasks override. rules.ts resolves the effective values. */

import { Slab } from "../../../common/base/slab.ts";
import type { TaskFields } from "../../../common/base/task/fields.ts";
import { decodeMetadata } from "../../../common/base/task/metadata.ts";
import { ownerIn, type TaskOwner } from "../../../common/base/task/owner.ts";

export interface TaskRules {
  /** As logged and stored: metadata (common/base/task/metadata.ts) with only the fields that are rules. */
  readonly bytes: Buffer;
  readonly fields: TaskFields;
  /** The fields that take precedence over the queue's settings: all but the `defaults`. */
  readonly explicit: TaskFields;
  /** The object of a feature that the tasks belong to; null = none. */
  readonly owner: TaskOwner | null;
  /** Whether the only rule is a field that names the owner, so that the tasks move like plain ones. */
  readonly isOnlyOwner: boolean;
}

/**
 * Recently decoded rules, by their bytes. For a block of one task, sharing its rules saves their
 * decoding and a third of its memory. The cache never changes a result.
 */
const recent = new Map<string, TaskRules>();
const kept = new Slab();
/** The bounds of the cache: about 5 MB. */
const recentMax = 8192;
const recentBytesMax = 160;

/** Decodes rules. The result does not refer to `encoded`. @throws DecodeError */
export function readRules(encoded: Buffer): TaskRules {
  const owner = ownerIn(encoded);
  // Few blocks have the same owner that a feature has assigned.
  const isShared = owner?.field !== null && encoded.length <= recentBytesMax;
  const name = isShared ? encoded.toString("latin1") : "";
  const known = recent.get(name);
  if (known) return known;
  const fields = decodeMetadata(encoded);
  const isOnlyOwner = Boolean(owner?.field) && Object.keys(fields).length === 1;
  // A copy from Node's pool would keep 8 KiB alive.
  const bytes = isShared ? kept.copy(encoded) : Buffer.from(encoded);
  const { defaults } = fields;
  const explicit = defaults
    ? Object.fromEntries(Object.entries(fields).filter(([field]) => !defaults.includes(field)))
    : fields;
  const rules = { bytes, fields, explicit, owner, isOnlyOwner };
  if (!isShared) return rules;
  if (recent.size === recentMax) recent.clear();
  recent.set(name, rules);
  return rules;
}
