/**
 * Restores tasks from a backup into the queues of a running server, for example to undo an
 * accidental purge. Tasks that still exist on the server are left unchanged. Each restored task
 * keeps its external id, or else gets an idempotency key derived from its old id, so the command can
 * be repeated without creating duplicates.
 */

import type { Timers } from "../../base/effects.ts";
import { formatTime } from "../../base/rfc3339.ts";
import { taskFields } from "../../base/task/fields.ts";
import { formatTaskId, parseTaskId, taskIdBytes } from "../../base/task/id.ts";
import { decodeMetadata } from "../../base/task/metadata.ts";
import { ConfigError } from "../../config/config.ts";
import { positionedTasksQuery, unpositionedTasksQuery } from "../../features/ordering/listing.ts";
import {
  type SectionCursor,
  type SectionPageView,
  sectionPageQuery,
} from "../../features/transactions/section-queries.ts";
import { rankMax } from "../../queue/state/ranks.ts";
import { locateTask } from "../../router/task-reads.ts";
import type { Scan } from "../../shard/queries/listing.ts";
import { maskOf, type TaskRead } from "../../shard/queries/task-reads.ts";
import type { Shard } from "../../shard/shard-port.ts";
import { listInIdOrder, readTaskPages } from "./release-leases.ts";

export interface QueuesTarget {
  /** Base URL of a node. */
  readonly url: string;
  /** "" if the server needs no token. */
  readonly token: string;
  readonly tenant: string;
  readonly queues: ReadonlySet<string>;
}

export interface RestoreCounts {
  restored: number;
  /** Tasks that still exist on the server, waiting or finished. */
  known: number;
  /** Workflow and child tasks, tasks with steps, and tasks whose payload is not JSON. */
  skipped: number;
}

interface RestorableTask {
  readonly id: string;
  readonly hasExternalId: boolean;
  /** The JSON body for `POST /v1/tasks`, or with an external id, of the operation `create`. */
  readonly task: string;
}

const pageTasks = 200;
/** Concurrent lookups on the server. */
const concurrentLookups = 16;
const attemptsMax = 30;
const retryMs = 1000;

export class QueuesRestorer {
  readonly counts: RestoreCounts = { restored: 0, known: 0, skipped: 0 };
  private readonly target: QueuesTarget;
  private readonly timers: Timers;

  constructor(target: QueuesTarget, timers: Timers) {
    this.target = target;
    this.timers = timers;
  }

  /** Restores the tasks of one shard, whose leases have been released. @throws ConfigError */
  async restoreShard(shard: Shard): Promise<void> {
    const { tenant, queues } = this.target;
    for (const queue of queues) {
      for await (const page of readTaskPages(shard, tenant, listWaiting(shard, tenant, queue))) {
        const found: RestorableTask[] = [];
        for (const { id: bytes, task } of page) {
          const restorable = task && restorableOf(task, formatTaskId(bytes));
          if (restorable === null) this.counts.skipped++;
          else found.push(restorable);
        }
        await this.send(queue, found);
      }
    }
  }

  private async send(queue: string, found: readonly RestorableTask[]): Promise<void> {
    const missing: RestorableTask[] = [];
    for (let at = 0; at < found.length; at += concurrentLookups) {
      const some = found.slice(at, at + concurrentLookups);
      const known = await Promise.all(some.map(({ id }) => this.isKnown(id)));
      missing.push(...some.filter((_, i) => known[i] === false));
    }
    this.counts.known += found.length - missing.length;
    // The two kinds need different requests. Each run of one kind is sent in turn, to keep the order.
    while (missing[0]) {
      const { hasExternalId } = missing[0];
      const end = missing.findIndex((task) => task.hasExternalId !== hasExternalId);
      const run = missing.splice(0, end < 0 ? missing.length : end);
      await (hasExternalId ? this.createInTransactions(queue, run) : this.createInBatch(run));
    }
  }

  private async createInTransactions(
    queue: string,
    missing: readonly RestorableTask[],
  ): Promise<void> {
    const body = `{"transactions":[${missing.map(({ task }) => `{"operations":[${task}]}`).join()}]}`;
    const path = `/v1/queues/${encodeURIComponent(queue)}/transactions`;
    const { results } = (await this.request(path, body)) as {
      readonly results: readonly { code?: string; error?: string }[];
    };
    const failed = results.filter(({ code }) => code !== undefined);
    const rejected = failed.filter(({ code }) => code !== "idempotency_conflict");
    this.counts.restored += results.length - failed.length;
    this.counts.known += failed.length - rejected.length;
    if (rejected[0]) throw this.rejection(rejected[0].error);
  }

  private async createInBatch(missing: readonly RestorableTask[]): Promise<void> {
    const body = `{"tasks":[${missing.map(({ task }) => task).join()}]}`;
    const response = (await this.request("/v1/tasks/batch", body)) as {
      readonly results: readonly { task?: { duplicate?: boolean }; error?: string }[];
    };
    for (const { task } of response.results) {
      if (task) this.counts[task.duplicate === true ? "known" : "restored"]++;
    }
    const rejected = response.results.find(({ error }) => error !== undefined);
    if (rejected) throw this.rejection(rejected.error);
  }

