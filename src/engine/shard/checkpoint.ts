/**
 * Writes and reads checkpoints. A checkpoint is one batch with all changed rows and their applied
 * index. After a crash the log is replayed from that index.
 */
import { assert } from "../../common/base/assert.ts";
import { ByteReader, ByteWriter, putLatin1 } from "../../common/base/bytes.ts";
import { ScratchBuffer } from "../../common/base/scratch-buffer.ts";
import { decodeQueueSettings, encodeQueueSettings } from "../../common/base/task/queue-settings.ts";
import { UnsupportedFormatError } from "../../common/base/unsupported-format.ts";
import { shardSettingsCodec } from "../queue/commands/settings.ts";
import type { ModuleRegistry } from "../queue/registry.ts";
import type { TaskBlock } from "../queue/state/block.ts";
import { encodeBlock } from "../queue/state/block-codec.ts";
import { endOfPrefix, keyBytes, prefixes, u32String, u48String } from "../queue/state/keys.ts";
import { Queue } from "../queue/state/queue.ts";
import type { State } from "../queue/state/state.ts";
import type { Kv, KvBatch } from "../storage/kv.ts";

export const stateKey = keyBytes(`${prefixes.meta}state`);
const readRows = 4096;
const blockPrefix = prefixes.block.charCodeAt(0);
/** A batch and a synchronous read are done with a key when they return, so all share one buffer. */
const keyScratch = new ScratchBuffer(512);

/** Like `keyBytes`, but valid only until the next call. */
function scratchKey(key: string): Buffer {
  const bytes = keyScratch.take(key.length);
  putLatin1(key, bytes);
  return bytes;
}

/** Returns the key of a block's row, which is valid only until the next call. */
export function scratchBlockKey(key: string): Buffer {
  const bytes = keyScratch.take(1 + key.length);
  bytes[0] = blockPrefix;
  for (let i = 0; i < key.length; i++) bytes[1 + i] = key.charCodeAt(i);
  return bytes;
}

/** The position of the last log entry that the rows reflect. */
export interface AppliedPoint {
  readonly index: number;
  readonly term: number;
}

/** Adds all changes since the last checkpoint to the batch and starts the next generation. */
export function putCheckpoint(
  state: State,
  batch: KvBatch,
  applied: AppliedPoint,
  generation: number,
  scratch: ByteWriter,
): void {
  // An earlier checkpoint's blocks still count while its rows are frozen (engine/queue/state/overlay.ts).
  const frozen = state.overlay.isFrozen ? state.savingBlocks : [];
  state.savingBlocks = frozen.length > 0 ? [...frozen, ...state.dirtyBlocks] : state.dirtyBlocks;
  state.saveActive();
  state.overlay.freeze((key, value, isOverwrite) => {
    // The compactor looks only where rows were deleted, and must also find what was erased from a row.
    const isErased = isOverwrite && (key[0] === prefixes.payload || key[0] === prefixes.result);
    if (value === null || isErased) batch.del(scratchKey(key));
    if (value !== null) batch.put(scratchKey(key), value);
  });
  for (const block of state.dirtyBlocks) {
    block.dirty = false;
    if (block.live === 0) continue;
    block.saved = true;
    block.generation = generation;
    scratch.reset();
    encodeBlock(scratch, block);
    const row = scratch.buffer.subarray(0, scratch.length);
    batch.put(scratchBlockKey(block.key), row);
  }
  state.dirtyBlocks = [];
  state.dirtyBytes = 0;
  state.dirtyTasks = 0;
  state.lastingRows = 0;
  state.openBlocks.awaitsCheckpoint = false;
  for (const queue of state.dirtyQueues) {
    queue.dirty = false;
    state.trackEmpty(queue);
    batch.put(keyBytes(prefixes.queue + u32String(queue.id)), encodeQueue(queue));
  }
  state.dirtyQueues.clear();
  for (const tenant of state.dirtyTenants) {
    tenant.dirty = false;
    const row = keyBytes(tenant.cursors.map(u32String).join(""));
    batch.put(keyBytes(prefixes.tenant + tenant.name), row);
  }
  state.dirtyTenants.clear();
  state.stored.save((key, row) => (row ? batch.put(keyBytes(key), row) : batch.del(keyBytes(key))));
  putStateRow(batch, state, applied);
}

