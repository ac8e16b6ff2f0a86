/** The settings that a block's tasks override. rules.ts resolves the effective values. */

import { Slab } from "../../base/slab.ts";
import type { TaskFields } from "../../base/task/fields.ts";
import { decodeMetadata, internalItems, itemIn } from "../../base/task/metadata.ts";

export interface TaskRules {
  /** As logged and stored: metadata (base/task/metadata.ts) with only the fields that are rules. */
  readonly bytes: Buffer;
  readonly fields: TaskFields;
  /** The key of the tasks' workflow; null = none. */
  readonly workflow: string | null;
  /** The uniqueness key of the block's only task, as a latin1 string; null = none. */
  readonly unique: string | null;
  /** The id of the task that invoked the block's only task; null = none. */
  readonly parent: string | null;
}

/**
 * Recently decoded rules, by their bytes. With many keys, each task is a block, and sharing its rules
 * saves their decoding and a third of its memory. The cache never changes a result.
 */
const recent = new Map<string, TaskRules>();
const kept = new Slab();
/** The bounds of the cache: about 5 MB. */
const recentMax = 8192;
const recentBytesMax = 160;

/** Decodes rules. The result does not refer to `encoded`. @throws DecodeError */
export function readRules(encoded: Buffer): TaskRules {
  const unique = itemIn(encoded, internalItems.unique)?.toString("latin1") ?? null;
  const parent = itemIn(encoded, internalItems.parent)?.toString("latin1") ?? null;
  const isShared = unique === null && parent === null && encoded.length <= recentBytesMax;
  const name = isShared ? encoded.toString("latin1") : "";
  const known = recent.get(name);
  if (known) return known;
  const workflow = itemIn(encoded, internalItems.workflow)?.toString("latin1") ?? null;
  const fields = decodeMetadata(encoded);
  if (name === "" || workflow !== null) {
    return { bytes: Buffer.from(encoded), fields, workflow, unique, parent };
  }
  // A copy from Node's pool would keep 8 KiB alive.
  const rules = { bytes: kept.copy(encoded), fields, workflow, unique, parent };
  if (recent.size === recentMax) recent.clear();
  recent.set(name, rules);
  return rules;
}