  private async isKnown(id: string): Promise<boolean> {
    return (await this.request(`/v1/tasks/${id}`)) !== null;
  }

  /**
   * Sends a request, retrying transient failures. Returns null if a GET yields 404. @throws
   * ConfigError
   */
  private async request(path: string, body?: string): Promise<unknown> {
    const { url, token } = this.target;
    const headers = {
      ...(token !== "" && { authorization: `Bearer ${token}` }),
      ...(body !== undefined && { "content-type": "application/json" }),
    };
    for (let attempt = 1; ; attempt++) {
      const init = { headers, ...(body !== undefined && { method: "POST", body }) };
      const response = await fetch(`${url}${path}`, init).catch((error: Error) => error);
      const isTransient =
        response instanceof Error || response.status >= 500 || response.status === 429;
      if (!isTransient) {
        if (response.status === 404 && body === undefined) return null;
        const value: unknown = await response.json();
        if (response.ok) return value;
        throw this.rejection((value as { readonly error?: string }).error);
      }
      if (attempt === attemptsMax) {
        const reason =
          response instanceof Error ? response.message : `HTTP status ${response.status}`;
        throw new ConfigError([`--to: ${url}: ${reason}`]);
      }
      await new Promise<void>((resolve) => this.timers.after(retryMs, resolve));
    }
  }

  private rejection(reason = "no reason given"): ConfigError {
    const progress = `${this.counts.restored} tasks were restored, and the command can be repeated`;
    return new ConfigError([`--to: the server rejected a task: ${reason}; ${progress}`]);
  }
}

/** Yields a queue's ready and delayed tasks, in the order in which they must be created again. */
async function* listWaiting(shard: Shard, tenant: string, name: string) {
  const queue = shard.state.findQueue(tenant, name);
  const filter = { tenant, queue: name, states: maskOf(["ready", "delayed"]), tag: null };
  const all = queue?.sections
    ? listInQueueOrder(shard, tenant, name)
    : listInIdOrder(shard, filter, pageTasks);
  if (queue?.settings?.ordered !== true) return yield* all;
  // A task with a key but no position dates from before the queue was ordered, so it goes first.
  for await (const refs of all) yield await shard.reads.query(unpositionedTasksQuery, { refs });
  for (let after: string | null = ""; after !== null; ) {
    const page: Scan = await shard.reads.query(positionedTasksQuery, { queueId: queue.id, after });
    for (let at = 0; at < page.refs.length; at += pageTasks) {
      yield page.refs.slice(at, at + pageTasks);
    }
    after = page.end;
  }
}

/** Yields the waiting tasks of a single-shard queue, whose ids say nothing about their order. */
async function* listInQueueOrder({ reads, state }: Shard, tenant: string, queue: string) {
  const selection = { tenant, queue, minRank: 0, maxRank: rankMax, beforeMs: null };
  const list = { ...selection, isDescending: false, limit: pageTasks, view: "ids" } as const;
  const id = Buffer.alloc(taskIdBytes);
  for (const section of ["ready", "delayed"] as const) {
    for (let next: SectionCursor | null = { after: "", offset: 0 }; next !== null; ) {
      const page: SectionPageView = await reads.query(sectionPageQuery, {
        ...list,
        section,
        ...next,
      });
      yield page.tasks.map((json) => {
        parseTaskId((JSON.parse(json) as { readonly id: string }).id, id);
        return { id: id.toString("latin1"), ...locateTask(id, state.home.shards) };
      });
      next = page.next;
    }
  }
}

/** Returns the create request for a task, or null if it cannot be recreated over HTTP. */
function restorableOf(task: TaskRead, id: string): RestorableTask | null {
  const {
    schedule: _,
    scheduledAt: __,
    workflowId: workflow,
    workflowTask: ___,
    batchId,
    followsBatch,
    externalId,
    attributes,
    ...fields
  } = decodeFields(task);
  if (workflow !== undefined || fields.parentId !== undefined || task.hasSteps) return null;
  const payload = task.payload.toString("utf8");
  try {
    JSON.parse(payload);
  } catch {
    return null;
  }
  const members = JSON.stringify({
    ...fields,
    // A dead-letter copy may have one tag more than a request allows.
    tags: fields.tags?.slice(0, taskFields.tags.itemsMax),
    priority: task.priority,
    maxAttempts: task.maxAttempts,
    ...(externalId === undefined
      ? { queue: task.queue, idempotencyKey: `restored:${id}` }
      : { op: "create", externalId, rank: task.rank }),
    ...(task.runAtMs > 0 && { runAt: formatTime(task.runAtMs) }),
  });
  // Insert the payload verbatim: parsing it would round long numbers.
  const more = attributes === undefined ? "" : `,"attributes":${attributes}`;
  const body = `${members.slice(0, -1)}${more},"payload":${payload}}`;
  return { id, hasExternalId: externalId !== undefined, task: body };
}

function decodeFields({ metadata }: TaskRead) {
  return metadata === null ? {} : decodeMetadata(metadata);
}
