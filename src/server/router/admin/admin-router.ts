/**
 * Implements `Admin` by querying all shards and merging the results by id or name. Actions on many
 * tasks are logged in sequential slices of at most `constants.sliceTasks`, so that other work can run
 * between them.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { defaultTenantQuotas, type TenantQuotas } from "../../../common/base/constants/tenancy.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Precondition } from "../../../common/base/settings-etag.ts";
import { withDeclared } from "../../../common/base/task/declared-settings.ts";
import { contentBytesOf } from "../../../common/base/task/grant.ts";
import { homeSettingsOf, linkedSettingsTag } from "../../../common/base/task/home-settings.ts";
import { homeShardSetting, requiredShardOf } from "../../../common/base/task/home-shard.ts";
import { shardOfTask } from "../../../common/base/task/id.ts";
import { hasTag } from "../../../common/base/task/metadata.ts";
import {
  deadLetterCycleMessage,
  pickQueueSettings,
  type QueueSettings,
} from "../../../common/base/task/queue-settings.ts";
import { failureReasonNumber, taskStates } from "../../../common/base/task/state.ts";
import { finalStates } from "../../../common/base/webhooks.ts";
import { anyFinishTime } from "../../../engine/queue/command.ts";
import type { CommandResult, NonCreateCommand } from "../../../engine/queue/registry.ts";
import {
  compactionQuery,
  queueCountsQuery,
  queueNamesQuery,
  retainedQuery,
  type StoreCompaction,
  scanQuery,
  tasksQuery,
  workerLeasesQuery,
} from "../../../engine/shard/queries/core-queries.ts";
import {
  type CreationMark,
  creationMarkQuery,
} from "../../../engine/shard/queries/creation-mark.ts";
import {
  addToGroups,
  type ErrorGroups,
  type ErrorGroupView,
  errorGroupsQuery,
} from "../../../engine/shard/queries/error-groups.ts";
import type { WorkerLease, WorkerLeasesArgs } from "../../../engine/shard/queries/leases.ts";
import {
  formatRef,
  hasText,
  isCreatedWithin,
  rowsPerShard,
  type Scan,
  type ScanFilter,
  type SearchFilter,
  type TaskRef,
} from "../../../engine/shard/queries/listing.ts";
import { newestQuery } from "../../../engine/shard/queries/newest.ts";
import type { ShardReads } from "../../../engine/shard/queries/query.ts";
import {
  outcomeNames,
  type QueueSummary,
  type QueueSuspension,
  sumFields,
  suspendedKeysShown,
} from "../../../engine/shard/queries/queue-counts.ts";
import type { Retained } from "../../../engine/shard/queries/retained.ts";
import { missingLimitsQuery } from "../../../engine/shard/queries/settings-queries.ts";
import { maskOf, type TaskRead } from "../../../engine/shard/queries/task-reads.ts";
import type { PeerState } from "../../../engine/transport/transport.ts";
import type { ReadConsistency, TaskView } from "../router.ts";
import { TenantSemaphore } from "../scheduled-work.ts";
import {
  changeAllShards,
  type SettingsChangeOptions,
  type SettingsCommand,
} from "../settings-delivery.ts";
import type { ShardClient } from "../shard-client.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import { type MissingShards, type ShardResult, ShardSurvey } from "../shard-survey.ts";
import type {
  Admin,
  CleanupSelection,
  ClusterNodesView,
  ErrorGroupQuery,
  ListQuery,
  QueueFacts,
  QueuePageQuery,
  QueueSettingsCheck,
  QueueSettingsListener,
  QueueView,
  QueueViewPage,
  RaftGroupView,
  RaftStatusView,
  RetryOutcome,
  RetrySelection,
  TaskSelection,
  TaskViewPage,
} from "./admin.ts";
import { countOf, skippedBy, submitSlice } from "./bulk-actions.ts";
import {
  groupOf,
  type NodeDescription,
  nodesOf,
  type PlacementView,
  type StatusInputs,
} from "./cluster-status.ts";
import { HomeChange, openPossibleShards } from "./home-change.ts";

export interface AdminRouterDeps extends Pick<Effects, "timers" | "clock"> {
  readonly shards: ShardClient;
  readonly self: NodeDescription;
  readonly settingsChecks: readonly QueueSettingsCheck[];
  readonly settingsListeners?: readonly QueueSettingsListener[];
  /** Defaults to `defaultTenantQuotas`. */
  readonly tenants?: TenantQuotas;
  /** Returns the other nodes that have ever been connected. */
  readonly peers: () => readonly PeerState[];
  /** Returns the placement table, or null if the node has none. */
  readonly placement?: () => PlacementView | null;
  /** Returns the shards that other processes of this node run. */
  readonly otherGroups?: () => readonly RaftGroupView[];
}

