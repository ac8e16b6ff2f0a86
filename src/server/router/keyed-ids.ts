/** The ids of keyed tasks: those with an idempotency key, an external id or a unique key. */

import { hash } from "node:crypto";
import { ByteWriter } from "../../common/base/bytes.ts";
import { shardNamedBy } from "../../common/base/task/home-shard.ts";
import {
  blockKeyBytes,
  keyedIdIn,
  parseTaskId,
  restoredKeyPrefix,
  taskIdBytes,
  taskIdVersion,
} from "../../common/base/task/id.ts";
import { toVisibleAscii } from "../../common/base/task/visible-ascii.ts";

/** Collects the input of one digest. */
const scratch = new ByteWriter(2048);
const viewed = scratch.buffer;
/** Views of `scratch` by length, because creating one costs a third of a short digest. */
const views = Array.from({ length: 256 }, (_, length) => viewed.subarray(0, length));

/** Returns the SHA-256 of `scratch` as latin1, because a Buffer would need off-heap memory. */
function digestScratch(): string {
  const { buffer, length } = scratch;
  const view = buffer === viewed ? views[length] : undefined;
  return hash("sha256", view ?? buffer.subarray(0, length), "binary");
}

/**
 * Returns the version 8 task id: the SHA-256 of "quorumq/1", tenant and key, each prefixed with its
 * length (u32), truncated to 16 bytes.
 */
export function keyedTaskId(tenant: string, key: string): Buffer {
  scratch.reset();
  putPart("quorumq/1");
  putPart(tenant);
  putPart(key);
  return idOfScratch();
}

/** Like `keyedTaskId`, but a key that names a shard gets its id there, and one that names an id gets that. */
export function baseIdOf(tenant: string, key: string, shardCount: number): Buffer {
  if (key.startsWith(restoredKeyPrefix)) {
    const named = Buffer.alloc(taskIdBytes);
    const isId = parseTaskId(key.slice(restoredKeyPrefix.length), named);
    if (isId && taskIdVersion(named) === 8) return named;
  }
  const id = keyedTaskId(tenant, key);
  const shard = shardNamedBy(key);
  return shard === null ? id : keyedIdIn(id, shard % shardCount, shardCount);
}

/** Like `keyedTaskId`, with the queue and the external id in place of the key. */
export function externalTaskId(tenant: string, queue: string, externalId: string): Buffer {
  scratch.reset();
  putPart("quorumq/1");
  putPart(tenant);
  putPart(queue);
  putPart(externalId);
  return idOfScratch();
}

/**
 * Returns the base id of an idempotency key in a queue with `keysAreExternalIds`; null if the key names
 * a task's id, or is a number that may have been generated as an external id.
 */
export function baseIdInQueue(tenant: string, queue: string, key: string): Buffer | null {
  if (key.startsWith(restoredKeyPrefix) || isCounterValue(key)) return null;
  return externalTaskId(tenant, queue, toVisibleAscii(key));
}

export function isCounterValue(key: string): boolean {
  return /^[1-9]\d{0,15}$/u.test(key);
}

/** Returns the first 14 bytes of the ids that a frame with this run id gives its unique tasks. */
export function idPrefixOfRun(tenant: string, runId: Buffer): Buffer {
  // No queue has an empty name.
  return externalTaskId(tenant, "", runId.toString("hex")).subarray(0, blockKeyBytes);
}

function idOfScratch(): Buffer {
  const digest = digestScratch();
  const id = Buffer.allocUnsafe(taskIdBytes);
  for (let i = 0; i < taskIdBytes; i++) id[i] = digest.charCodeAt(i);
  id[6] = 0x80 | ((id[6] as number) & 15);
  id[8] = 0x80 | ((id[8] as number) & 63);
  return id;
}

function putPart(text: string): void {
  const at = scratch.length;
  scratch.u32(0);
  scratch.text(text);
  scratch.buffer.writeUInt32BE(scratch.length - at - 4, at);
}
