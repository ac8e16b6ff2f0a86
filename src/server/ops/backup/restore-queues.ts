/**
 * Restores tasks from a backup into the queues of a running server, for example to undo an
 * accidental purge. Tasks that still exist on the server are left unchanged. Each restored task
 * keeps its external id, its unique key or its idempotency key, or else gets an idempotency key derived
 * from its old id, so the command can be repeated without creating duplicates.
 */

import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import type { Effects } from "../../../common/base/effects.ts";
import { formatTime, parseTime } from "../../../common/base/rfc3339.ts";
import { mergeAttributes, type TaskAttributes } from "../../../common/base/task/attributes.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import {
  addressOfId,
  formatTaskId,
  parseTaskId,
  restoredKeyPrefix,
  taskIdBytes,
  taskIdVersion,
} from "../../../common/base/task/id.ts";
import { decodeMetadata, internalItems, numberIn } from "../../../common/base/task/metadata.ts";
import { type TaskState, taskStates, unfinishedStates } from "../../../common/base/task/state.ts";
import type { UniqueRule } from "../../../common/base/task/unique.ts";
import { systemTenant } from "../../../common/base/webhooks.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { Scan } from "../../../engine/shard/queries/listing.ts";
import { maskOf, type TaskRead } from "../../../engine/shard/queries/task-reads.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import { lostHistoryOf } from "../../../engine/storage/divergence-file.ts";
import { ConfigError } from "../../config/config.ts";
import {
  type BlockedKeyView,
  blockedKeysQuery,
  positionedTasksQuery,
  unpositionedTasksQuery,
} from "../../features/ordering/queries.ts";
import { schedulesOf } from "../../features/schedules/state.ts";
import { rankMax } from "../../features/transactions/ranks.ts";
import {
  type SectionCursor,
  type SectionPageView,
  sectionPageQuery,
} from "../../features/transactions/section-queries.ts";
import { uniqueRulesQuery } from "../../features/unique/queries.ts";
import { locateTask } from "../../router/task-reads.ts";
import type { DivergedDirectory } from "./diverged-directory.ts";
import { listInBlockOrder, readTaskPages } from "./release-leases.ts";
import { namesLaterReplica, RestoreLedger } from "./restore-ledger.ts";

export interface QueuesTarget {
  /** Base URL of a node. */
  readonly url: string;
  /** "" if the server needs no token. */
  readonly token: string;
  readonly tenant: string;
  readonly queues: ReadonlySet<string>;
  /** Only later tasks are restored, Unix ms. Default: all, or those that a diverged replica alone had. */
  readonly createdAfterMs?: number;
}

export interface RestoreCounts {
  restored: number;
  /** Tasks that still exist on the server, waiting or finished. */
  known: number;
  /** Tasks whose external id belongs to another task on the server. */
  conflicting: number;
  /** Workflow and child tasks, tasks with steps, and tasks whose payload is not JSON. */
  skipped: number;
  /** Tasks whose unique or idempotency key another task holds. */
  held: number;
  /** Lost unique tasks that seem to have been sent again, and to have run. */
  resent: number;
  /** Tasks that the server lacks, but that were not created after `createdAfterMs`. */
  earlier: number;
}

/** What the server had in a queue before it got the first task for which that matters. */
interface QueueSurvey {
  /** The `restoredFrom` attributes of its tasks. */
  readonly origins: Set<unknown>;
  /** By fairness key, the creation time of its newest task, Unix ms. */
  readonly newestMs: Map<string, number>;
  /** By `twinKey`, the creation time of its newest task that may be unique. Only for a diverged replica. */
  readonly twinsMs: Map<string, number>;
}

interface RestorableTask {
  readonly id: string;
  readonly createdAtMs: number;
  readonly fairnessKey: string | undefined;
  /** The `restoredFrom` of a unique task, which cannot have an idempotency key. */
  readonly uniqueOrigin: string | null;
  readonly payload: unknown;
  /** The external id and the `originOf` of a task that has one. */
  readonly external: { readonly id: string; readonly origin: string } | null;
  /** The JSON body for `POST /v1/tasks`, or with an external id, of the operation `create`. */
  readonly task: string;
}

interface Created {
  readonly createdAt: string;
  readonly attributes?: TaskAttributes;
}

