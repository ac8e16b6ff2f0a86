/** The calls of `client.queues` that list a single-shard queue's tasks in order. */
import { type Api, inputOf } from "../http/api.ts";
import { createListing, type Listing } from "../http/listing.ts";
import type { CallOptions, TimeInput } from "../http/types/common.ts";
import type { QueueTask, SectionFilter, SectionQuery } from "../http/types/transactions.ts";
import { countSection, listSection } from "../transactions/sections.ts";

type SectionOptions<Query> = Omit<Query, "before"> &
  CallOptions & {
    /** For delayed tasks: only those that are due before this time. */
    readonly before?: TimeInput | undefined;
  };

/**
 * These calls require the role `producer`, `worker` or `admin`, and fail with `precondition_failed`
 * unless the queue has the setting `singleShard`.
 */
export interface SectionCalls {
  /** Lists the tasks of a section in the order of the queue, 100 per page by default. */
  listTasks(queue: string, options: SectionOptions<SectionQuery>): Listing<QueueTask>;
  /** Counts the tasks of a section. With `before` or a range of ranks, it takes time in proportion. */
  countTasks(queue: string, options: SectionOptions<SectionFilter>): Promise<number>;
}

const filterNames = ["section", "minRank", "maxRank", "before"] as const;
const queryNames = [...filterNames, "order", "offset", "limit", "cursor", "view"] as const;

export function createSectionCalls({ http, calls }: Api): SectionCalls {
  return {
    listTasks: (queue, options) =>
      createListing(async (next) => {
        const { fields, call } = inputOf(options, queryNames);
        const query = next === undefined ? fields : { ...fields, cursor: next, offset: 0 };
        const page = await calls.run(() => listSection(http, queue, query as SectionQuery, call));
        return { items: page.tasks, cursor: page.cursor };
      }),
    async countTasks(queue, options) {
      const { fields, call } = inputOf(options, filterNames);
      return calls.run(() => countSection(http, queue, fields as SectionFilter, call));
    },
  };
}
