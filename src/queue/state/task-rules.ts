/** The settings that a block's tasks override. rules.ts resolves the effective values. */

import { Slab } from "../../base/slab.ts";
import type { TaskFields } from "../../base/task/fields.ts";
import { decodeMetadata, externalIdIn, internalItems, itemIn } from "../../base/task/metadata.ts";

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
  /** The id of the tasks' batch; null = none. */
  readonly batch: string | null;
  /** Whether there is no other rule than the batch, so that the tasks move like plain ones. */
  readonly isOnlyBatch: boolean;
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
  const isOwn = unique !== null || parent !== null || externalIdIn(encoded) !== "";
  const isShared = !isOwn && encoded.length <= recentBytesMax;
  const name = isShared ? encoded.toString("latin1") : "";
  const known = recent.get(name);
  if (known) return known;
  const workflow = itemIn(encoded, internalItems.workflow)?.toString("latin1") ?? null;
  const fields = decodeMetadata(encoded);
  const batch = fields.batchId ?? null;
  const isOnlyBatch = batch !== null && Object.keys(fields).length === 1;
  const isKept = isShared && workflow === null;
  // A copy from Node's pool would keep 8 KiB alive.
  const bytes =
    isKept || fields.externalId !== undefined ? kept.copy(encoded) : Buffer.from(encoded);
  const rules = { bytes, fields, workflow, unique, parent, batch, isOnlyBatch };
  if (!isKept) return rules;
  if (recent.size === recentMax) recent.clear();
  recent.set(name, rules);
  return rules;
}
