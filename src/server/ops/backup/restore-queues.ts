/**
 * Restores tasks from a backup into the queues of a running server, for example to undo an
 * accidental purge. Tasks that still exist on the server are left unchanged. Each restored task
 * keeps its external id, or else gets an idempotency key derived from its old id, so the command can
 * be repeated without creating duplicates.
 */

import type { Timers } from "../../../common/base/effects.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { mergeAttributes, type TaskAttributes } from "../../../common/base/task/attributes.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { formatTaskId, parseTaskId, taskIdBytes } from "../../../common/base/task/id.ts";
import { decodeMetadata, internalItems, numberIn } from "../../../common/base/task/metadata.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { Scan } from "../../../engine/shard/queries/listing.ts";
import { maskOf, type TaskRead } from "../../../engine/shard/queries/task-reads.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import { ConfigError } from "../../config/config.ts";
import {
  type BlockedKeyView,
  blockedKeysQuery,
  positionedTasksQuery,
  unpositionedTasksQuery,
} from "../../features/ordering/queries.ts";
import { rankMax } from "../../features/transactions/ranks.ts";
import {
  type SectionCursor,
  type SectionPageView,
  sectionPageQuery,
} from "../../features/transactions/section-queries.ts";
import { locateTask } from "../../router/task-reads.ts";
import { listInBlockOrder, readTaskPages } from "./release-leases.ts";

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
  /** Tasks whose external id belongs to another task on the server. */
  conflicting: number;
  /** Workflow and child tasks, tasks with steps, and tasks whose payload is not JSON. */
  skipped: number;
}

interface RestorableTask {
  readonly id: string;
  readonly fairnessKey: string | undefined;
  /** The external id and the `originOf` of a task that has one. */
  readonly external: { readonly id: string; readonly origin: string } | null;
  /** The JSON body for `POST /v1/tasks`, or with an external id, of the operation `create`. */
  readonly task: string;
}

interface Created {
  readonly createdAt: string;
  readonly attributes?: TaskAttributes;
}

/** Returns when a task was first created, which distinguishes tasks that reuse an external id. */
function originOf({ attributes, createdAt }: Created): string {
  const origin = attributes?.["restoredFrom"];
  return typeof origin === "string" ? origin : createdAt;
}

const queuePath = (queue: string) => `/v1/queues/${encodeURIComponent(queue)}`;

const pageTasks = 200;
/** Concurrent lookups on the server. */
const concurrentLookups = 16;
const attemptsMax = 30;
const retryMs = 1000;

export class QueuesRestorer {
  readonly counts: RestoreCounts = { restored: 0, known: 0, conflicting: 0, skipped: 0 };
  private readonly target: QueuesTarget;
  private readonly timers: Timers;
  private readonly warn: (text: string) => void;
  /** The queues that the backup has, among those to restore. */
  private readonly seen = new Set<string>();

  constructor(target: QueuesTarget, timers: Timers, warn: (text: string) => void) {
    this.target = target;
    this.timers = timers;
    this.warn = warn;
  }

  /** Restores the tasks of one shard, whose leases have been released. @throws ConfigError */
  async restoreShard(shard: Shard): Promise<void> {
    const { tenant, queues } = this.target;
    for (const name of queues) {
      const queue = shard.state.findQueue(tenant, name);
      if (!queue) continue;
      const isOrdered = queue.settings?.ordered === true;
      if (isOrdered) await this.checkOrder(shard, name);
      this.seen.add(name);
      for await (const page of readTaskPages(shard, tenant, listQueued(shard, queue))) {
        const found: RestorableTask[] = [];
        for (const { id: bytes, task } of page) {
          const restorable = task && restorableOf(task, formatTaskId(bytes));
          if (restorable === null) this.counts.skipped++;
          else found.push(restorable);
        }
        await this.send(name, found, isOrdered);
      }
    }
  }

  /** @throws ConfigError if a queue is not in the backup, or tasks could not be restored */
  finish(): void {
    const { tenant, queues } = this.target;
    const { conflicting } = this.counts;
    const problems = [...queues]
      .filter((name) => !this.seen.has(name))
      .map((name) => `--queue: the backup has no queue ${name} of tenant "${tenant}"`);
    if (problems.length > 0) {
      problems.push("help: --check lists the backup's queues, and --tenant selects a tenant");
    }
    if (conflicting > 0) {
      problems.push(
        `--to: ${conflicting} tasks were not restored: other tasks have their external ids`,
      );
    }
    if (problems.length > 0) throw new ConfigError(problems);
  }

