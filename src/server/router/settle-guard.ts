/**
 * Authorizes the settles of a caller that is restricted to some queues. Tasks of other queues are
 * removed before the command is logged. A block never changes its queue, so any replica that knows
 * the block can name the queue, however far it lags.
 */
import { QueueError } from "../../common/base/errors.ts";
import { writeTaskId } from "../../common/base/task/id.ts";
import { SettleGroupReader } from "../../engine/queue/commands/settle-groups.ts";
import type { TaskReadArgs } from "./remote/remote-queries.ts";
import type { ShardRoutes } from "./shard-routes.ts";

export interface QueueFinderDeps {
  readonly routes: ShardRoutes;
  /**
   * Returns the queue of a task whose shard has no local replica.
   * @throws QueueError not_found
   */
  readonly remoteQueueOf: (shard: number, args: TaskReadArgs) => Promise<string>;
}

/** The encoded groups of a settle command, and the batch indexes of their items. */
export interface SettleGroups {
  readonly groups: Buffer;
  readonly items: readonly number[];
}

export interface PermittedSettles extends SettleGroups {
  /** The items whose tasks do not exist or are not permitted. */
  readonly rejected: readonly number[];
}

export class QueueFinder {
  private readonly deps: QueueFinderDeps;

  constructor(deps: QueueFinderDeps) {
    this.deps = deps;
  }

  /**
   * Removes the items that the caller may not settle. Synchronous if this node knows all blocks.
   * @throws QueueError no_leader, not_leader if a task's queue cannot be determined now
   */
  permitted(
    by: { readonly tenant: string; readonly queues: ReadonlySet<string> },
    shard: number,
    all: SettleGroups,
  ): PermittedSettles | Promise<PermittedSettles> {
    const replica = this.deps.routes.replica(shard);
    const found = new Map<string, string | null>();
    const unknown = new Map<string, number[]>();
    const reader = new SettleGroupReader(all.groups);
    while (reader.nextGroup()) {
      const { key } = reader;
      const queue = found.get(key) ?? replica?.queueOf(by.tenant, key) ?? null;
      found.set(key, queue);
      if (queue === null) unknown.set(key, [...(unknown.get(key) ?? []), ...offsetsOf(reader)]);
    }
    const pick = () => pickGroups(all, (key) => by.queues.has(found.get(key) ?? ""));
    if (unknown.size === 0) return pick();
    return this.find(by.tenant, shard, unknown, found).then(pick);
  }

  /**
   * Looks up blocks that the local replica does not know yet, or that are stored on another node.
   */
  private async find(
    tenant: string,
    shard: number,
    unknown: ReadonlyMap<string, readonly number[]>,
    found: Map<string, string | null>,
  ): Promise<void> {
    const { routes } = this.deps;
    const replica = routes.replica(shard);
    await replica?.reads.barrier();
    for (const [key, offsets] of unknown) {
      // A replica that arrives meanwhile has not passed the barrier.
      if (replica && replica === routes.replica(shard))
        found.set(key, replica.queueOf(tenant, key));
      else found.set(key, await this.findRemote(tenant, shard, { key, offsets }));
    }
  }

  /** Tries one task after another: the remote node only reads tasks, and some may be gone. */
  private async findRemote(
    tenant: string,
    shard: number,
    { key, offsets }: { readonly key: string; readonly offsets: readonly number[] },
  ): Promise<string | null> {
    const { routes, remoteQueueOf: queueElsewhere } = this.deps;
    for (const offset of offsets) {
      const id = Buffer.alloc(16);
      writeTaskId(Buffer.from(key, "latin1"), offset, shard, routes.shardCount, id);
      try {
        return await queueElsewhere(shard, { tenant, id, part: "task", waitMs: 0 });
      } catch (error) {
        if (!(error instanceof QueueError) || error.code !== "not_found") throw error;
      }
    }
    return null;
  }
}

function offsetsOf(reader: SettleGroupReader): number[] {
  return Array.from({ length: reader.count }, () => {
    reader.nextItem();
    return reader.offset;
  });
}

function pickGroups(all: SettleGroups, isAllowed: (blockKey: string) => boolean): PermittedSettles {
  const kept: Buffer[] = [];
  const items: number[] = [];
  const rejected: number[] = [];
  const reader = new SettleGroupReader(all.groups);
  let at = 0;
  while (reader.nextGroup()) {
    const isKept = isAllowed(reader.key);
    if (isKept) kept.push(all.groups.subarray(reader.groupFrom, reader.groupTo));
    const to = isKept ? items : rejected;
    for (const end = at + reader.count; at < end; at++) to.push(all.items[at] as number);
  }
  if (rejected.length === 0) return { ...all, rejected };
  return { groups: Buffer.concat(kept), items, rejected };
}
