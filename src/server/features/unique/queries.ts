import type { TaskAddress } from "../../../common/base/task/id.ts";
import type { UniqueRule } from "../../../common/base/task/unique.ts";
import type { Query } from "../../../engine/shard/queries/query.ts";
import { findTask } from "../../../engine/shard/queries/task-reads.ts";
import { uniqueRuleAt } from "./commands.ts";

/** Returns each task's unique key and options, or null. Runs only on a local replica. */
export const uniqueRulesQuery: Query<{ tasks: readonly TaskAddress[] }, (UniqueRule | null)[]> = {
  name: "uniqueRules",
  run: (shard, { tasks }) =>
    tasks.map((task) => {
      const { block, offset } = findTask(shard, task);
      return block && uniqueRuleAt(block, offset);
    }),
};