interface ServerTask extends Created {
  readonly id: string;
  readonly state: TaskState;
  readonly updatedAt: string;
  readonly runAt?: string;
  readonly payload?: unknown;
  readonly fairnessKey?: string;
}

/** The server does not show unique keys, so only its payload tells that a task was sent again. */
function twinKey(stage: "started" | "queued", payload: unknown): string {
  return createHash("sha256")
    .update(`${stage} ${JSON.stringify(payload)}`)
    .digest("base64");
}

/** Returns whether the server lacks a change to an unfinished task that both sides have had. */
function lacksChange(task: TaskRead, copy: ServerTask | null, lostAfterMs: number): boolean {
  const hasMoved = task.updatedAtMs > lostAfterMs;
  if (copy === null) return hasMoved;
  // An update leaves no time, so either side may have made it.
  const { attributes = "{}" } = task.metadata === null ? {} : decodeMetadata(task.metadata);
  const payload = jsonPayloadOf(task);
  if (payload !== undefined && !isDeepStrictEqual(payload, copy.payload)) return true;
  if (!isDeepStrictEqual(JSON.parse(attributes), copy.attributes ?? {})) return true;
  const hasCopyMoved = copy.state === "leased" || (parseTime(copy.updatedAt) ?? 0) > lostAfterMs;
  if (!hasMoved || hasCopyMoved) return false;
  const isRescheduled = task.state === "delayed" && parseTime(copy.runAt ?? "") !== task.runAtMs;
  return copy.state !== task.state || isRescheduled;
}

/** Returns undefined if the payload is not JSON. */
function jsonPayloadOf({ payload }: TaskRead): unknown {
  try {
    return JSON.parse(payload.toString("utf8"));
  } catch {
    return undefined;
  }
}