const linkedChangeMessage =
  "a queue that is linked to this one by copyTo or deadLetterQueue has changed meanwhile: repeat the request";
/** How often a change is checked before its caller gets that error. */
const settingsAttempts = 5;

/** Counts this process's changes, to give each an id (home-change.ts). */
let homeChangeCount = 0;

/** Receives the result of a command, and the ids that it was given. */
type ResultListener = (ids: readonly Buffer[], result: CommandResult) => void;

/** An action on the selected tasks of a queue. */
interface Sweep {
  readonly tenant: string;
  readonly queue: string;
  readonly selection: TaskSelection;
  readonly finished?: SearchFilter["finished"];
  readonly action: NonNullable<ScanFilter["action"]>;
  readonly command: (ids: Buffer) => NonCreateCommand;
  readonly onResult?: ResultListener;
}

/** Returns the fields of a command that check the selection again when it is applied. */
function filterOf({ states, failureReason: reason }: TaskSelection) {
  return { states: maskOf(states), failureReason: failureReasonNumber(reason) };
}

export class AdminRouter implements Admin {
  private readonly deps: AdminRouterDeps;
  private readonly routes: ShardRoutes;
  private readonly lists: TenantSemaphore;

  constructor(deps: AdminRouterDeps) {
    this.deps = deps;
    this.routes = deps.shards.routes;
    this.lists = new TenantSemaphore((deps.tenants ?? defaultTenantQuotas).concurrentLists);
  }

  // Queries

  /** Limits each tenant's concurrent lists, because one may scan 20,000 rows and find nothing. */
  list(tenant: string, query: ListQuery): Promise<TaskViewPage> {
    return this.lists.run(tenant, () => this.listNow(tenant, query));
  }

  runAsList<Result>(tenant: string, scan: () => Promise<Result>): Promise<Result> {
    return this.lists.run(tenant, scan);
  }

  leasesOf(worker: WorkerLeasesArgs): Promise<readonly WorkerLease[]> {
    return this.lists.run(worker.tenant, async () => {
      const survey = await ShardSurvey.open(this.routes);
      return (await survey.results(workerLeasesQuery, worker)).flat();
    });
  }

  private async listNow(tenant: string, query: ListQuery): Promise<TaskViewPage> {
    const survey = await this.surveyOf(tenant, query);
    const { queue, tag, allowed = null, more = {} } = query;
    const states = maskOf(query.state && [query.state]);
    const filter = { tenant, queue, allowed, states, tag, more };
    const after = query.after?.toString("latin1") ?? "";
    // One extra row reveals whether another page follows.
    const bounds = { after, limit: query.limit + 1, rows: rowsPerShard(this.routes.shardCount) };
    if (query.order === "newest" && more.shortId === undefined) {
      const args = { ...filter, allowed: allowed && [...allowed], ...bounds };
      const scans = await survey.queryEach(newestQuery, args);
      const { found, end } = mergeScans(scans, query.limit, (a, b) => a > b);
      const page = await this.readPage(survey, tenant, query, found, end);
      const reached = page.next?.toString("latin1") ?? "";
      return { ...page, isExact: scans.every(({ result }) => reached >= result.inexactBelow) };
    }
    const scans = await survey.queryEach(scanQuery, { filter, bounds });
    const { found, end } = mergeScans(scans, query.limit, (a, b) => a < b);
    const page = await this.readPage(survey, tenant, query, found, end);
    if (query.order !== "newest") return page;
    // Only the scan in block order is fast enough for a short id, which rarely has two tasks.
    const tasks = page.tasks.toSorted((a, b) => b.createdAtMs - a.createdAtMs);
    return { ...page, tasks, isExact: true };
  }

