/** Creates unique tasks, each in the shard that its key hashes to. */

import { ByteWriter } from "../../base/bytes.ts";
import { codeOfNumber, QueueError } from "../../base/errors.ts";
import { shardOfTaskId, writeTaskId } from "../../base/task/id.ts";
import { rulesIn } from "../../base/task/metadata.ts";
import { encodeTaskRecord } from "../../queue/state/task-record.ts";
import { invalidPriorityMessage, queueClosedMessage } from "../../router/create-batch.ts";
import { keyedTaskId } from "../../router/request-hash.ts";
import type { ShardClient } from "../../router/shard-client.ts";
import type { UniqueResult, UniqueRule } from "./commands.ts";

export type { UniqueRule } from "./commands.ts";

export interface UniqueTask {
  readonly queue: string;
  readonly priority: number;
  readonly maxAttempts: number;
  readonly delayMs: number;
  /** The encoded task fields (base/task/fields.ts), or null. */
  readonly metadata: Buffer | null;
  /** The payload is bytes[from..to). */
  readonly payload: { readonly bytes: Uint8Array; readonly from: number; readonly to: number };
}

export interface UniqueCreated {
  readonly outcome: UniqueResult["outcome"];
  /** The 16-byte id of the new or the existing task. */
  readonly taskId: Buffer;
}

export class UniqueService {
  private readonly shards: ShardClient;

  constructor(shards: ShardClient) {
    this.shards = shards;
  }

  /** @throws QueueError idempotency_conflict, invalid_argument, queue_closed, overloaded */
  async create(tenant: string, task: UniqueTask, rule: UniqueRule): Promise<UniqueCreated> {
    const { routes } = this.shards;
    const { queue, priority, delayMs, metadata } = task;
    const home = keyedTaskId(tenant, `$unique/${queue}/${rule.key}`);
    const shard = shardOfTaskId(home, 0, routes.shardCount);
    const record = recordOf(task);
    const rules = metadata && rulesIn(metadata);
    const what = { tenant, queue, priority, delayMs, rule, record, rules };
    const { code, outcome, blockKey } = await this.shards.submit(
      shard,
      { kind: "createUnique", ...what },
      { bytes: record.length, forward: "ifConcerned" },
    );
    if (code !== 0) throw createError(code);
    const taskId = Buffer.alloc(16);
    writeTaskId(Buffer.from(blockKey, "latin1"), 0, shard, routes.shardCount, taskId);
    return { outcome, taskId };
  }
}

function recordOf({ maxAttempts, metadata, payload }: UniqueTask): Buffer {
  const { bytes, from, to } = payload;
  const out = new ByteWriter(to - from + (metadata?.length ?? 0) + 32);
  encodeTaskRecord(out, { maxAttempts, delayMs: 0, runAtMs: 0, metadata }, bytes, from, to);
  return out.finish();
}

function createError(code: number): QueueError {
  const name = codeOfNumber(code) ?? "internal";
  const isHeld = name === "idempotency_conflict";
  if (isHeld) {
    return new QueueError(name, "another task holds the unique key", { field: "uniqueKey" });
  }
  if (name === "invalid_argument")
    return new QueueError(name, invalidPriorityMessage, { field: "priority" });
  const isClosed = name === "queue_closed";
  return new QueueError(name, isClosed ? queueClosedMessage : "too many queues in this shard");
}