/** Writes the row with the counters, the settings and the applied index. */
export function putStateRow(
  batch: Pick<KvBatch, "put">,
  state: State,
  applied: AppliedPoint,
): void {
  batch.put(stateKey, encodeStateRow(state, applied));
}

function encodeStateRow(state: State, applied: AppliedPoint): Buffer {
  const out = new ByteWriter(96);
  // The level comes first, because a later one may change the rest.
  out.varint(state.counters.featureLevel);
  out.u64(applied.index);
  out.u64(applied.term);
  out.u48(state.counters.timeMs);
  out.u64(state.counters.nextSeq);
  out.u32(state.counters.nextQueueId);
  out.u64(state.counters.tokenOffset);
  out.varint(state.counters.derivedBlocks);
  shardSettingsCodec.write(out, state.settings);
  state.openBlocks.encode(out);
  return out.finish();
}

export function encodeQueue(queue: Queue): Buffer {
  const out = new ByteWriter(64);
  out.latin1(queue.tenant.name);
  out.latin1(queue.name);
  out.u8(queue.paused ? 1 : 0);
  for (const count of queue.ready) out.varint(count);
  out.varint(queue.delayed);
  out.varint(queue.waiting);
  out.varint(queue.leased);
  out.varint(queue.failed);
  out.varint(queue.deadLetters);
  out.varint(queue.ended);
  for (const count of [queue.completed, queue.unindexed, queue.unindexedUntilMs]) out.varint(count);
  // Optional fields: a field number (u8) and a sized value.
  if (queue.settings !== null) {
    out.u8(queueRowFields.settings);
    out.sized(encodeQueueSettings(queue.settings));
  }
  if (queue.index !== null) {
    out.u8(queueRowFields.index);
    out.sized(queue.index.encode());
  }
  if (queue.lastAdoption > 0) {
    out.u8(queueRowFields.lastAdoption);
    out.sized(keyBytes(u48String(queue.lastAdoption)));
  }
  if (queue.turns !== null) {
    out.u8(queueRowFields.turns);
    out.sized(keyBytes(queue.turns.map(u48String).join("")));
  }
  return out.finish();
}

/** Optional fields after the counts in a queue row. */
const queueRowFields = { settings: 1, index: 2, lastAdoption: 3, turns: 4 } as const;

/**
 * Loads the counters, queues, tenant cursors and the modules' in-memory state. The backlog stays on
 * disk.
 * @param first - the initial log position of a store without a checkpoint
 */
export async function readState(
  kv: Kv,
  first: { readonly compactedIndex: number; readonly compactedTerm: number },
  registry: ModuleRegistry,
  home: State["home"] = { shard: 0, shards: 1 },
): Promise<{ state: State; applied: AppliedPoint }> {
  const meta = await kv.get(stateKey);
  const state = registry.createState(meta === undefined);
  state.home = home;
  state.readStored = (key) => kv.getSync(scratchKey(key));
  if (!meta) {
    return {
      state,
      applied: { index: first.compactedIndex, term: first.compactedTerm },
    };
  }
  const applied = decodeStateRow(state, meta, registry.newestLevel);
  state.recentFinishes.horizonMs = state.counters.timeMs;
  await forEachRow(kv, prefixes.queue, (key, value) => {
    state.provideQueue(decodeQueue(state, key.readUInt32BE(1), value));
  });
  await forEachRow(kv, prefixes.tenant, (key, value) => {
    const { cursors } = state.tenant(key.toString("latin1", 1));
    for (let i = 0; i < value.length / 4; i++) cursors[i] = value.readUInt32BE(4 * i);
  });
  await forEachRow(kv, prefixes.storedBytes, (key, value) => {
    state.stored.load(key.toString("latin1"), value);
  });
  for (const { prefix, load } of registry.rows) {
    if (!load) continue;
    await forEachRow(kv, prefix, (key, value) => load(state, key.toString("latin1"), value));
  }
  state.limiters.loaded();
  return { state, applied };
}

