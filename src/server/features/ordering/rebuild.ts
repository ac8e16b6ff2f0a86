/** Regenerates the rows of ordered keys from the POSITION column, for `quorumq recover`. */
import { latin1Bytes } from "../../../common/base/bytes.ts";
import type { BlockRebuilder, PutRow } from "../../../engine/queue/module.ts";
import { col, type TaskBlock } from "../../../engine/queue/state/block.ts";
import {
  encodeOrderedKey,
  type OrderedKeyRow,
  orderedKeyId,
  orderPrefixes,
  positionRowKey,
} from "./state.ts";

interface RebuiltKey extends OrderedKeyRow {
  readonly positions: Set<number>;
}

export class KeyOrderRebuild implements BlockRebuilder {
  private readonly put: PutRow;
  private readonly keys = new Map<string, RebuiltKey>();

  constructor(put: PutRow) {
    this.put = put;
  }

  add(block: TaskBlock): void {
    const claimed = new Map<string, number>();
    for (let i = 0; i < block.count; i++) {
      const stored = block.getOptional(col.POSITION, i);
      if (stored === 0) continue;
      const id = orderedKeyId(block.queue.id, block.fairnessKeyOf(i));
      const key = this.keyOf(id, stored);
      let position = claimed.get(positionRowKey(id, stored));
      if (position === undefined) {
        // A salvaged row may be older than the others, and name a position that was reused since.
        position = key.positions.has(stored) ? key.next : stored;
        claimed.set(positionRowKey(id, stored), position);
        key.positions.add(position);
        key.first = Math.min(key.first, position);
        key.next = Math.max(key.next, position + 1);
        this.put(positionRowKey(id, position), latin1Bytes(block.key));
      }
      block.set(col.POSITION, i, position);
      key.tasks++;
    }
  }

  private keyOf(id: string, first: number): RebuiltKey {
    // The head may have been lost, so the leader job determines it again.
    const status = { isBlocked: false, isBehind: true };
    const key = this.keys.get(id) ?? { first, next: 0, tasks: 0, ...status, positions: new Set() };
    this.keys.set(id, key);
    return key;
  }

  finish(): void {
    for (const [id, key] of this.keys) this.put(orderPrefixes.key + id, encodeOrderedKey(key));
  }
}