  errorGroups(tenant: string, query: ErrorGroupQuery): Promise<ErrorGroups> {
    return this.lists.run(tenant, async () => {
      const survey = await this.surveyOf(tenant, query);
      const { queue, state, allowed, limit } = query;
      const states = maskOf([state ?? "failed"]);
      const filter = { tenant, queue, states, tag: null, allowed: allowed ? [...allowed] : null };
      const args = { ...filter, rows: rowsPerShard(this.routes.shardCount) };
      const merged = new Map<string, ErrorGroupView>();
      let isExact = true;
      for (const { result: part } of await survey.queryEach(errorGroupsQuery, args)) {
        for (const group of part.groups) addToGroups(merged, group);
        isExact &&= part.isExact;
      }
      const groups = [...merged.values()].sort((a, b) => b.lastMs - a.lastMs);
      return { groups: groups.slice(0, limit), isExact: isExact && groups.length <= limit };
    });
  }

  /** Reads the matching tasks until the page reaches its maximum size. */
  private async readPage(
    survey: ShardSurvey,
    tenant: string,
    query: ListQuery,
    found: readonly ScanMatch[],
    end: string | null,
  ): Promise<TaskViewPage> {
    const tasks: TaskView[] = [];
    let bytes = 0;
    for (let from = 0; from < found.length;) {
      const { source, ref } = found[from] as ScanMatch;
      let to = from + 1;
      // Blocks of different shards can have the same key if a run id names them.
      while (found[to]?.source === source && found[to]?.ref.blockKey === ref.blockKey) to++;
      const refs = found.slice(from, to).map((one) => one.ref);
      const readTasks = () => source.query(tasksQuery, { tenant, refs });
      const reads = (await survey.attempt(source.id, readTasks)) ?? refs.map(() => null);
      for (const [i, read] of reads.entries()) {
        const one = refs[i] as TaskRef;
        const id = formatRef(one);
        if (!read || !matchesQuery(id, read, query)) continue;
        const { result: _, ...task } = read;
        tasks.push({ id, ...task });
        bytes += contentBytesOf(task) + task.error.length;
        const isLast = end === null && one === found.at(-1)?.ref;
        if (bytes > constants.listBytes && !isLast) {
          return { tasks, next: Buffer.from(positionOf(one), "latin1") };
        }
      }
      from += reads.length;
      await this.yieldToLoop();
    }
    return { tasks, next: end === null ? null : Buffer.from(end, "latin1") };
  }

  async queues(tenant: string, page: QueuePageQuery): Promise<QueueViewPage> {
    if (page.allowed) return this.allowedQueues(tenant, page, page.allowed);
    const all = new Set<string>();
    // One extra row reveals whether another page follows.
    const bounds = { after: page.after, limit: page.limit + 1 };
    const survey = await this.surveyOf(tenant, page);
    for (const { result } of await survey.queryEach(queueNamesQuery, { tenant, ...bounds })) {
      for (const name of result) all.add(name);
    }
    const names = [...all].sort();
    const shown = names.slice(0, page.limit);
    const queues: QueueView[] = [];
    for (const [i, name] of shown.entries()) {
      const counts = await survey.results(queueCountsQuery, { tenant, queue: name });
      queues.push(this.viewOf(tenant, name, counts));
      if (i % 100 === 99) await this.yieldToLoop();
    }
    return { queues, next: names.length > page.limit ? (shown.at(-1) ?? null) : null };
  }

  /** Lists the caller's allowed queues that exist. They are few enough to query one by one. */
  private async allowedQueues(tenant: string, page: QueuePageQuery, allowed: ReadonlySet<string>) {
    const survey = await this.surveyOf(tenant, page);
    const queues: QueueView[] = [];
    for (const name of [...allowed].sort()) {
      if (name <= page.after) continue;
      const counts = await survey.results(queueCountsQuery, { tenant, queue: name });
      if (counts.every((one) => one === null)) continue;
      if (queues.length === page.limit) return { queues, next: queues.at(-1)?.queue ?? null };
      queues.push(this.viewOf(tenant, name, counts));
    }
    return { queues, next: null };
  }

  async queue(
    tenant: string,
    queue: string,
    consistency: ReadConsistency = "linearizable",
    missing?: MissingShards,
  ): Promise<QueueView> {
    const survey = await this.surveyOf(tenant, { queue, consistency, missing });
    return this.viewOf(tenant, queue, await survey.results(queueCountsQuery, { tenant, queue }));
  }

