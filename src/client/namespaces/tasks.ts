/** `client.tasks`: creates, reads, lists and changes tasks. */

import { constants } from "../../base/constants/index.ts";
import { type Api, inputOf } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions, PageOptions, TimeInput } from "../http/types/common.ts";
import type { ActionResult } from "../http/types/queues.ts";
import type { TaskRecord } from "../http/types/records.ts";
import type { ErrorGroupRecord, ReadOptions, TaskFilter } from "../http/types/tasks.ts";
import type { TaskCreation } from "../tasks/enqueue.ts";
import type { TaskAccess } from "./task-access.ts";

export interface TaskListOptions extends TaskFilter, PageOptions, ReadOptions {
  /**
   * With a finished `state`, tasks are ordered by when they finished, otherwise by when they were
   * created. Defaults to `oldest`.
   */
  readonly order?: "oldest" | "newest" | undefined;
  /** Matches only tasks whose ids the dashboard abbreviates like this. */
  readonly shortId?: string | undefined;
  /** Truncates longer payloads to this many bytes. By default they are complete. */
  readonly payloadBytes?: number | undefined;
}

export interface TaskChangeOptions extends TaskFilter, CallOptions {
  /** What to do with each matching task. */
  readonly action: "retry" | "cancel" | "run-now" | "run-at" | "priority" | "delete";
  /** The new run time, for the action `run-at`. */
  readonly runAt?: TimeInput | undefined;
  /** The new priority, for the action `priority`. */
  readonly priority?: number | undefined;
  /** Matches only tasks with these ids. */
  readonly ids?: readonly string[] | undefined;
}

/** The calls for the tasks of one cluster that match a filter. */
export interface TaskSearch {
  /**
   * Lists the tenant's tasks, 100 per page by default. During an iteration, tasks that are created
   * or finish may or may not be included. With `order: "newest"`, a page's `isExact` is false if a
   * bounded search may have missed tasks.
   */
  list(options?: TaskListOptions): Listing<TaskRecord, { readonly isExact?: boolean }>;
  /**
   * Lists the distinct errors of tasks, newest first. A page's `isExact` is false if the search
   * stopped at its time limit.
   * @param options.state - defaults to failed tasks
   */
  listErrors(
    options?: Pick<TaskFilter, "queue" | "state"> & CallOptions,
  ): Listing<ErrorGroupRecord, { readonly isExact: boolean }>;
  /**
   * Counts the matching tasks. Requires the role `admin`.
   * @returns `isExact: false` if counting stopped at its time limit, so that more tasks may match
   */
  count(
    options?: TaskFilter & CallOptions,
  ): Promise<{ readonly count: number; readonly isExact: boolean }>;
  /**
   * Applies an action to all matching tasks, in as many requests as that takes. `timeoutMs` applies
   * to each request. Requires the role `admin`.
   * @example await client.tasks.change({ action: "run-now", queue: "mail", state: "delayed" });
   */
  change(options: TaskChangeOptions): Promise<{ readonly changed: number }>;
  /**
   * Deletes finished tasks whose retention expires before a given time. Requires the role `admin`.
   * @param options.before - defaults to now
   * @param options.limit - the maximum number of tasks; defaults to 1000
   */
  cleanup(
    options?: CallOptions & {
      readonly before?: TimeInput | undefined;
      readonly limit?: number | undefined;
    },
  ): Promise<ActionResult & { readonly before: string; readonly limit: number }>;
}

/** `client.tasks` */
export interface TaskCalls extends TaskCreation, TaskAccess, TaskSearch {}

const filterNames = [
  "state",
  "queue",
  "tag",
  "text",
  "from",
  "to",
  "failureReason",
  "errorFingerprint",
] as const;
const listNames = ["limit", "cursor", "consistency", "order", "shortId", "payloadBytes"] as const;

export function createTaskSearch(api: Api): TaskSearch {
  const serverMs = constants.actionMs;
  return {
    list: (options) =>
      api.list("taskPage", "tasks", () => [
        "/v1/tasks",
        inputOf(options, [...filterNames, ...listNames]),
      ]),
    listErrors: (options) =>
      api.list("errorGroups", "groups", () => [
        "/v1/tasks/errors",
        inputOf(options, ["queue", "state"]),
      ]),
    async count(options) {
      const input = inputOf(options, filterNames);
      return api.post("taskCount", "/v1/tasks/count", input, { changes: false, serverMs });
    },
    async change(options) {
      const input = inputOf(options, [...filterNames, "action", "runAt", "priority", "ids"]);
      // A repeated retry could run a task twice.
      const isRepeatable = input.fields.action !== "retry";
      let changed = 0;
      let cursor: string | undefined;
      for (;;) {
        const request = { body: { ...input.fields, cursor }, isRepeatable, serverMs };
        const step = await api.post("changedTasks", "/v1/tasks/change", input, request);
        changed += step.changed;
        if (step.cursor === undefined && !step.more) return { changed };
        cursor = step.cursor ?? cursor;
      }
    },
    async cleanup(options) {
      const input = inputOf(options, ["before", "limit"]);
      const isRepeatable = input.fields.limit === undefined;
      return api.post("cleanedUp", "/v1/tasks/cleanup", input, { serverMs, isRepeatable });
    },
  };
}