/** The entry of the directory's list for a shard's part of a queue, of which a later replica has been restored. */
const supersededEntry = (shard: number, tenant: string, queue: string) =>
  `queue ${shard} ${tenant} ${queue}`;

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
  readonly counts: RestoreCounts = {
    restored: 0,
    known: 0,
    conflicting: 0,
    skipped: 0,
    held: 0,
    resent: 0,
    earlier: 0,
  };
  private readonly target: QueuesTarget;
  private readonly effects: Pick<Effects, "clock" | "timers">;
  private readonly diverged: DivergedDirectory | null;
  private readonly ledger: RestoreLedger | null;
  private readonly surveys = new Map<string, Promise<QueueSurvey>>();
  private problems: Promise<readonly string[]> | null = null;
  private readonly warn: (text: string) => void;
  /** The queues that the backup has, among those to restore. */
  private readonly seen = new Set<string>();

  constructor(
    target: QueuesTarget,
    effects: QueuesRestorer["effects"],
    warn: (text: string) => void,
    diverged: DivergedDirectory | null = null,
  ) {
    this.target = target;
    this.effects = effects;
    this.diverged = diverged;
    this.warn = warn;
    const post = <Body>(path: string, body: string) =>
      this.request<Body>(path, { body, nullOn: 403 });
    this.ledger = diverged && new RestoreLedger(diverged, post, effects.timers);
  }

  /** Keeps a token from putting the tasks into another tenant than their own. @throws ConfigError */
  async checkTenant(): Promise<void> {
    const { tenant, token } = this.target;
    if (token === "") return;
    const identity = await this.request<{ tenant: string }>("/v1/identity", {});
    if (identity?.tenant === tenant) return;
    throw new ConfigError([
      `--tenant: the tasks are those of tenant "${tenant}", but QUORUMQ_TOKEN belongs to "${identity?.tenant}"`,
    ]);
  }

  /** Restores the tasks of one shard, whose leases have been released. @throws ConfigError */
  async restoreShard(shard: Shard): Promise<void> {
    const { diverged } = this;
    // Fail before the first task if the directory is read-only.
    diverged?.markRestored([]);
    for (const name of this.target.queues) {
      const queue = shard.state.findQueue(this.target.tenant, name);
      if (queue?.settings?.ordered === true) await this.checkOrder(shard, name);
      if (queue) this.seen.add(name);
      await this.restoreUnlessLagging(shard, name);
    }
    if (!diverged) return;
    for (const queue of shard.state.queues.values())
      await this.findRemainingTasks(diverged, shard, queue);
    await this.findRemainingSchedules(diverged, shard);
  }

  /** Leaves the queue to another diverged replica if that has later writes, which may have finished tasks. */
  private async restoreUnlessLagging(shard: Shard, name: string): Promise<void> {
    const { diverged, ledger } = this;
    const divergence = diverged?.divergenceOf(shard.id);
    if (!diverged || !ledger || !divergence?.lastWrite) return this.restoreQueue(shard, name);
    const { lastWrite } = divergence;
    const history = lostHistoryOf(shard.id, divergence);
    const skipped = `${name} is skipped in shard ${shard.id}`;
    if (await ledger.isSuperseded(name, history, lastWrite)) {
      this.warn(`${skipped}: it has been restored from a directory with later writes`);
      return diverged.markRestored([supersededEntry(shard.id, this.target.tenant, name)]);
    }
    this.problems ??= this.readProblems();
    const later = (await this.problems).filter((text) =>
      namesLaterReplica(text, history, lastWrite),
    );
    if (later.length > 0) {
      const nodes = later.map((text) => text.split(":")[0]).join(" and ");
      return this.warn(
        `${skipped}, because its tasks may have finished: first restore the directory of ${nodes}, which has later writes, and then repeat this command`,
      );
    }
    await this.restoreQueue(shard, name);
    await ledger.recordQueue(name, history, lastWrite);
  }

  /** Returns the cluster's problems, in which each running node names its diverged replicas. */
  private async readProblems(): Promise<readonly string[]> {
    const overview = await this.request<{ problems: string[] }>("/v1/admin/overview", {
      nullOn: 403,
    });
    if (overview !== null) return overview.problems;
    throw new ConfigError([
      "--to: QUORUMQ_TOKEN must also allow GET /v1/admin/overview, which tells whether another directory has later writes",
    ]);
  }

  private async restoreQueue(shard: Shard, name: string): Promise<void> {
    const { tenant, createdAfterMs } = this.target;
    const queue = shard.state.findQueue(tenant, name);
    if (!queue) return;
    const lostAfterMs = this.diverged?.divergenceOf(shard.id).lostAfterMs ?? 0;
    const afterMs = createdAfterMs ?? lostAfterMs;
    const isOrdered = queue.settings?.ordered === true;
    for await (const page of readTaskPages(shard, tenant, listQueued(shard, queue))) {
      const tasks = page.map(({ id }) => addressOfId(id));
      const rules = await shard.reads.query(uniqueRulesQuery, { tasks });
      const context = { isOrdered, nowMs: this.effects.clock.wallMs() };
      const found: RestorableTask[] = [];
      for (const [i, { id, task }] of page.entries()) {
        const restorable = task && restorableOf(task, id, rules[i] ?? null, context);
        if (restorable === null) this.counts.skipped++;
        else found.push(restorable);
      }
      const send = () => this.send(name, found, isOrdered, afterMs, lostAfterMs);
      await (this.ledger ? this.ledger.guard(found, afterMs, send) : send());
    }
  }

  /** Finds the tasks in any state that the recovery may have lost, and that the server still lacks. */
  private async findRemainingTasks(diverged: DivergedDirectory, shard: Shard, queue: Queue) {
    const [tenant, name] = [queue.tenant.name, queue.name];
    if (diverged.isRestored(supersededEntry(shard.id, tenant, name))) return;
    const { lostAfterMs, isExact } = diverged.divergenceOf(shard.id);
    const isNamed = tenant === this.target.tenant && this.target.queues.has(name);
    const where =
      tenant === systemTenant
        ? `webhook calls of tenant "${name}"`
        : `queue ${name} of tenant "${tenant}"${isNamed ? "" : " (not named)"}`;
    const filter = { tenant, queue: name, states: maskOf(taskStates), tag: null };
    const pages = listInBlockOrder(shard, filter, concurrentLookups);
    for await (const page of readTaskPages(shard, tenant, pages)) {
      const checks = page.map(async ({ id: bytes, task }) => {
        const id = formatTaskId(bytes);
        if (!task || diverged.isRestored(id)) return [];
        const isUnfinished = unfinishedStates.includes(task.state);
        if (task.createdAtMs <= lostAfterMs) {
          if (isUnfinished && !diverged.isRestored(`compared ${id}`)) {
            const fault = await this.compare(id, task, lostAfterMs);
            if (fault) diverged.addRemaining(`${where}, ${fault} tasks`, id);
            if (fault) return [];
            if (isExact) return [`compared ${id}`];
          }
          if (isExact) return [];
        }
        const wanted = { id, external: externalOf(task), uniqueOrigin: null };
        if (isNamed && (await this.lookUp(name, wanted)) === "known") return [id];
        const state = isUnfinished ? "unfinished" : task.state;
        diverged.addRemaining(`${where}, ${state} tasks`, id);
        return [];
      });
      const known = (await Promise.all(checks)).flat();
      if (known.length > 0) diverged.markRestored(known);
    }
  }

  /** Compares an unfinished task from before the divergence with the server's copy. */
  private async compare(id: string, task: TaskRead, lostAfterMs: number) {
    if (task.tenant === systemTenant) return task.updatedAtMs > lostAfterMs ? "changed" : null;
    if (task.tenant !== this.target.tenant) return "uncompared";
    const copy = await this.request<ServerTask>(`/v1/tasks/${id}`, { nullOn: 404 });
    if (!lacksChange(task, copy, lostAfterMs)) return null;
    this.warn(
      `task ${id} of ${task.queue} may have been retried, updated or rescheduled: it is ${task.state} here, and ${copy ? `differs from the ${copy.state} task` : "not"} on the server`,
    );
    return "changed";
  }

  private async findRemainingSchedules(diverged: DivergedDirectory, shard: Shard) {
    for (const { definition } of schedulesOf(shard.state).all()) {
      const { tenant, name } = definition;
      const entry = `schedule ${tenant} ${name}`;
      if (diverged.isRestored(entry)) continue;
      const path = `/v1/schedules/${encodeURIComponent(name)}`;
      const exists = tenant === this.target.tenant && (await this.request(path, { nullOn: 404 }));
      if (exists) diverged.markRestored([entry]);
      else diverged.addRemaining(`schedules of tenant "${tenant}"`, name);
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
    for (let after: string | undefined = ""; after !== undefined;) {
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
    afterMs: number,
    lostAfterMs: number,
  ): Promise<void> {
    const wanted = found.filter(({ id }) => !this.diverged?.isRestored(id));
    this.counts.known += found.length - wanted.length;
    const missing: RestorableTask[] = [];
    for (let at = 0; at < wanted.length; at += concurrentLookups) {
      const some = wanted.slice(at, at + concurrentLookups);
      const outcomes = await Promise.all(some.map((task) => this.lookUp(queue, task)));
      for (const [i, outcome] of outcomes.entries()) {
        const task = some[i] as RestorableTask;
        // It is not recorded, because `findRemainingTasks` must still compare it.
        if (outcome === "known" && task.createdAtMs <= lostAfterMs) this.counts.known++;
        else if (outcome !== "missing") this.record(queue, task, outcome);
        else if (task.createdAtMs <= afterMs) this.counts.earlier++;
        else if (await this.hasTwin(queue, task, "started")) this.record(queue, task, "resent");
        else missing.push(task);
      }
    }
    if (isOrdered) await this.reportOvertaken(queue, missing);
    for (const round of isOrdered ? oneOfEachKey(missing) : [missing])
      await this.create(queue, round);
  }

  private record(
    queue: string,
    task: RestorableTask,
    outcome: "restored" | "known" | "held" | "resent" | "conflicting",
  ): void {
    const { id, external } = task;
    this.counts[outcome]++;
    if (outcome === "held")
      this.warn(`task ${id} of ${queue} is skipped: another task holds its key`);
    else if (outcome === "resent")
      this.warn(`unique task ${id} of ${queue} is skipped: a later task with its payload has run`);
    else if (outcome === "conflicting")
      this.warn(`another task of ${queue} has the external id ${external?.id}`);
    else this.ledger?.add(task);
  }

  /** Returns whether the server has a later task with the payload of a lost unique task. */
  private async hasTwin(
    queue: string,
    task: RestorableTask,
    stage: "started" | "queued",
  ): Promise<boolean> {
    if (!this.diverged || task.uniqueOrigin === null) return false;
    const { twinsMs } = await this.surveyOf(queue);
    return (twinsMs.get(twinKey(stage, task.payload)) ?? 0) > task.createdAtMs;
  }

  /** Warns once about each key whose restored tasks go behind later ones. */
  private async reportOvertaken(queue: string, missing: readonly RestorableTask[]): Promise<void> {
    for (const { fairnessKey: key, createdAtMs } of missing) {
      if (key === undefined) continue;
      const { newestMs } = await this.surveyOf(queue);
      if ((newestMs.get(key) ?? 0) < createdAtMs) continue;
      newestMs.delete(key);
      this.warn(
        `key ${key} of ${queue} is out of order: later tasks have already run, or are ahead of the restored ones`,
      );
    }
  }

  private surveyOf(queue: string): Promise<QueueSurvey> {
    const survey = this.surveys.get(queue) ?? this.survey(queue);
    this.surveys.set(queue, survey);
    return survey;
  }

  private async survey(queue: string): Promise<QueueSurvey> {
    const survey: QueueSurvey = { origins: new Set(), newestMs: new Map(), twinsMs: new Map() };
    const query = new URLSearchParams({ queue, limit: "1000" });
    if (!this.diverged) query.set("payloadBytes", "0");
    type Page = { tasks: readonly ServerTask[]; cursor?: string };
    const bytes = Buffer.alloc(taskIdBytes);
    for (;;) {
      const page = await this.request<Page>(`/v1/tasks?${query}`, {});
      for (const { id, state, payload, attributes, fairnessKey, createdAt } of page?.tasks ?? []) {
        const raise = (times: Map<string, number>, key: string) =>
          times.set(key, Math.max(times.get(key) ?? 0, parseTime(createdAt) ?? 0));
        const origin = attributes?.["restoredFrom"];
        survey.origins.add(origin);
        raise(survey.newestMs, fairnessKey ?? "");
        const mayBeUnique = parseTaskId(id, bytes) && taskIdVersion(bytes) === 8;
        if (!this.diverged || !mayBeUnique || origin !== undefined) continue;
        if (state === "leased" || state === "completed")
          raise(survey.twinsMs, twinKey("started", payload));
        else if (unfinishedStates.includes(state))
          raise(survey.twinsMs, twinKey("queued", payload));
      }
      if (!page?.cursor) return survey;
      query.set("cursor", page.cursor);
    }
  }

  private async create(queue: string, missing: RestorableTask[]): Promise<void> {
    // Tasks with and without external ids need different requests, which must keep their order.
    while (missing[0]) {
      const isExternal = missing[0].external !== null;
      const end = missing.findIndex(({ external }) => (external !== null) !== isExternal);
      const batch = missing.splice(0, end < 0 ? missing.length : end);
      await (isExternal
        ? this.createInTransactions(queue, batch)
        : this.createInBatch(queue, batch));
    }
  }

  /** Looks for a task on the server. */
  private async lookUp(
    queue: string,
    { id, external, uniqueOrigin }: Pick<RestorableTask, "id" | "external" | "uniqueOrigin">,
  ): Promise<"known" | "conflicting" | "missing"> {
    if (uniqueOrigin !== null && (await this.surveyOf(queue)).origins.has(uniqueOrigin))
      return "known";
    if (external === null) return (await this.hasTask(id)) ? "known" : "missing";
    const path = `${queuePath(queue)}/read`;
    const body = JSON.stringify({ tasks: [{ externalId: external.id }] });
    const task = (await this.request<{ tasks: (Created | null)[] }>(path, { body }))?.tasks[0];
    if (!task) return "missing";
    return originOf(task) === external.origin ? "known" : "conflicting";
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
      const task = missing[i] as RestorableTask;
      if (code === undefined) this.record(queue, task, "restored");
      if (code !== "idempotency_conflict") continue;
      // An earlier attempt of this request has created it, or a producer has just taken the id.
      const outcome = await this.lookUp(queue, task);
      this.record(queue, task, outcome === "missing" ? "known" : outcome);
    }
    const rejected = results.find(({ code }) => code && code !== "idempotency_conflict");
    if (rejected) throw this.rejection(rejected.error);
  }

  private async createInBatch(queue: string, missing: readonly RestorableTask[]): Promise<void> {
    const body = `{"tasks":[${missing.map(({ task }) => task).join()}]}`;
    type Result = { task?: { duplicate?: boolean }; code?: string; error?: string };
    type Results = { results: readonly Result[] };
    const results = (await this.request<Results>("/v1/tasks/bulk", { body }))?.results ?? [];
    for (const [i, { task, code }] of results.entries()) {
      const sent = missing[i] as RestorableTask;
      if (task) this.record(queue, sent, task.duplicate === true ? "known" : "restored");
      else if (code === "idempotency_conflict")
        this.record(queue, sent, (await this.hasTwin(queue, sent, "queued")) ? "known" : "held");
    }
    const rejected = results.find(({ code }) => code && code !== "idempotency_conflict");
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
      await new Promise<void>((resolve) => this.effects.timers.after(retryMs, resolve));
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
  for (let after: string | null = ""; after !== null;) {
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
  for (let next: SectionCursor | null = { after: "", offset: 0 }; next !== null;) {
    const page: SectionPageView = await reads.query(sectionPageQuery, { ...list, ...next });
    yield page.tasks.map((json) => {
      parseTaskId((JSON.parse(json) as { readonly id: string }).id, id);
      return { id: id.toString("latin1"), ...locateTask(id, state.home.shards) };
    });
    next = page.next;
  }
}

function externalOf({ metadata, createdAtMs }: TaskRead): RestorableTask["external"] {
  const { externalId: id, attributes = "{}" } = metadata === null ? {} : decodeMetadata(metadata);
  if (id === undefined) return null;
  const created = { createdAt: formatTime(createdAtMs), attributes: JSON.parse(attributes) };
  return { id, origin: originOf(created) };
}

/** Returns the members of a create that makes a task unique for the rest of its time. */
function uniqueMembersOf(task: TaskRead, { key, scope, windowMs }: UniqueRule, nowMs: number) {
  const leftMs = Math.min(windowMs, task.createdAtMs + windowMs - nowMs);
  return {
    uniqueKey: Buffer.from(key, "latin1").toString(),
    uniqueFor: scope,
    onDuplicate: "reject",
    ...(leftMs >= 1 && { uniqueSeconds: leftMs / 1000 }),
    ...(task.runAtMs > nowMs && { delaySeconds: (task.runAtMs - nowMs) / 1000 }),
  };
}

/** Returns the create request for a task, or null if it cannot be recreated over HTTP. */
function restorableOf(
  task: TaskRead,
  idBytes: Buffer,
  rule: UniqueRule | null,
  { isOrdered, nowMs }: { readonly isOrdered: boolean; readonly nowMs: number },
): RestorableTask | null {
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
  const payload = jsonPayloadOf(task);
  if (payload === undefined) return null;
  const id = formatTaskId(idBytes);
  const { fairnessKey } = fields;
  // A unique task with a fairness key is older than its queue's order, which allows no new ones.
  const unique = isOrdered && fairnessKey !== undefined ? null : rule;
  const idempotencyKey = taskIdVersion(idBytes) === 8 ? restoredKeyPrefix + id : `restored:${id}`;
  const members = JSON.stringify({
    ...fields,
    // A dead-letter copy may have one tag more than a request allows.
    tags: fields.tags?.slice(0, taskFields.tags.itemsMax),
    priority: task.priority,
    maxAttempts: task.maxAttempts,
    ...(externalId === undefined
      ? {
          queue: task.queue,
          ...(unique ? uniqueMembersOf(task, unique, nowMs) : { idempotencyKey }),
        }
      : {
          op: "create",
          externalId,
          rank: task.rank,
          keepCompleted: numberIn(task.metadata, internalItems.keepCompleted),
          keepFailed: numberIn(task.metadata, internalItems.keepFailed),
        }),
    ...(!unique && task.runAtMs > 0 && { runAt: formatTime(task.runAtMs) }),
  });
  const external = externalOf(task);
  const uniqueOrigin =
    unique && String(JSON.parse(attributes ?? "{}").restoredFrom ?? idBytes.toString("hex"));
  const restoredFrom = external?.origin ?? uniqueOrigin;
  const kept = restoredFrom
    ? mergeAttributes(attributes, JSON.stringify({ restoredFrom }))
    : attributes;
  // Insert the texts verbatim: parsing them would round long numbers.
  const more = kept === undefined ? "" : `,"attributes":${kept}`;
  const body = `${members.slice(0, -1)}${more},"payload":${task.payload.toString("utf8")}}`;
  return {
    id,
    createdAtMs: task.createdAtMs,
    fairnessKey,
    uniqueOrigin,
    payload,
    external,
    task: body,
  };
}
