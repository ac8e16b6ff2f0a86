/** Finds the obstacles to new settings of a queue (engine/queue/commands/task-homes.ts). */
import { scanInSlices } from "../../../common/base/fair-scheduler.ts";
import {
  holdsTasks,
  keepsKeyOrder,
  leadsToOrdered,
  type QueueSettings,
  type SettingsLookup,
} from "../../../common/base/task/queue-settings.ts";
import { homeOfTask, type TaskTarget } from "../../queue/commands/task-homes.ts";
import { col, isFinished, type TaskBlock, taskState } from "../../queue/state/block.ts";
import { pendingOffsets } from "../../queue/state/on-finish.ts";
import type { Queue } from "../../queue/state/queue.ts";
import type { State } from "../../queue/state/state.ts";
import { fairnessKeysIn } from "../../queue/state/task-record.ts";
import { formatRef, rowsPerShard, scanTasks } from "./listing.ts";
import type { Query } from "./query.ts";
import { maskOf } from "./task-reads.ts";

export interface MisplacedArgs {
  readonly tenant: string;
  readonly queue: string;
  readonly settings: QueueSettings;
  /** The `end` of the previous result, or "" to start. */
  readonly after: string;
}

export interface MisplacedScan {
  /** The first obstacle and its remedy, as a sentence. */
  readonly found: string | null;
  /** Where the scan continues; null if it is complete. */
  readonly end: string | null;
}

const completeOrPurge = "let it and others like it complete, or purge them";

/** Returns whether a task can still run, or reach another queue, without a retry that could refuse it. */
function mayContinue(state: State, block: TaskBlock, offset: number): boolean {
  const current = block.get(col.STATE, offset);
  if (!isFinished(current)) return true;
  if (current !== taskState.completed && state.ownersOf(block)?.revivesCanceled) return true;
  return (
    current === taskState.failed && pendingOffsets(state, block.key)?.includes(offset) === true
  );
}

/** Returns why a task with a key cannot take a position in its queue, and the remedy; null if it can. */
function obstacleToOrder(state: State, block: TaskBlock, offset: number): string | null {
  const owners = state.ownersOf(block);
  if (owners?.ordersTasks)
    return `has a fairnessKey and belongs to a ${owners.kind}: ${completeOrPurge}`;
  return state.attachmentsOf(block, offset)?.awaitsBatch(block, offset)
    ? "waits for a batch, whose tasks may need its fairnessKey: let the batch finish, or cancel the task"
    : null;
}

export const misplacedQuery: Query<MisplacedArgs, MisplacedScan> = {
  name: "misplaced",
  async run(shard, { tenant, queue: changed, settings, after }) {
    const { state } = shard;
    const before: SettingsLookup = (name) => state.findQueue(tenant, name)?.settings;
    const next: SettingsLookup = (name) => (name === changed ? settings : before(name));
    /** Returns the shard that the change assigns to a task; null if it assigns none. */
    const newHomeOf = (task: Omit<TaskTarget, "tenant">, needsOrder: typeof keepsKeyOrder) => {
      const [from, to] = [before, next].map((one) =>
        homeOfTask({ tenant, ...task }, one, shard.shardCount, needsOrder),
      );
      return from === to || shard.shardCount === 1 ? null : (to ?? null);
    };
    const isMisplaced = (queue: Queue, key: string) =>
      (newHomeOf({ queue: queue.name, key }, leadsToOrdered) ?? shard.id) !== shard.id;
    const becomesOrdered = holdsTasks(settings) && !holdsTasks(before(changed) ?? null);
    const obstacleOf = (block: TaskBlock, offset: number) => {
      const key = block.fairnessKeyOf(offset);
      if (!mayContinue(state, block, offset)) return null;
      if (isMisplaced(block.queue, key))
        return `is stored outside its home shard: ${completeOrPurge}`;
      const needsPosition = becomesOrdered && key !== "" && block.queue.name === changed;
      return needsPosition ? obstacleToOrder(state, block, offset) : null;
    };
    const refusal = (found: string) => ({ found, end: null });

    // Sources come first, because one may turn into a task meanwhile. Like a new source, it is refused
    // even if it happens to be in the right shard.
    const isAffected = (queue: string) => queue === changed || keepsKeyOrder(queue, next);
    for (const sourcesOf of after === "" ? state.taskSources : []) {
      for (const { name, queue, record, remedy } of sourcesOf(state, tenant, isAffected)) {
        const [key = ""] = fairnessKeysIn(record);
        if (newHomeOf({ queue, key }, keepsKeyOrder) === null) continue;
        return refusal(
          `${name} creates tasks of the queue ${queue} in a shard of its own: ${remedy}`,
        );
      }
    }

    const queues: Queue[] = [];
    const selection = scanInSlices(state.tenants.get(tenant)?.queues.values() ?? [], (queue) => {
      if (queue.name === changed || leadsToOrdered(queue.name, next)) queues.push(queue);
    });
    await shard.inSlices(tenant, selection);
    const hasTasks = (queue: Queue) => queue.storedTasks + queue.ended > queue.completed;
    const allowed = new Set(queues.map(({ name }) => name));
    let obstacle: string | null = null;
    const isSkipped = (block: TaskBlock, offset: number) => {
      const found = obstacleOf(block, offset);
      obstacle ??= found;
      return found === null;
    };
    const scan = queues.some(hasTasks)
      ? await scanTasks(
          shard,
          { tenant, queue: null, allowed, states: maskOf(null), tag: null },
          { after, limit: 1, rows: rowsPerShard(1) },
          isSkipped,
        )
      : { refs: [], end: null };
    const [ref] = scan.refs;
    if (ref) return refusal(`the task ${formatRef(ref)} ${obstacle}`);
    for (const { queue, key } of state.revoked.all()) {
      if (queue.tenant.name !== tenant || !isMisplaced(queue, key)) continue;
      const remedy = "repeat the request in a few seconds";
      return refusal(
        `a canceled task of ${queue.name} is still running outside its home shard: ${remedy}`,
      );
    }
    return { found: null, end: scan.end };
  },
};