  /** Checks that the server will run the tasks of an ordered queue in order. @throws ConfigError */
  private async checkOrder({ reads }: Shard, queue: string): Promise<void> {
    if (!this.seen.has(queue)) {
      const settings = await this.request<{ ordered?: boolean }>(queuePath(queue), { nullOn: 403 });
      if (settings === null)
        this.warn(`cannot verify that ${queue} is ordered: the token may not read its settings`);
      else if (settings.ordered !== true) {
        throw new ConfigError([
          `--to: ${queue} is ordered in the backup, but not on the server`,
          `help: run quorumq queue set ${queue} --ordered first`,
        ]);
      }
    }
    const page = { tenant: this.target.tenant, queue, limit: pageTasks };
    for (let after: string | undefined = ""; after !== undefined; ) {
      const keys: BlockedKeyView[] = await reads.query(blockedKeysQuery, { ...page, after });
      for (const { key, taskId, waiting } of keys) {
        if (waiting === 0 || (await this.hasTask(taskId))) continue;
        this.warn(
          `key ${key} of ${queue} was blocked by the failed task ${taskId}, which is not restored: the tasks behind it will run`,
        );
      }
      after = keys.at(-1)?.key;
    }
  }

  private async send(
    queue: string,
    found: readonly RestorableTask[],
    isOrdered: boolean,
  ): Promise<void> {
    const missing: RestorableTask[] = [];
    for (let at = 0; at < found.length; at += concurrentLookups) {
      const some = found.slice(at, at + concurrentLookups);
      const outcomes = await Promise.all(some.map((task) => this.lookUp(queue, task)));
      for (const [i, outcome] of outcomes.entries()) {
        if (outcome === "missing") missing.push(some[i] as RestorableTask);
        else this.counts[outcome]++;
      }
    }
    for (const round of isOrdered ? oneOfEachKey(missing) : [missing])
      await this.create(queue, round);
  }

  private async create(queue: string, missing: RestorableTask[]): Promise<void> {
    // Tasks with and without external ids need different requests, which must keep their order.
    while (missing[0]) {
      const isExternal = missing[0].external !== null;
      const end = missing.findIndex(({ external }) => (external !== null) !== isExternal);
      const batch = missing.splice(0, end < 0 ? missing.length : end);
      await (isExternal ? this.createInTransactions(queue, batch) : this.createInBatch(batch));
    }
  }

  /** Looks for a task on the server, and warns if another one has its external id. */
  private async lookUp(
    queue: string,
    { id, external }: RestorableTask,
  ): Promise<"known" | "conflicting" | "missing"> {
    if (external === null) return (await this.hasTask(id)) ? "known" : "missing";
    const path = `${queuePath(queue)}/read`;
    const body = JSON.stringify({ tasks: [{ externalId: external.id }] });
    const task = (await this.request<{ tasks: (Created | null)[] }>(path, { body }))?.tasks[0];
    if (!task) return "missing";
    if (originOf(task) === external.origin) return "known";
    this.warn(`another task of ${queue} has the external id ${external.id}`);
    return "conflicting";
  }

  private async createInTransactions(
    queue: string,
    missing: readonly RestorableTask[],
  ): Promise<void> {
    const body = `{"transactions":[${missing.map(({ task }) => `{"operations":[${task}]}`).join()}]}`;
    type Results = { results: readonly { code?: string; error?: string }[] };
    const response = await this.request<Results>(`${queuePath(queue)}/transactions`, { body });
    const results = response?.results ?? [];
    for (const [i, { code }] of results.entries()) {
      if (code === undefined) this.counts.restored++;
      if (code !== "idempotency_conflict") continue;
      // An earlier attempt of this request has created it, or a producer has just taken the id.
      const outcome = await this.lookUp(queue, missing[i] as RestorableTask);
      this.counts[outcome === "missing" ? "known" : outcome]++;
    }
    const rejected = results.find(({ code }) => code && code !== "idempotency_conflict");
    if (rejected) throw this.rejection(rejected.error);
  }

  private async createInBatch(missing: readonly RestorableTask[]): Promise<void> {
    const body = `{"tasks":[${missing.map(({ task }) => task).join()}]}`;
    type Results = { results: readonly { task?: { duplicate?: boolean }; error?: string }[] };
    const results = (await this.request<Results>("/v1/tasks/bulk", { body }))?.results ?? [];
    for (const { task } of results) {
      if (task) this.counts[task.duplicate === true ? "known" : "restored"]++;
    }
    const rejected = results.find(({ error }) => error !== undefined);
    if (rejected) throw this.rejection(rejected.error);
  }