  private viewOf(tenant: string, name: string, all: readonly (QueueSummary | null)[]): QueueView {
    const known = all.filter((counts) => counts !== null);
    const suspensions = known.flatMap(({ suspension }) => suspension ?? []);
    const recent = sumFields(
      known.map(({ durations }) => durations),
      "claims",
      "waitedMs",
      "results",
      "workedMs",
    );
    return {
      queue: name,
      ...sumFields(known, "ready", "delayed", "waiting", "leased", "deadLetters"),
      paused: known.some(({ paused }) => paused),
      oldestReadyAgeMs: Math.max(0, ...known.map(({ oldestReadyAgeMs }) => oldestReadyAgeMs)),
      ...sumFields(
        known.map(({ outcomes }) => outcomes),
        ...outcomeNames,
      ),
      closed: this.routes.settings()?.isClosed(tenant, name) === true,
      ...sumFields(known, "createdPerSecond", "settledPerSecond"),
      ...(recent.claims > 0 && { meanWaitingMs: Math.round(recent.waitedMs / recent.claims) }),
      ...(recent.results > 0 && { meanDurationMs: Math.round(recent.workedMs / recent.results) }),
      ...(suspensions.length > 0 && { suspension: mergeSuspensions(suspensions) }),
    };
  }

  raftStatus(): RaftStatusView {
    const { self, shards, otherGroups } = this.deps;
    const inputs = this.statusInputs();
    const others = new Map(otherGroups?.().map((group) => [group.shard, group]));
    const groups = shards.ids.map((shard) => others.get(shard) ?? groupOf(shard, inputs));
    return { enabled: self.raftEnabled, groups };
  }

  clusterNodes(): ClusterNodesView {
    return nodesOf(this.statusInputs());
  }

  private statusInputs(): StatusInputs {
    const { self, clock, peers } = this.deps;
    const placement = this.deps.placement?.() ?? null;
    return { routes: this.routes, placement, self, peers: peers(), now: clock.monotonicMs() };
  }

  // Actions

  async retry(tenant: string, queue: string, selection: RetrySelection): Promise<RetryOutcome> {
    const { fromMs, toMs } = { ...anyFinishTime, ...selection };
    const finished = { fromMs, toMs };
    const filter = { tenant, queue, ...filterOf(selection), ...finished };
    const command = (ids: Buffer): NonCreateCommand => ({ kind: "retry", ...filter, ids });
    const others: RetryOutcome["others"][number][] = [];
    let rejected = 0;
    const onResult: ResultListener = (ids, result) => {
      for (const { index, state, isRejected, heldBy } of skippedBy(result)) {
        if (isRejected) rejected++;
        if (selection.ids === null) continue;
        const task = { id: ids[index] as Buffer, state: taskStates[state - 1] ?? null };
        others.push({ ...task, ...(isRejected && { rejected: true }), ...(heldBy && { heldBy }) });
      }
    };
    const sweep = { tenant, queue, selection, finished, command, onResult };
    const count = await this.sweep({ ...sweep, action: "retry" });
    return { count, rejected, others };
  }

  purge(tenant: string, queue: string, selection: TaskSelection): Promise<number> {
    const filter = { tenant, queue, ...filterOf(selection) };
    const command = (ids: Buffer): NonCreateCommand => ({ kind: "purge", ...filter, ids });
    return this.sweep({ tenant, queue, selection, action: "remove", command });
  }

  /** Applies an action to the selected tasks, and returns the number that it changed. */
  private async sweep(sweep: Sweep): Promise<number> {
    const { ids, limit } = sweep.selection;
    if (ids) return this.actOn(ids, sweep);
    const { tenant, queue, action } = sweep;
    const survey = await this.surveyOf(tenant, { queue });
    const marks = action === "remove" ? await survey.results(creationMarkQuery, { tenant }) : [];
    let count = 0;
    for (const [i, source] of survey.readers.entries()) {
      count += await this.sweepShard(sweep, source, limit - count, marks[i]);
    }
    return count;
  }

