/**
 * Compares the shard's state with the reference model, task by task, and with the shard's own rows.
 */

import { formatTaskId, taskIdBytes, writeTaskId } from "../../../src/common/base/task/id.ts";
import { systemTenant } from "../../../src/common/base/webhooks.ts";
import { checkInvariants, exportRows } from "../../../src/engine/queue/invariants.ts";
import { maxAttemptsAt } from "../../../src/engine/queue/rules.ts";
import { col, type TaskBlock, taskState } from "../../../src/engine/queue/state/block.ts";
import { decodeBlock } from "../../../src/engine/queue/state/block-codec.ts";
import { keyBytes, prefixes } from "../../../src/engine/queue/state/keys.ts";
import type { State } from "../../../src/engine/queue/state/state.ts";
import { RecordCursor } from "../../../src/engine/queue/state/task-record.ts";
import { readRecord } from "../../../src/engine/storage/record.ts";
import { moduleRegistry } from "../../../src/server/node/features.ts";
import type { SortedRows } from "../../../src/testing/node/sorted-rows.ts";
import type { Model, ModelTask } from "../../unit/engine/queue/model/model.ts";
import { recordBytesOf } from "../../unit/engine/queue/model/task.ts";
import { must } from "../violation.ts";

const names = Object.keys(taskState);

/** @param stored - the rows of the shard's store as readers see them now */
export function checkState(model: Model, state: State, stored: SortedRows): void {
  const rows = exportRows(state, valuesOf(stored), moduleRegistry);
  checkInvariants(state, rows, moduleRegistry);
  must(state.counters.timeMs === model.now, "queue time", state.counters.timeMs, model.now);
  for (const { tenant, name, settings } of model.queues) {
    const got = JSON.stringify(state.findQueue(tenant, name)?.settings ?? null);
    must(got === JSON.stringify(settings), "queue settings", tenant, name, got);
  }
  const blocks = new Map<string, TaskBlock>();
  for (const [key, value] of rows) {
    if (!key.startsWith(prefixes.block)) continue;
    const bytes = Buffer.from(value.buffer, value.byteOffset, value.length);
    blocks.set(
      key.slice(1),
      decodeBlock(key.slice(1), bytes, (id) => state.queues.get(id)),
    );
  }
  checkWebhookDeliveries(model, state, blocks, rows);
  must(blocks.size === model.blocks.size, "block count", blocks.size, model.blocks.size);
  for (const block of model.blocks.values()) {
    const found = blocks.get(block.key);
    must(found !== undefined, "the block exists", Buffer.from(block.key, "latin1").toString("hex"));
    must(found.queue.name === block.queue.name, "block queue", found.queue.name, block.queue.name);
    must(found.priority === block.priority, "block priority", found.priority, block.priority);
    must(
      found.createdAt === block.createdAt,
      "block creation time",
      found.createdAt,
      block.createdAt,
    );
    must(found.count === block.tasks.length, "block size", found.count, block.tasks.length);
    must(found.eraseAt === block.eraseAt, "time of erasure", found.eraseAt, block.eraseAt);
    const bytes = recordBytesOf(block);
    must(found.recordBytes === bytes, "size of a block's records", found.recordBytes, bytes);
    for (const task of block.tasks) checkTask(task, found, state);
  }
}

/**
 * Removes the webhook deliveries from `blocks` and checks them: a task with a webhook gets exactly
 * one delivery each time it finishes, created in the same step.
 */
function checkWebhookDeliveries(
  { webhooks }: Model,
  { home }: State,
  blocks: Map<string, TaskBlock>,
  rows: ReadonlyMap<string, Uint8Array>,
): void {
  const found: string[] = [];
  for (const [key, block] of blocks) {
    if (block.queue.tenant.name !== systemTenant) continue;
    blocks.delete(key);
    const records = rows.get(block.payloadKey) ?? Buffer.alloc(0);
    const cursor = new RecordCursor(Buffer.from(records));
    for (let i = 0; i < block.count; i++) {
      cursor.next();
      const body = cursor.records.toString("utf8", cursor.payloadFrom, cursor.payloadTo);
      const [, end, id] = /"type":"task\.(\w+)".*?"taskId":"([^"]+)"/u.exec(body) ?? [];
      found.push(`${block.queue.name} ${id} ${end} ${block.createdAt}`);
    }
  }
  const expected = webhooks.calls.map(({ key, offset, tenant, end, atMs }) => {
    const id = Buffer.alloc(taskIdBytes);
    writeTaskId(Buffer.from(key, "latin1"), offset, home.shard, home.shards, id);
    return `${tenant} ${formatTaskId(id)} ${end} ${atMs}`;
  });
  const [got, want] = [found, expected].map((all) => all.sort().join("\n"));
  must(got === want, "one webhook delivery per finished task", found.length, expected.length);
}

function checkTask(task: ModelTask, block: TaskBlock, { wall, ids }: State): void {
  const { offset } = task;
  if (task.state === taskState.removed) {
    must(
      block.get(col.STATE, offset) === taskState.removed,
      "a removed task stays removed",
      offset,
    );
    return;
  }
  const place = ids.locate({ blockKey: task.name.key, offset: task.name.offset });
  const isFound = place.blockKey === block.key && place.offset === offset;
  must(isFound, "the id of an idempotency key is recognized", place.offset, offset);
  const createdAt = block.createdAtOf(offset);
  must(createdAt === task.createdAt, "task creation time", createdAt, task.createdAt);
  const got = [
    names[block.get(col.STATE, offset)],
    block.get(col.ATTEMPTS, offset),
    maxAttemptsAt(block, offset),
    wall.queueTimeOfDue(block.get(col.DUE, offset)),
    block.get(col.TOKEN, offset),
    block.workerOf(offset),
    block.get(col.UPDATED, offset),
    wall.queueTimeOfDue(block.getOptional(col.START_BY, offset)),
    block.getOptional(col.CRASHES, offset),
    block.priorityOf(offset),
  ].join(" ");
  const { attempts, max, due, token, worker, updated, startBy, crashes, priority } = task;
  const times = [due, token, worker, updated, startBy, crashes, priority];
  const want = [names[task.state], attempts, max, ...times].join(" ");
  must(got === want, "a task matches the model", got, want);
}

/** Yields the keys and values of a store, without checksums. */
export function* valuesOf(stored: SortedRows): Iterable<[string, Uint8Array]> {
  for (let i = 0; i < stored.size; i++) {
    const key = stored.keyAt(i);
    yield [key, readRecord(keyBytes(key), stored.get(key) as Buffer)];
  }
}