/** @throws DecodeError */
export function decodeQueue(state: State, id: number, row: Buffer): Queue {
  const input = new ByteReader(row);
  const tenant = state.tenant(input.latin1());
  const queue = new Queue(id, tenant, input.latin1());
  queue.paused = input.u8() === 1;
  for (let p = 0; p < 10; p++) queue.setReady(p, input.varint());
  queue.delayed = input.varint();
  queue.waiting = input.varint();
  queue.leased = input.varint();
  queue.failed = input.varint();
  queue.deadLetters = input.varint();
  queue.ended = input.varint();
  queue.completed = input.varint();
  queue.addUnindexed(input.varint(), input.varint());
  while (input.left > 0) {
    const field = input.u8();
    const value = input.sized();
    if (field === queueRowFields.settings) queue.settings = decodeQueueSettings(value);
    else if (field === queueRowFields.index) queue.index = state.index?.open(queue, value) ?? null;
    else if (field === queueRowFields.lastAdoption)
      queue.lastAdoption = new ByteReader(value).u48();
    else if (field === queueRowFields.turns)
      queue.turns = Array.from({ length: value.length / 6 }, (_, i) => value.readUIntBE(6 * i, 6));
    else throw new UnsupportedFormatError(`queue with field ${field}`);
  }
  return queue;
}

/**
 * Reads the counters and settings into `state`.
 * @throws DecodeError; UnsupportedFormatError if the shard's level is above `newestLevel`
 */
export function decodeStateRow(state: State, row: Buffer, newestLevel: number): AppliedPoint {
  const input = new ByteReader(row);
  const level = input.varint();
  if (level > newestLevel) throw new UnsupportedFormatError(`rows of feature level ${level}`);
  state.counters.featureLevel = level;
  const applied = { index: input.u64(), term: input.u64() };
  state.counters.timeMs = input.u48();
  state.counters.nextSeq = input.u64();
  state.counters.nextQueueId = input.u32();
  state.counters.tokenOffset = input.u64();
  state.counters.derivedBlocks = input.varint();
  state.settings = shardSettingsCodec.read(input);
  state.openBlocks.decode(input);
  return applied;
}

export async function forEachRow(
  kv: Kv,
  prefix: string,
  visit: (key: Buffer, value: Buffer) => void,
): Promise<void> {
  let gte = keyBytes(prefix);
  const lt = keyBytes(endOfPrefix(prefix));
  for (;;) {
    const rows = await kv.range({ gte, lt, limit: readRows });
    for (const row of rows) visit(row.key, row.value);
    const last = rows[rows.length - 1];
    if (!last || rows.length < readRows) return;
    gte = Buffer.concat([last.key, Buffer.alloc(1)]);
  }
}

/** Blocks scanned per call, about 100 µs. The next call continues with the rest. */
const evictScanMax = 1024;

/**
 * Evicts those of a durable checkpoint's blocks whose tasks have all finished. They are rarely read
 * again, and are cheapest to collect while they are young.
 *
 * Small blocks share slabs, so the few that remain can keep the memory of all their neighbors alive.
 * They therefore age by the evicted bytes, and leave about when they would have without this.
 */
export function evictFinished(
  state: State,
  saved: readonly TaskBlock[],
  bytesMax: number,
  durableGeneration: number,
): void {
  for (const block of saved) {
    if (block.dirty || block.generation > durableGeneration || !block.isFinished) continue;
    if (state.blocks.get(block.key) !== block) continue;
    state.blocks.delete(block.key);
    state.blockBytes -= block.memoryBytes;
    state.blockEpoch += (2 * block.memoryBytes) / bytesMax;
  }
  evictBlocks(state, bytesMax, durableGeneration);
}

/** Evicts clean blocks, oldest first, until they use at most `bytesMax` and none is too old. */
export function evictBlocks(state: State, bytesMax: number, durableGeneration: number): void {
  // Each block is visited once: dirty and unsaved ones move to the end of the map. A single
  // iterator is used, because each new one would skip over the holes left by deleted entries.
  let budget = Math.min(state.blocks.size, evictScanMax);
  for (const [key, block] of state.blocks) {
    const isOld = state.blockEpoch - block.epoch >= 3;
    if ((state.blockBytes <= bytesMax && !isOld) || budget-- === 0) return;
    state.blocks.delete(key);
    if (block.dirty || block.generation > durableGeneration) {
      state.blocks.set(key, block);
    } else {
      assert(block.saved, "an evicted block is in the store", key.length);
      state.blockBytes -= block.memoryBytes;
    }
  }
}
