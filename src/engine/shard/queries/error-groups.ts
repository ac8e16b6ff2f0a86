/** Groups a shard's newest tasks by the fingerprint of their error. */

import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { FailureReader } from "./failures.ts";
import type { ErrorSummary } from "./fingerprint.ts";
import { blockFilterOf } from "./listing.ts";
import { NewestWalk, type PositionedTask, type WireFilter } from "./newest.ts";
import type { Query, ShardData } from "./query.ts";

/** The groups per shard. With their messages and locations, they take about 1 MB at most. */
const groupsMax = 1000;

/** The message and the task are those of the last occurrence. The property names are wire names. */
export interface ErrorGroupView extends ErrorSummary {
  readonly queue: string;
  readonly count: number;
  /** In ms since the epoch. */
  readonly firstMs: number;
  readonly lastMs: number;
  readonly taskId: string;
}

export interface ErrorGroups {
  readonly groups: readonly ErrorGroupView[];
  /** False if only the newest tasks were examined, so that the counts are lower bounds. */
  readonly isExact: boolean;
}

/** The groups are unordered. `rows` bounds both the rows and the tasks that are examined. */
export const errorGroupsQuery: Query<WireFilter & { readonly rows: number }, ErrorGroups> = {
  name: "errorGroups",
  run: readErrorGroups,
};

async function readErrorGroups(
  shard: ShardData,
  { rows, allowed, ...filter }: WireFilter & { readonly rows: number },
): Promise<ErrorGroups> {
  const wanted = blockFilterOf(shard.state, { ...filter, allowed: allowed && new Set(allowed) });
  if (!wanted) return { groups: [], isExact: true };
  const walk = new NewestWalk(shard, wanted, { after: "", limit: rows, rows });
  const failures = new FailureReader(shard);
  const groups = new Map<string, ErrorGroupView>();
  let isExact = true;
  function* add(tasks: readonly PositionedTask[]): Slices<void> {
    for (const { block, offset } of tasks) {
      yield;
      const failure = failures.read(block, offset);
      if (!failure) continue;
      const { timeMs, error: _, ...summary } = failure;
      const lastMs = shard.state.wall.of(timeMs);
      const taskId = formatTaskId(block.idOf(offset, shard.state.home));
      if (groups.size === groupsMax && !groups.has(summary.fingerprint)) isExact = false;
      else
        addToGroups(groups, {
          ...summary,
          queue: block.queue.name,
          count: 1,
          firstMs: lastMs,
          lastMs,
          taskId,
        });
    }
  }
  for (let left = rows; left >= 0;) {
    const tasks = await walk.next();
    if (tasks === null) break;
    await shard.inSlices(filter.tenant, add(tasks.slice(0, left)));
    left -= tasks.length;
    if (left < 0) isExact = false;
  }
  return {
    groups: [...groups.values()],
    isExact: isExact && walk.inexactBelow === "" && walk.end === null,
  };
}

/** Adds a group, or merges it with the one that has its fingerprint. */
export function addToGroups(groups: Map<string, ErrorGroupView>, group: ErrorGroupView): void {
  const known = groups.get(group.fingerprint);
  const latest = known && known.lastMs >= group.lastMs ? known : group;
  const count = group.count + (known?.count ?? 0);
  const firstMs = Math.min(group.firstMs, known?.firstMs ?? group.firstMs);
  groups.set(group.fingerprint, { ...latest, count, firstMs });
}