  private async hasTask(id: string): Promise<boolean> {
    return (await this.request(`/v1/tasks/${id}`, { nullOn: 404 })) !== null;
  }

  /**
   * Sends a POST if there is a body, otherwise a GET, and retries transient failures.
   * @returns null if the status is `nullOn`
   * @throws ConfigError
   */
  private async request<Body>(
    path: string,
    { body, nullOn }: { readonly body?: string; readonly nullOn?: number },
  ): Promise<Body | null> {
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
        if (response.status === nullOn) return null;
        const value: unknown = await response.json();
        if (response.ok) return value as Body;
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

/**
 * Splits tasks into rounds with at most one task of each key. The server may reject a task of a request
 * and accept the next, which would then overtake it.
 */
function oneOfEachKey(tasks: readonly RestorableTask[]): RestorableTask[][] {
  const rounds: RestorableTask[][] = [];
  const counts = new Map<string, number>();
  for (const task of tasks) {
    const { fairnessKey: key = "" } = task;
    const round = counts.get(key) ?? 0;
    if (key !== "") counts.set(key, round + 1);
    rounds[round] ??= [];
    rounds[round].push(task);
  }
  return rounds;
}

/** Yields a queue's ready, delayed and waiting tasks, in the order in which they must be created again. */
async function* listQueued(shard: Shard, queue: Queue) {
  const [tenant, name] = [queue.tenant.name, queue.name];
  const isOrdered = queue.settings?.ordered === true;
  async function* unpositioned(section: "ready" | "delayed") {
    const states = maskOf(section === "ready" ? ["ready"] : ["delayed", "waiting"]);
    const filter = { tenant, queue: name, states, tag: null };
    const pages = queue.index
      ? listInQueueOrder(shard, tenant, name, section)
      : listInBlockOrder(shard, filter, pageTasks);
    for await (const refs of pages) {
      yield isOrdered ? await shard.reads.query(unpositionedTasksQuery, { refs }) : refs;
    }
  }
  // A task that dates from before the queue was ordered has no position, but takes one when it is
  // restored. It goes first, unless its delay would then hold back its key.
  yield* unpositioned("ready");
  if (isOrdered) yield* listPositioned(shard, queue);
  yield* unpositioned("delayed");
}

async function* listPositioned(shard: Shard, queue: Queue) {
  for (let after: string | null = ""; after !== null; ) {
    const page: Scan = await shard.reads.query(positionedTasksQuery, { queueId: queue.id, after });
    for (let at = 0; at < page.refs.length; at += pageTasks) {
      yield page.refs.slice(at, at + pageTasks);
    }
    after = page.end;
  }
}

/** Yields a section of a single-shard queue, whose ids say nothing about the order of its tasks. */
async function* listInQueueOrder(
  { reads, state }: Shard,
  tenant: string,
  queue: string,
  section: "ready" | "delayed",
) {
  const selection = { tenant, queue, section, minRank: 0, maxRank: rankMax, beforeMs: null };
  const list = { ...selection, isDescending: false, limit: pageTasks, view: "ids" } as const;
  const id = Buffer.alloc(taskIdBytes);
  for (let next: SectionCursor | null = { after: "", offset: 0 }; next !== null; ) {
    const page: SectionPageView = await reads.query(sectionPageQuery, { ...list, ...next });
    yield page.tasks.map((json) => {
      parseTaskId((JSON.parse(json) as { readonly id: string }).id, id);
      return { id: id.toString("latin1"), ...locateTask(id, state.home.shards) };
    });
    next = page.next;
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
  } = task.metadata === null ? {} : decodeMetadata(task.metadata);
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
      : {
          op: "create",
          externalId,
          rank: task.rank,
          keepCompleted: numberIn(task.metadata, internalItems.keepCompleted),
          keepFailed: numberIn(task.metadata, internalItems.keepFailed),
        }),
    ...(task.runAtMs > 0 && { runAt: formatTime(task.runAtMs) }),
  });
  const created = {
    createdAt: formatTime(task.createdAtMs),
    attributes: JSON.parse(attributes ?? "{}"),
  };
  const external = externalId === undefined ? null : { id: externalId, origin: originOf(created) };
  const kept = external
    ? mergeAttributes(attributes, JSON.stringify({ restoredFrom: external.origin }))
    : attributes;
  // Insert the texts verbatim: parsing them would round long numbers.
  const more = kept === undefined ? "" : `,"attributes":${kept}`;
  const body = `${members.slice(0, -1)}${more},"payload":${payload}}`;
  return { id, fairnessKey: fields.fairnessKey, external, task: body };
}