  private async sweepShard(
    sweep: Sweep,
    source: ShardReads,
    limit: number,
    mark: CreationMark | undefined,
  ): Promise<number> {
    const { tenant, queue, selection, finished, action, command, onResult } = sweep;
    const { states, failureReason: reason, signal } = selection;
    const more = { ...(reason && { failureReason: reason }), ...(finished && { finished }) };
    const filter = { tenant, queue, states: maskOf(states), tag: null, more, action, mark };
    // Stop at the initial count. Tasks created meanwhile may or may not be affected.
    const tasks = (await source.query(queueCountsQuery, { tenant, queue }))?.tasks ?? 0;
    const max = Math.min(limit, tasks);
    let count = 0;
    for (let after: string | null = ""; after !== null && count < max && !signal.aborted;) {
      const left = Math.min(max - count, constants.sliceTasks);
      const bounds = { after, limit: left, rows: constants.listRowsExamined };
      const scan: Scan = await source.query(scanQuery, { filter, bounds });
      const ids = scan.refs.map((ref) => Buffer.from(ref.id, "latin1"));
      if (ids.length > 0) count += await this.submitIds(source.id, ids, command, onResult);
      after = scan.end;
    }
    return count;
  }

  async pause(tenant: string, queue: string, paused: boolean, forMs = 0): Promise<boolean> {
    const command = { kind: "pause", tenant, queue, paused, ...(forMs > 0 && { forMs }) } as const;
    await this.change(command, {});
    return paused;
  }

  async close(tenant: string, name: string | null, closed: boolean): Promise<void> {
    const command = { kind: "closeQueue", tenant, queue: name ?? "", closed } as const;
    await this.change(command, {});
  }

  async queueSettings(tenant: string, name: string): Promise<QueueSettings> {
    return (await this.routes.currentSettings()).tenant(tenant)?.queues.get(name)?.settings ?? {};
  }

  async missingLimits(tenant: string, queue: string): Promise<readonly string[]> {
    const { shards } = this.deps;
    // Every shard stores the limits.
    const shard = this.routes.withLeader()?.id ?? shards.ids.find((id) => this.routes.leaderOf(id));
    return shards.query(shard ?? 0, missingLimitsQuery, { tenant, queue });
  }

