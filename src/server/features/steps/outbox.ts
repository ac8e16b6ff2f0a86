/**
 * The items of the backlog (backlog.ts) that are on their way to other shards: one durable FIFO for each
 * target. The leader's job (jobs.ts) delivers a prefix of it, and then trims that.
 *
 * Each item has a revision, and a target remembers the last one of each source. So any node may deliver
 * any prefix again. Revisions also rise across a restore, which positions would not.
 */
import { asBuffer, ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { fixedSize } from "../../../engine/queue/pools.ts";
import { readU48, u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { stepWorkPrefixes } from "./column.ts";

export interface OutboxItem {
  readonly revision: number;
  /** As the backlog stores it. */
  readonly item: Buffer;
}

export const outboxItemCodec = recordOf<OutboxItem>({ revision: field.varint, item: field.sized });

/** Changes when an outbox gets an item. Other topics start with a tenant, whose name cannot start so. */
export const outboxTopic = "$outbox";

/** By target shard, the positions of the first item and of the next new one. No outbox is empty. */
const outboxes = {
  memory: fixedSize,
  create: () => new Map<number, { first: number; next: number }>(),
};

export function outboxesOf(state: State): Map<number, { first: number; next: number }> {
  return state.moduleState(outboxes);
}

const keyAt = (target: number, position: number) =>
  stepWorkPrefixes.outbox + String.fromCharCode(target) + u48String(position);

/** Counts a row at startup. Rows are loaded in order. */
export function loadOutboxRow(state: State, key: string): void {
  const at = stepWorkPrefixes.outbox.length;
  const [target, position] = [key.charCodeAt(at), readU48(key, at + 1)];
  const first = outboxesOf(state).get(target)?.first ?? position;
  outboxesOf(state).set(target, { first, next: position + 1 });
}

export function addToOutbox(state: State, target: number, item: Buffer): void {
  const outbox = outboxesOf(state).get(target) ?? { first: 0, next: 0 };
  outboxesOf(state).set(target, outbox);
  const row = encodeRow(outboxItemCodec, { revision: state.nextRevision(), item });
  state.overlay.replace(keyAt(target, outbox.next++), row);
  state.events.changed(outboxTopic);
}

/** Returns the first items for a shard, as many as one command takes. */
export function readOutbox(state: State, target: number): OutboxItem[] {
  const { first, next } = outboxesOf(state).get(target) ?? { first: 0, next: 0 };
  const end = Math.min(next, first + constants.stepDeliveryItems);
  const items: OutboxItem[] = [];
  for (let at = first, bytes = 0; at < end && bytes < constants.stepDeliveryBytes; at++) {
    const row = state.requireRow(keyAt(target, at));
    items.push(outboxItemCodec.read(new ByteReader(row)));
    bytes += row.length;
  }
  return items;
}

/** Removes the items that a shard has received, up to a revision. */
export function trimOutbox(state: State, target: number, revision: number): void {
  const outbox = outboxesOf(state).get(target);
  if (!outbox) return;
  for (const item of readOutbox(state, target))
    if (item.revision <= revision) state.overlay.remove(keyAt(target, outbox.first++));
  if (outbox.first === outbox.next) outboxesOf(state).delete(target);
}

/** Returns those of a shard's items that have not been received before, and counts them as received. */
export function receiveItems(state: State, source: number, items: readonly OutboxItem[]): Buffer[] {
  const key = stepWorkPrefixes.received + String.fromCharCode(source);
  const row = state.readRow(key);
  const received = row ? field.varint.read(new ByteReader(asBuffer(row))) : 0;
  const fresh = items.filter(({ revision }) => revision > received);
  const last = fresh.at(-1);
  if (last) state.overlay.replace(key, encodeRow(field.varint, last.revision));
  return fresh.map(({ item }) => item);
}
