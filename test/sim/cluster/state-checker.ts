/**
 * Compares the states of a shard's replicas while they run. At the same applied index they must be
 * equal, also after a restart or a snapshot, and rows, indexes and counts must agree with each other.
 */
import { ByteWriter } from "../../../src/common/base/bytes.ts";
import { crc32c } from "../../../src/common/base/crc32c.ts";
import { isDerivedBlock } from "../../../src/common/base/task/id.ts";
import { checkInvariants, exportRows } from "../../../src/engine/queue/invariants.ts";
import { isKeyedBlock } from "../../../src/engine/queue/state/block.ts";
import type { EntryApplier } from "../../../src/engine/shard/applier.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { moduleRegistry } from "../../../src/server/node/features.ts";
import { valuesOf } from "../checkers/state.ts";
import { must } from "../violation.ts";
import type { SimNode } from "./sim-node.ts";

interface Digest {
  readonly name: string;
  readonly text: string;
}

export class StateChecker {
  private readonly applied = new WeakMap<LiveShard, number>();
  /** By shard and index. */
  private readonly digests = new Map<string, Digest>();

  /** The shard of each derived block key. */
  private readonly shardsByKey = new Map<string, number>();

  private readonly every: number;

  /** @param every - states are compared at log indexes that are multiples of this */
  constructor(every: number) {
    this.every = every;
  }

  /** Checks the nodes that may have changed. Call after every event. */
  check(changed: readonly SimNode[]): void {
    for (const node of changed) {
      for (const shard of node.shards) if (shard) this.checkReplica(node, shard);
    }
  }

  private checkReplica(node: SimNode, shard: LiveShard): void {
    const { applier, closed } = internalsOf(shard);
    const { index } = applier.applied;
    if (this.applied.get(shard) === index) return;
    this.applied.set(shard, index);
    this.checkBlockKeys(shard);
    if (index % this.every !== 0 || closed || !applier.isBetweenEntries) return;
    const text = digestOf(node, shard);
    const name = `${shard.id}/${index}`;
    const known = this.digests.get(name);
    if (!known) {
      this.digests.set(name, { name: node.name, text });
      return;
    }
    must(
      known.text === text,
      "replicas have the same state at the same index",
      name,
      known.name,
      node.name,
    );
  }

  /** Two shards rarely reach the same time and count, so the shard in a key is checked as well. */
  private checkBlockKeys({ id, state }: LiveShard): void {
    for (const { key } of state.dirtyBlocks) {
      if (this.shardsByKey.get(key) === id || !isUniqueKind(key)) continue;
      const isOwn = !this.shardsByKey.has(key) && key.charCodeAt(13) === id;
      must(
        isOwn,
        "no other shard can derive a block's key",
        id,
        Buffer.from(key, "latin1").toString("hex"),
      );
      this.shardsByKey.set(key, id);
    }
  }
}

/** Returns whether the state machine derived a key. */
function isUniqueKind(key: string): boolean {
  if (isKeyedBlock(key)) return true;
  return key.charCodeAt(6) >> 3 === 0b01111 && isDerivedBlock(Buffer.from(key, "latin1"));
}

function internalsOf(shard: LiveShard): {
  readonly applier: EntryApplier;
  readonly closed: boolean;
} {
  return shard as unknown as { applier: EntryApplier; closed: boolean };
}

/** Returns an order-independent digest of the rows, counters and open blocks. */
function digestOf(node: SimNode, { id, state }: LiveShard): string {
  const rows = exportRows(
    state,
    valuesOf(node.disk.store(node.storePath(id)).rows),
    moduleRegistry,
  );
  checkInvariants(state, rows, moduleRegistry);
  let sum = 0;
  for (const [key, value] of rows) sum += crc32c(value, 0, value.length, crc32c(Buffer.from(key)));
  const open = new ByteWriter(64);
  state.openBlocks.encode(open);
  return JSON.stringify([rows.size, sum, state.counters, open.finish().toString("hex")]);
}