  async setQueue(
    tenant: string,
    queue: string,
    given: QueueSettings,
    precondition: Precondition = [],
  ): Promise<void> {
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.checkAndSetQueue(tenant, queue, given, precondition);
      } catch (error) {
        const isOutdated = error instanceof QueueError && error.message === linkedChangeMessage;
        if (!isOutdated || attempt === settingsAttempts) throw error;
      }
    }
  }

  async checkQueue(tenant: string, queue: string, given: QueueSettings): Promise<void> {
    await this.checkSettings(tenant, queue, given);
  }

  /** @returns the basis and the home change of the settings, and a function that repeats the checks */
  private async checkSettings(tenant: string, queue: string, given: QueueSettings) {
    const facts: QueueFacts = {
      tenant,
      shardCount: this.routes.shardCount,
      queues: async () => (await this.routes.currentSettings()).tenant(tenant)?.queues,
      countTasks: async () => {
        const target = { tenant, queue };
        const readers = await openPossibleShards(this.routes, target, homeShardSetting);
        const counts = await Promise.all(readers.map((one) => one.query(queueCountsQuery, target)));
        return counts.reduce((sum, one) => sum + (one?.tasks ?? 0), 0);
      },
      blockedKeys: async () => (await this.queue(tenant, queue)).suspension?.blockedKeys ?? [],
      unavailableShards: async () => {
        const missing: MissingShards = new Set();
        await ShardSurvey.open(this.routes, { missing });
        return [...missing].sort((a, b) => a - b);
      },
    };
    const next = withDeclared(
      given,
      this.routes.settings()?.tenant(tenant)?.queues.get(queue)?.settings,
    );
    const { shards, settingsChecks } = this.deps;
    const basis = await this.basisOf(tenant, queue, next);
    const homeChange = await HomeChange.of(shards, tenant, queue, next ?? {});
    const check = async () => {
      for (const rule of settingsChecks) await rule(queue, next ?? {}, facts);
      await homeChange?.check();
    };
    await check();
    return { basis, homeChange, check };
  }

  /** @throws QueueError overloaded if a queue that the checks have read changes meanwhile */
  private async checkAndSetQueue(
    tenant: string,
    queue: string,
    given: QueueSettings,
    precondition: Precondition,
  ): Promise<void> {
    const { self, clock } = this.deps;
    // Most refusals come from this check, and so disturb no create.
    const { basis, homeChange, check } = await this.checkSettings(tenant, queue, given);
    const change = () =>
      this.storeQueue(tenant, queue, pickQueueSettings(given), { precondition, basis });
    if (!homeChange) return change();
    await homeChange.run(`${self.id} ${clock.wallMs()} ${homeChangeCount++}`, clock, check, change);
  }

  /** Returns "" if the change cannot affect where the tasks of another queue belong. */
  private async basisOf(tenant: string, queue: string, next: QueueSettings | null) {
    if (this.routes.shardCount === 1) return "";
    const queues = (await this.routes.currentSettings()).tenant(tenant)?.queues;
    const [from, to] = [queues?.get(queue)?.settings, next].map(homeSettingsOf);
    return JSON.stringify(from) === JSON.stringify(to)
      ? ""
      : linkedSettingsTag(queue, next, queues);
  }

  private async storeQueue(
    tenant: string,
    queue: string,
    settings: QueueSettings | null,
    conditions: SettingsChangeOptions,
  ): Promise<void> {
    const command = { kind: "setQueue", tenant, queue, settings } as const;
    const errors = { invalid_argument: deadLetterCycleMessage, overloaded: linkedChangeMessage };
    await this.change(command, { errors, ...conditions }).catch((error: unknown) => {
      if (!(error instanceof QueueError && error.message === deadLetterCycleMessage)) throw error;
      throw new QueueError("invalid_argument", deadLetterCycleMessage, {
        field: "deadLetterQueue",
      });
    });
    const { shards, settingsListeners = [] } = this.deps;
    for (const listener of settingsListeners) await listener(shards, tenant, settings ?? {});
  }

  async compaction(start: boolean): Promise<StoreCompaction> {
    const { enabled, groups } = this.raftStatus();
    // The members of a cluster are compacted one after another, unless it is hash-routed.
    const isOwnOnly = enabled || groups.some((one) => one.voters.length + one.learners.length > 1);
    const own = groups.filter(
      ({ selfId, voters, learners }) => !isOwnOnly || [...voters, ...learners].includes(selfId),
    );
    const stores = await Promise.all(
      own.map(({ shard }) => this.deps.shards.queryStale(shard, compactionQuery, { start })),
    );
    return {
      isRunning: stores.some(({ isRunning }) => isRunning),
      diskBytes: stores.reduce((sum, { diskBytes }) => sum + diskBytes, 0),
    };
  }

  async cleanup(tenant: string, selection: CleanupSelection): Promise<number> {
    const states = maskOf(finalStates);
    let count = 0;
    for (const source of (await ShardSurvey.open(this.routes)).readers) {
      let from: string | null = "";
      while (from !== null && count < selection.limit && !selection.signal.aborted) {
        const limit = Math.min(selection.limit - count, constants.sliceTasks);
        const bounds = { beforeMs: selection.beforeMs, limit };
        const found: Retained = await source.query(retainedQuery, { tenant, from, ...bounds });
        for (const [queue, ids] of found.byQueue) {
          const command = (some: Buffer): NonCreateCommand => {
            return { kind: "purge", tenant, queue, ids: some, states, failureReason: 0 };
          };
          if (selection.allowed?.has(queue) === false) continue;
          if (ids.length > 0) count += await this.submitIds(source.id, ids, command);
        }
        from = found.next;
        await this.yieldToLoop();
      }
    }
    return count;
  }

  /** Applies an action to tasks given by id, with one command per shard. */
  private async actOn(
    ids: readonly Buffer[],
    { selection, command, onResult }: Sweep,
  ): Promise<number> {
    const { shardCount } = this.routes;
    const byShard = new Map<number, Buffer[]>();
    for (const id of ids.slice(0, selection.limit)) {
      const shard = shardOfTask(id, 0, shardCount);
      if (shard < 0) continue;
      const own = byShard.get(shard) ?? [];
      own.push(id);
      byShard.set(shard, own);
    }
    let count = 0;
    for (const [shard, own] of byShard) {
      if (selection.signal.aborted) break;
      count += await this.submitIds(shard, own, command, onResult);
    }
    return count;
  }

  private async submitIds(
    shard: number,
    ids: readonly Buffer[],
    command: (ids: Buffer) => NonCreateCommand,
    onResult?: ResultListener,
  ): Promise<number> {
    const result = await submitSlice(this.deps.shards, shard, command(Buffer.concat(ids)));
    onResult?.(ids, result);
    return countOf(result);
  }

  /** A queue whose tasks are all in one shard does not wait for the others to return. */
  private change(
    command: SettingsCommand & { readonly queue: string },
    options: SettingsChangeOptions,
  ): Promise<void> {
    const { routes } = this;
    const { tenant, queue } = command;
    const mayLag = async (shard: number) => {
      const settings = (await routes.currentSettings()).tenant(tenant)?.queues.get(queue)?.settings;
      return (requiredShardOf(tenant, queue, settings, routes.shardCount) ?? shard) !== shard;
    };
    return changeAllShards(this.deps.shards, command, { ...options, mayLag, forward: "ifLeading" });
  }

  /**
   * Opens the shards that may have tasks of the queue, or else all, at the requested consistency.
   * @throws QueueError not_leader
   */
  private async surveyOf(
    tenant: string,
    { queue, consistency, missing }: Partial<Pick<ListQuery, "queue" | "consistency" | "missing">>,
  ): Promise<ShardSurvey> {
    const { routes } = this;
    if (consistency === "leader" && routes.redirects) {
      const leaders = new Set(this.deps.shards.ids.map((id) => routes.leaderOf(id)?.hint.leaderId));
      // With several leaders, redirects would loop.
      if (leaders.size === 1 && !routes.leadsAny) throw routes.notLeader(0);
    }
    const settings = queue ? routes.settings()?.tenant(tenant)?.queues.get(queue)?.settings : null;
    const home = requiredShardOf(tenant, queue ?? "", settings, routes.shardCount);
    const shards = home === null ? undefined : [home];
    return ShardSurvey.open(routes, { missing, shards, isStale: consistency === "stale" });
  }

  private yieldToLoop(): Promise<void> {
    return new Promise((resolve) => this.deps.timers.soon(resolve));
  }
}

