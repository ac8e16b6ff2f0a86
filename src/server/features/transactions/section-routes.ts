/** The HTTP routes that list and count the tasks of a single-shard queue in order. */

import {
  apiField,
  namedObject,
  nextCursorField,
  plain,
} from "../../../common/api/schemas/common.ts";
import { readU48, u48String } from "../../../engine/queue/state/keys.ts";
import { isDisconnected } from "../../edge/http/context.ts";
import { choiceOf, requestedQueue, timeFieldMs } from "../../edge/http/fields.ts";
import {
  cursorPosition,
  inSlices,
  limitOf,
  pageQuery,
  serializeBody,
} from "../../edge/http/handler-tools.ts";
import { JsonText } from "../../edge/http/route.ts";
import { fieldError } from "../../edge/http/validation.ts";
import { anyQueueUser, type QueueCall, queueRoute } from "./calls.ts";
import { rankMax } from "./ranks.ts";
import { queueTaskSchema } from "./schema.ts";
import { sectionCountQuery, sectionPageQuery } from "./section-queries.ts";
import { type SectionSelection, sectionNames } from "./section-scan.ts";

const orders = ["asc", "desc"] as const;
const views = ["ids", "full"] as const;
const ranks = { minimum: 0, maximum: rankMax };
const offsetMax = 999_999_999;

const filterQuery = {
  section: {
    ...apiField.oneOf(
      sectionNames,
      "`delayed` also has the waiting tasks, and `failed` all other finished tasks",
    ),
    required: true,
  },
  minRank: apiField.integer("For ready tasks: the lowest rank", ranks),
  maxRank: apiField.integer("For ready tasks: the highest rank", ranks),
  before: plain(apiField.time("For delayed tasks: only those that are due before this time")),
};

const sectionPageSchema = namedObject("SectionPage", {
  tasks: apiField.list(queueTaskSchema, "The tasks, in the requested order"),
  cursor: nextCursorField,
});

const sectionCountSchema = namedObject("SectionCount", {
  count: apiField.count("Number of selected tasks"),
});

/** @throws QueueError invalid_argument */
function integerOf(field: string, text: string | undefined, maximum: number): number | null {
  if (text === undefined) return null;
  if (/^\d{1,9}$/u.test(text) && Number(text) <= maximum) return Number(text);
  throw fieldError(field, `must be an integer from 0 to ${maximum}`);
}

/** @throws QueueError invalid_argument */
function selectionOf({ query }: QueueCall<unknown, keyof typeof filterQuery>): SectionSelection {
  const section = choiceOf("section", query.section, sectionNames);
  if (section === null) throw fieldError("section", `must be one of ${sectionNames.join()}`);
  const sectionOf = { minRank: "ready", maxRank: "ready", before: "delayed" } as const;
  for (const field of ["minRank", "maxRank", "before"] as const) {
    if (query[field] !== undefined && section !== sectionOf[field])
      throw fieldError(field, `applies only to the section ${sectionOf[field]}`);
  }
  const minRank = integerOf("minRank", query.minRank, rankMax) ?? 0;
  const maxRank = integerOf("maxRank", query.maxRank, rankMax) ?? rankMax;
  if (minRank > maxRank) throw fieldError("minRank", "must not exceed maxRank");
  const beforeMs = query.before === undefined ? null : timeFieldMs("before", query.before);
  return { section, minRank, maxRank, beforeMs };
}

export const sectionRoutes = [
  queueRoute({
    id: "listSectionTasks",
    endpoint: "GET /queues/:queue/tasks",
    summary: "List a single-shard queue's tasks of one section, in the order of the queue",
    ...anyQueueUser,
    query: {
      ...filterQuery,
      order: apiField.oneOf(orders, "Direction of the list; the default is asc"),
      offset: apiField.count("Number of tasks to skip, after the cursor if there is one"),
      view: apiField.oneOf(views, "ids leaves out payload, attributes and result"),
      ...pageQuery(100),
    },
    response: [200, sectionPageSchema, "A page of tasks. It may be short even if more follow"],
    async handle(call) {
      const { tenant, query, context } = call;
      const [queue, selection] = [requestedQueue(call), selectionOf(call)];
      const order = choiceOf("order", query.order, orders) ?? "asc";
      const scope = [tenant, `${selection.section} tasks of ${queue}`, order];
      const from = cursorPosition(call, scope, query.cursor)?.toString("latin1") ?? u48String(0);
      const page = await call.service.query(sectionPageQuery, {
        tenant,
        queue,
        ...selection,
        after: from.slice(6),
        offset: readU48(from, 0) + (integerOf("offset", query.offset, offsetMax) ?? 0),
        isDescending: order === "desc",
        limit: limitOf(call),
        view: choiceOf("view", query.view, views) ?? "full",
      });
      const next =
        page.next && Buffer.from(u48String(page.next.offset) + page.next.after, "latin1");
      const cursor = next ? context.cursors.encode(scope, next) : undefined;
      const tasks = page.tasks.map((text) => new JsonText(text));
      return inSlices(call, serializeBody({ tasks, cursor }));
    },
  }),
  queueRoute({
    id: "countSectionTasks",
    endpoint: "GET /queues/:queue/tasks/count",
    summary: "Count a single-shard queue's tasks of one section",
    ...anyQueueUser,
    query: filterQuery,
    response: [200, sectionCountSchema, "The number of tasks"],
    async handle(call) {
      const args = { tenant: call.tenant, queue: requestedQueue(call), ...selectionOf(call) };
      let part = await call.service.query(sectionCountQuery, { ...args, after: "" });
      let { count } = part;
      while (part.next !== null && !isDisconnected(call.reply)) {
        part = await call.service.query(sectionCountQuery, { ...args, after: part.next });
        count += part.count;
      }
      return { count };
    },
  }),
];