/** Checks the filter again, because the task may have changed since it was found. */
function matchesQuery(
  id: string,
  read: TaskRead,
  { state, tag, allowed, more = {} }: ListQuery,
): boolean {
  return (
    (state === null || read.state === state) &&
    (more.failureReason === undefined || read.failureReason === more.failureReason) &&
    (tag === null || hasTag(read.metadata, tag)) &&
    (more.text === undefined || hasText(id, read, more.text)) &&
    isCreatedWithin(read.createdAtMs, more) &&
    allowed?.has(read.queue) !== false
  );
}

/** Merges the suspensions of all shards: the latest end times, and the union of the keys. */
function mergeSuspensions(all: readonly QueueSuspension[]): QueueSuspension {
  const blockedKeys = all
    .flatMap((one) => one.blockedKeys ?? [])
    .sort()
    .slice(0, suspendedKeysShown);
  return {
    ...(blockedKeys.length > 0 && { blockedKeys }),
    pausedUntilMs: Math.max(...all.map((one) => one.pausedUntilMs)),
    breakerOpenUntilMs: Math.max(...all.map((one) => one.breakerOpenUntilMs)),
    openKeyBreakers: [...new Set(all.flatMap((one) => one.openKeyBreakers))].sort(),
    heldByBreakers: all.reduce((sum, { heldByBreakers }) => sum + heldByBreakers, 0),
  };
}

interface ScanMatch {
  readonly source: ShardReads;
  readonly ref: TaskRef;
}

const positionOf = ({ id, position = id }: TaskRef): string => position;

/** Merges the scans of all shards, up to the position that every shard has examined. */
function mergeScans(
  scans: readonly ShardResult<Scan>[],
  limit: number,
  isBefore: (a: string, b: string) => boolean,
): { readonly found: readonly ScanMatch[]; readonly end: string | null } {
  let end: string | null = null;
  for (const { result: scan } of scans) {
    if (scan.end !== null && (end === null || isBefore(scan.end, end))) end = scan.end;
  }
  const found: ScanMatch[] = [];
  for (const { source, result } of scans) {
    for (const ref of result.refs)
      if (end === null || !isBefore(end, positionOf(ref))) found.push({ source, ref });
  }
  found.sort((a, b) => (isBefore(positionOf(a.ref), positionOf(b.ref)) ? -1 : 1));
  if (found.length <= limit) return { found, end };
  const shown = found.slice(0, limit);
  return { found: shown, end: positionOf((shown.at(-1) as ScanMatch).ref) };
}
