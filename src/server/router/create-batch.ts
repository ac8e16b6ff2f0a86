/**
 * Builds the creates of one frame. Tasks with the same queue, priority and rules are encoded immediately
 * into groups of up to 256. The groups whose ids the client chose, by idempotency keys or run ids, and
 * those of the `CreateHandler` form one command per shard. The others are drafts, to which a shard assigns ids.
 *
 * The tasks of one fairness key go to its home shard, in the order of the frame. Only a draft is split by key.
 * Those of a queue that requires a shard (`requiredShardOf`) go there, whatever their key or run id.
 */

import { Arena } from "../../common/base/arena.ts";
import { assert } from "../../common/base/assert.ts";
import { asBuffer, ByteWriter } from "../../common/base/bytes.ts";
import { constants, KiB } from "../../common/base/constants/index.ts";
import { codeOfNumber, QueueError } from "../../common/base/errors.ts";
import type { WorkSlice } from "../../common/base/fair-scheduler.ts";
import { homeShardOfKey, requiredShardOf } from "../../common/base/task/home-shard.ts";
import {
  blockKeyBytes,
  isDerivedBlock,
  keyedIdIn,
  runIdOfBlock,
  shardOfTask,
  shardOfTaskId,
  taskIdBytes,
  taskIdVersion,
  writeTaskId,
} from "../../common/base/task/id.ts";
import { equalsIgnoringWebhook, fairnessKeyIn, rulesIn } from "../../common/base/task/metadata.ts";
import { ownerErrorMessages, ownerIn } from "../../common/base/task/owner.ts";
import { keepsKeyOrder, type QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { UniqueOutcome } from "../../common/base/task/unique.ts";
import { type CreateResult, type NewTasks, taskExists } from "../../engine/queue/command.ts";
import { storedBytesOfTasks } from "../../engine/queue/footprint.ts";
import {
  encodeTaskRecord,
  fairnessKeysIn,
  RecordCursor,
} from "../../engine/queue/state/task-record.ts";
import { type CreateDraft, draftName } from "../../engine/shard/proposer.ts";
import type { Admission } from "./admission.ts";
import { type CreateCallback, CreateSubmission, RefusedKeys } from "./create-submission.ts";
import type { DeferredSends } from "./deferred-sends.ts";
import type { IdempotentCreate, IdempotentIds } from "./idempotent-ids.ts";
import { ItemResults, RejectedItems } from "./item-errors.ts";
import { baseIdInQueue, baseIdOf, idPrefixOfRun, isCounterValue } from "./keyed-ids.ts";
import { OwnerAccess } from "./owner-access.ts";
import type { ShardTarget } from "./remote/remote-shard.ts";
import { findConflicts, type RepeatDeps, type RepeatedCreate } from "./repeats.ts";
import type { CreateBatch, CreateResults, TaskToCreate } from "./router.ts";
import type { RouterMetrics } from "./router-metrics.ts";
import type { ForwardPolicy } from "./shard-routes.ts";
import type { BatchTraces } from "./task-traces.ts";

export interface CreateDeps extends RepeatDeps {
  readonly shardCount: number;
  readonly createHandler: CreateHandler;
  readonly idempotentIds: IdempotentIds;
  readonly deferredSends: DeferredSends;
  queueSettings(tenant: string, queue: string): QueueSettings | null;
  readonly admission: Admission;
  soon(callback: () => void): void;
  /** Returns monotonic time in ms. */
  nowMs(): number;
  readonly metrics: RouterMetrics;
}

/** The hook through which a feature gives tasks owners that decide on their creation (`CreateGroup.ownerIds`). */
export interface CreateHandler {
  /** Only the tasks that have this field reach it. */
  readonly field: keyof TaskToCreate;
  /** Returns the task's owner, or why the task is rejected. */
  assign(
    deps: CreateDeps,
    tenant: string,
    task: TaskToCreate,
    rules: Buffer | null,
  ): AssignedOwner | QueueError;
  /** Puts the result of such a task into `results`, except for its id and its times. */
  report(results: CreateResultColumns, item: number, code: number, outcome: number): void;
}

export interface AssignedOwner {
  readonly id: string;
  /** The task's rules, with the kind of its owner. */
  readonly rules: Buffer;
  /** The owner's home shard, which applies unless the queue requires another. */
  readonly shard: number;
}

/** What `encodeTaskRecord` reserves for a record besides its payload and metadata, in bytes. */
const recordHeadBytes = 48;
/** Records are written to an arena if this much of the frame follows a payload of at least this size. */
const arenaFrameBytes = 16 * KiB;
const arenaPayloadBytes = 256;
/** The most groups, tasks and about the most bytes that one slice sends. They bound a command. */
const sliceGroups = 128;
const sliceTasks = constants.sliceTasks;
const sliceBytes = constants.draftBytes;

const mixedRunError = new QueueError(
  "invalid_argument",
  "starts_run: the tasks of a run have one queue, priority and settings, and no idempotency key",
  { field: "starts_run" },
);

const mixedOwnersError = new QueueError(
  "invalid_argument",
  `run_id: at most ${constants.blockTasks} tasks, of which all or none are unique`,
  { field: "run_id" },
);

class Group {
  readonly queue: string;
  readonly priority: number;
  readonly writer: ByteWriter;
  /** The positions of its tasks in the batch. */
  items: number[] = [];
  /** The fairness key of its first task; "" = none. */
  readonly key: string;
  /** Whether another task has a different one. */
  hasOtherKeys = false;
  /** Its position among the groups of the batch. */
  position = 0;
  /** The shard that their queue requires, if there are several. */
  queueHome: number | null = null;
  /** For tasks with idempotency keys or `ownerIds`: their shard when they were added; otherwise -1. */
  shard = -1;
  /** For tasks with idempotency keys, one per task. */
  idempotent: IdempotentCreate[] | null = null;
  ownerIds: string[] | undefined = undefined;
  /** The id that the client chose for its first task (`TaskToCreate.runId`), or null. */
  runId: Uint8Array | null = null;
  /** Once it is sent with the client's ids: `CreateGroup.key`. */
  sentKey: Buffer | null = null;
  /** The encoded task fields that the state machine interprets, or null. */
  readonly rules: Buffer | null;

  /** @param capacity - the initial size of its buffer, in bytes */
  constructor(
    task: Pick<TaskToCreate, "queue" | "priority">,
    rules: Buffer | null,
    key: string,
    capacity: number,
  ) {
    this.writer = new ByteWriter(capacity);
    this.queue = task.queue;
    this.priority = task.priority;
    this.key = key;
    this.rules = rules;
  }

  /** Returns how many of its first tasks fit into `bytes` with their copies, but at least 1. */
  countWithin(bytes: number, fanOut: number): number {
    const { items, writer } = this;
    if (storedBytesOfTasks(items.length, writer.length, fanOut) <= bytes) return items.length;
    const cursor = new RecordCursor(writer.finish());
    for (let count = 0; ; count++) {
      cursor.next();
      if (storedBytesOfTasks(count + 1, cursor.at, fanOut) > bytes) return Math.max(1, count);
    }
  }

  /** Returns a group for each value of `partOf`, in the order of their first tasks. */
  split(partOf: (index: number, fairnessKey: string) => unknown): Group[] {
    const parts = new Map<unknown, Group>();
    const cursor = new RecordCursor(this.writer.finish());
    for (const [i, item] of this.items.entries()) {
      cursor.next();
      const name = partOf(i, cursor.fairnessKey());
      const part =
        parts.get(name) ?? new Group(this, this.rules, cursor.fairnessKey(), cursor.size);
      parts.set(name, part);
      part.queueHome = this.queueHome;
      part.writer.range(cursor.records, cursor.at - cursor.size, cursor.at);
      part.items.push(item);
      if (!this.idempotent) continue;
      part.idempotent ??= [];
      part.idempotent.push(this.idempotent[i] as IdempotentCreate);
    }
    return [...parts.values()];
  }
}

interface SendPlan {
  readonly runId: Uint8Array | null;
  /** The error for an invalid run id. */
  readonly invalid: QueueError | null;
  readonly shouldForward: boolean;
}

export class CreateBatchBuilder implements CreateBatch {
  private readonly deps: CreateDeps;
  private readonly tenant: string;
  private readonly forwardPolicy: ForwardPolicy;
  private readonly groups: Group[] = [];
  private last: Group | null = null;
  private open: Map<string, Group> | null = null;
  private rejected: RejectedItems | null = null;
  /** The tasks that have idempotency keys, by idempotency key. */
  private idempotent: Map<string, IdempotentCreate> | null = null;
  /** The queues and ids of the owners that the handler has assigned. */
  private assigned: Set<string> | null = null;
  /** The result of `idPrefixOfRun`. */
  private idPrefix: Buffer | null = null;
  private refused: RefusedKeys;
  /** The last group of each queue and fairness key; null if no task has a key. */
  private lastOfKey: Map<string, Group> | null = null;
  /** The number of drafts that splitting by key would add. */
  private keyDrafts = 0;
  /** Whether any task has an id from its client, and whether any has none. */
  private hasIds = false;
  private hasUnkeyed = false;
  /** Whether the queue of any task requires a shard. */
  private hasQueueHome = false;
  private readonly traces: BatchTraces | null;
  /** The queues of a restricted token, and the owners that its tasks name. */
  private readonly queues: ReadonlySet<string> | null;
  private access: OwnerAccess | null = null;
  /** The metadata of the last task, its rules and its fairness key. Consecutive tasks often share them. */
  private lastMetadata: Buffer | null = null;
  private lastRules: Buffer | null = null;
  /** The last queue that was found to accept tasks without a fairness key. */
  private keylessQueue = "";
  private lastKey = "";
  private arena: Arena | null = null;
  count = 0;

  constructor(
    deps: CreateDeps,
    tenant: string,
    forwardPolicy: ForwardPolicy,
    queues: ReadonlySet<string> | null = null,
  ) {
    this.queues = queues;
    this.deps = deps;
    this.tenant = tenant;
    this.forwardPolicy = forwardPolicy;
    this.refused = new RefusedKeys((queue) => deps.queueSettings(tenant, queue));
    this.traces = deps.metrics.traces?.batch("create") ?? null;
  }

  get blocks(): number {
    return this.groups.length + this.keyDrafts;
  }

  nextPart(): CreateBatch {
    const next = new CreateBatchBuilder(this.deps, this.tenant, this.forwardPolicy, this.queues);
    next.refused = this.refused;
    return next;
  }

  add(task: TaskToCreate, bytes: Uint8Array, from: number, to: number): void {
    if (task.metadata !== this.lastMetadata) {
      this.lastMetadata = task.metadata;
      this.lastRules = task.metadata && rulesIn(task.metadata);
      this.lastKey = fairnessKeyIn(task.metadata);
    }
    if (this.lastKey === "" && this.requiresKey(task.queue)) {
      this.addRejected(missingKeyError);
      return;
    }
    const rules = this.lastRules;
    // Groups that grow in turn leave their earlier buffers behind.
    if (to - from >= arenaPayloadBytes && bytes.length - to >= arenaFrameBytes)
      this.arena ??= new Arena(Math.min(2 * (bytes.length - from), 4 * sliceBytes));
    const group = task.runId
      ? this.groupOfRun(task, task.runId, rules, to - from)
      : this.groupFor(task, rules, to - from);
    if (group instanceof QueueError) {
      this.addRejected(group);
      return;
    }
    if (this.lastKey !== "" || group.key !== "") this.addKey(group);
    this.traces?.add(task.queue, task.metadata);
    this.arena?.reserve(group.writer, recordHeadBytes + (task.metadata?.length ?? 0) + to - from);
    encodeTaskRecord(group.writer, task, bytes, from, to);
    // Pushing to an empty array would reserve space for 16 more items.
    if (group.items.length === 0) group.items = [this.count++];
    else group.items.push(this.count++);
  }

  private requiresKey(queue: string): boolean {
    if (queue === this.keylessQueue) return false;
    if (this.deps.queueSettings(this.tenant, queue)?.requiresFairnessKey) return true;
    this.keylessQueue = queue;
    return false;
  }

  private addKey(group: Group): void {
    const name = `${group.queue}\0${this.lastKey}`;
    this.lastOfKey ??= new Map();
    if (this.lastKey !== group.key) {
      group.hasOtherKeys = true;
      if (this.lastOfKey.get(name) !== group) this.keyDrafts++;
    }
    this.lastOfKey.set(name, group);
  }

  /** Returns whether the group has room for the current task, and no later group has its key. */
  private canJoin(group: Group, bytes: number): boolean {
    const { lastKey } = this;
    const earlier = lastKey === "" ? undefined : this.lastOfKey?.get(`${group.queue}\0${lastKey}`);
    return (earlier?.position ?? 0) <= group.position && hasCapacity(group, bytes);
  }

  /** Returns the block of the task's run, or why the task cannot be part of it. */
  private groupOfRun(
    task: TaskToCreate,
    runId: Uint8Array,
    rules: Buffer | null,
    bytes: number,
  ): Group | QueueError {
    if (task.idempotencyKey !== null) return mixedRunError;
    const last = this.groups.at(-1);
    if (last?.runId === runId) {
      const hasSameRules = rules === last.rules || (rules && last.rules?.equals(rules));
      const isSame = last.queue === task.queue && last.priority === task.priority && hasSameRules;
      return isSame && hasCapacity(last, bytes) ? last : mixedRunError;
    }
    // A later task must not join a group that is sent before this one.
    this.open = null;
    this.last = null;
    const group = this.newGroup(task, rules, bytes);
    group.runId = runId;
    this.hasIds = true;
    return group;
  }

  private groupFor(task: TaskToCreate, rules: Buffer | null, bytes: number): Group | QueueError {
    if (task[this.deps.createHandler.field]) return this.ownedGroupFor(task, rules, bytes);
    const { queue, priority, idempotencyKey } = task;
    if (idempotencyKey !== null) return this.keyedGroupFor(task, idempotencyKey, rules, bytes);
    this.hasUnkeyed = true;
    const { last } = this;
    const isSame = last?.queue === queue && last.priority === priority && rules === last.rules;
    if (isSame && this.canJoin(last, bytes)) return last;
    this.last = this.openGroup(task, rules, bytes, -1);
    return this.last;
  }

  /** Tasks of one batch with the same idempotency key share the id of the first. */
  private keyedGroupFor(
    task: TaskToCreate,
    idempotencyKey: string,
    rules: Buffer | null,
    bytes: number,
  ): Group | QueueError {
    const isExternal =
      this.deps.queueSettings(this.tenant, task.queue)?.keysAreExternalIds === true;
    if (isExternal && isCounterValue(idempotencyKey)) return numericKeyError;
    this.hasIds = true;
    this.idempotent ??= new Map();
    const name = isExternal ? `\0${task.queue}\0${idempotencyKey}` : idempotencyKey;
    const first = this.idempotent.get(name);
    const create = first ?? this.idempotentCreate(task.queue, idempotencyKey, isExternal);
    // The first request with an idempotency key creates the task, so a later one must not overtake it.
    if (first) this.open = null;
    else this.idempotent.set(name, create);
    const shard = shardOfTaskId(create.id, 0, this.deps.shardCount);
    const group = this.openGroup(task, rules, bytes, shard);
    // With another fairness key, a repeat may be outside its home shard, which refuses its whole group.
    if (first && first.key !== this.lastKey) this.open = null;
    if (group.idempotent) group.idempotent.push(create);
    else group.idempotent = [create];
    return group;
  }

  private ownedGroupFor(
    task: TaskToCreate,
    rules: Buffer | null,
    bytes: number,
  ): Group | QueueError {
    const { deps, tenant } = this;
    const owner = deps.createHandler.assign(deps, tenant, task, rules);
    if (owner instanceof QueueError) return owner;
    this.assigned ??= new Set();
    const { size } = this.assigned;
    // A task must not overtake an earlier one of its owner.
    if (this.assigned.add(`${task.queue}\0${owner.id}`).size === size) this.open = null;
    const shard = queueHomeOf(deps, tenant, task.queue) ?? owner.shard;
    const group = this.openGroup(task, owner.rules, bytes, shard);
    if (group.ownerIds) group.ownerIds.push(owner.id);
    else group.ownerIds = [owner.id];
    return group;
  }

  /** Returns the newest group that the task may join, or a new one. @param shard - see `Group.shard` */
  private openGroup(task: TaskToCreate, rules: Buffer | null, bytes: number, shard: number): Group {
    let name = draftName(task.queue, task.priority, rules);
    if (shard >= 0) name = `${shard} ${name}`;
    this.open ??= new Map();
    const group = this.open.get(name);
    if (group && this.canJoin(group, bytes)) return group;
    const next = this.newGroup(task, rules, bytes);
    next.shard = shard;
    this.open.set(name, next);
    return next;
  }

  private idempotentCreate(
    queue: string,
    idempotencyKey: string,
    isExternal: boolean,
  ): IdempotentCreate {
    const { deps, tenant } = this;
    const ownId = isExternal ? baseIdInQueue(tenant, queue, idempotencyKey) : null;
    const baseId = ownId ?? baseIdOf(tenant, idempotencyKey, deps.shardCount);
    const home = queueHomeOf(deps, tenant, queue);
    const key = home === null ? this.lastKey : "";
    const id =
      home === null
        ? deps.idempotentIds.newId(baseId, key)
        : keyedIdIn(baseId, home, deps.shardCount);
    return { baseId, key, isPinned: home !== null, id, isFound: false, error: null };
  }

  private newGroup(task: TaskToCreate, rules: Buffer | null, bytes: number): Group {
    const capacity = this.arena ? 0 : recordHeadBytes + (task.metadata?.length ?? 0) + bytes;
    const group = new Group(task, rules, this.lastKey, capacity);
    group.queueHome = queueHomeOf(this.deps, this.tenant, task.queue);
    this.hasQueueHome ||= group.queueHome !== null;
    group.position = this.groups.length;
    const owner = this.queues && ownerIn(rules);
    if (this.queues && owner?.field) {
      this.access ??= new OwnerAccess(this.tenant, this.queues);
      this.access.add(owner);
    }
    this.groups.push(group);
    return group;
  }

  addRejected(error: QueueError): void {
    this.rejected ??= new RejectedItems();
    this.rejected.add(this.count++, error);
  }

  send(runId: Uint8Array | null, done: (results: CreateResults) => void): void {
    const slice = this.sendInSlices(runId, done);
    while (!slice());
  }

  sendInSlices(runId: Uint8Array | null, done: (results: CreateResults) => void): WorkSlice {
    const results = new CreateResultColumns(this.count, this.rejected);
    const { metrics } = this.deps;
    const startedMs = this.deps.nowMs();
    const wait = new Countdown(() => {
      // A command that has failed may still be waiting somewhere.
      if (results.accepted === results.count) this.arena?.release();
      metrics.create.tasks.add(results.accepted);
      const durationMs = this.deps.nowMs() - startedMs;
      metrics.create.seconds.observe(durationMs / 1000);
      this.traces?.end({ tasks: results.count, accepted: results.accepted, durationMs });
      done(results);
    });
    const invalid = runId && this.validateRunId(runId);
    const shouldForward = !invalid && this.shouldForward(runId);
    const slice = this.createSender({ runId, invalid, shouldForward }, results, wait);
    const { idempotentIds, deferredSends, routes } = this.deps;
    const { tenant, queues } = this;
    const rights = this.access?.lookUp(routes) ?? null;
    const hasKeys = this.lastOfKey !== null && !invalid;
    const creates = invalid ? null : this.idempotent;
    const ids = creates && idempotentIds.prepare(tenant, creates.values(), hasKeys, shouldForward);
    const keepsOrder = hasKeys || this.hasQueueHome;
    if (!rights && !keepsOrder && !ids) return slice;
    const isDeferred = deferredSends.defer({ tenant, queues, keepsOrder, rights, ids, slice });
    return isDeferred ? () => true : slice;
  }

  private createSender(
    { runId, invalid, shouldForward }: SendPlan,
    results: CreateResultColumns,
    wait: Countdown,
  ): WorkSlice {
    const { groups, deps, tenant } = this;
    const batch = { deps, tenant, results, wait };
    let sent = 0;
    return () => {
      const commands: PendingCommands = new Map();
      const last = sent + sliceGroups;
      for (
        let bytes = 0, tasks = 0;
        sent < groups.length && sent < last && tasks < sliceTasks;
        sent++
      ) {
        const whole = groups[sent] as Group;
        if (whole.idempotent) this.splitAtMovedTask(sent);
        else if (!runId && !whole.runId && !whole.ownerIds) this.splitDraft(sent);
        const group = groups[sent] as Group;
        if (bytes > 0 && bytes + group.writer.length > sliceBytes) break;
        bytes += group.writer.length;
        tasks += group.items.length;
        const malformed = invalid ?? (group.runId && this.checkRunId(group.runId, [group]));
        if (malformed) {
          // It can never be created, so the later tasks of its key need not wait for it.
          results.failItems(group.items, malformed);
          continue;
        }
        try {
          const firstId = runId ? runIdOfBlock(runId, sent, deps.shardCount) : group.runId;
          if (group.ownerIds) this.sendOwned(group, runId, shouldForward, commands, batch);
          else this.sendGroup(group, firstId, shouldForward, commands, batch);
        } catch (error) {
          if (!(error instanceof QueueError)) throw error;
          const { queue, ownerIds, writer } = group;
          this.refused.add({ queue, ownerIds, records: writer.finish() }, error);
          results.failItems(group.items, error);
        }
      }
      // What was admitted in this slice may no longer be in the next.
      submitAll(commands);
      if (sent < groups.length) return false;
      wait.start(deps);
      return true;
    };
  }

  /** Gives a keyed task a group of its own if another shard has its idempotency key, or may have it. */
  private splitAtMovedTask(index: number): void {
    const { deps, groups } = this;
    if (deps.shardCount === 1) return;
    const group = groups[index] as Group;
    const moved = (group.idempotent as IdempotentCreate[]).findIndex((create) => {
      deps.idempotentIds.findLocally(create);
      return create.isFound || create.error !== null;
    });
    if (moved >= 0 && group.items.length > 1)
      groups.splice(index, 1, ...group.split((i) => i < Math.max(moved, 1)));
  }

  /**
   * Splits a group by fairness key, which determines a draft's shard. Then splits it after the last task
   * that the quotas allow, because a block is admitted whole.
   */
  private splitDraft(index: number): void {
    const { deps, tenant, groups } = this;
    const whole = groups[index] as Group;
    if (whole.hasOtherKeys) groups.splice(index, 1, ...whole.split((_, key) => key));
    const freeTasks = deps.admission.freeTasks(tenant);
    const freeBytes = deps.admission.freeBytes(tenant);
    const free = Math.min(freeTasks, freeBytes);
    if (free === Number.POSITIVE_INFINITY || free <= 0) return;
    const group = groups[index] as Group;
    const fanOut = 1 + (deps.queueSettings(tenant, group.queue)?.copyTo?.length ?? 0);
    const count = Math.min(Math.ceil(freeTasks / fanOut), group.countWithin(freeBytes, fanOut));
    if (count < group.items.length) groups.splice(index, 1, ...group.split((i) => i < count));
  }

  /**
   * Returns why the frame cannot have this run id, or null if it can. Its tasks may differ in their
   * webhooks (producerpb.proto).
   */
  private validateRunId(runId: Uint8Array): QueueError | null {
    if (this.assigned) {
      const isMixed = this.hasIds || this.hasUnkeyed || this.count > constants.blockTasks;
      return isMixed ? mixedOwnersError : checkRunIdFormat(runId, this.deps.shardCount);
    }
    const [group] = this.groups;
    const isUniform = this.groups.every((other) => isSameRun(group as Group, other));
    if (!isUniform || this.hasIds || this.count > constants.blockTasks) {
      const text = "run_id: at most 256 tasks of one queue, priority and settings, without keys";
      return new QueueError("invalid_argument", text, { field: "run_id" });
    }
    return this.checkRunId(runId, this.groups);
  }

  private checkRunId(runId: Uint8Array, groups: readonly Group[]): QueueError | null {
    const field = { field: "run_id" };
    const { shardCount } = this.deps;
    const malformed = checkRunIdFormat(runId, shardCount);
    if (malformed) return malformed;
    const [first] = groups;
    if (shardCount === 1 || first?.queueHome !== null || !this.isOrdered(first)) return null;
    for (const key of groups.flatMap(({ writer }) => [...fairnessKeysIn(writer.finish())])) {
      const home = homeShardOfKey(key, shardCount);
      if (home === shardOfTaskId(runId, 0, shardCount)) continue;
      const text = `run_id: must hash to shard ${home}, the home of the key in an ordered queue`;
      return new QueueError("invalid_argument", text, field);
    }
    return null;
  }

  /** Returns whether tasks for shards with a remote leader are forwarded. */
  private shouldForward(runId: Uint8Array | null): boolean {
    const { routes } = this.deps;
    if (runId && !this.assigned) {
      const shard = this.groups[0]?.queueHome ?? shardOfTaskId(runId, 0, routes.shardCount);
      return routes.shouldForward([shard], this.forwardPolicy);
    }
    // A task without an id goes to a shard that this node leads, if there is one.
    if (this.hasUnkeyed && routes.leadsAny) return true;
    return routes.shouldForward(this.shardsOfIds(), this.forwardPolicy);
  }

  private *shardsOfIds(): Iterable<number> {
    for (const { runId, idempotent, queueHome, ownerIds, shard } of this.groups) {
      if (ownerIds) yield shard;
      const id = runId ?? idempotent?.[0]?.id;
      if (id) yield queueHome ?? shardOfTaskId(id, 0, this.deps.shardCount);
    }
  }

  /** Returns the home shard of the tasks' key, or null if they have none or there is one shard. */
  private homeOf({ key }: Group): number | null {
    const { shardCount } = this.deps;
    return key === "" || shardCount === 1 ? null : homeShardOfKey(key, shardCount);
  }

  private isOrdered({ queue }: Group): boolean {
    return keepsKeyOrder(queue, (name) => this.deps.queueSettings(this.tenant, name));
  }

  /** Returns the shard for tasks without an id. Their queue or its order may leave no alternative. */
  private targetOf(group: Group, bytes: number): ShardTarget {
    const { routes } = this.deps;
    const home = group.queueHome ?? this.homeOf(group);
    const isFixed = home !== null && (group.queueHome !== null || this.isOrdered(group));
    if (!isFixed) return routes.targetForNewTasks(home, bytes);
    return routes.target(home, routes.shouldForward([], "ifLeading"));
  }

  /** @throws QueueError why none of its tasks is sent */
  private sendGroup(
    group: Group,
    runId: Uint8Array | null,
    shouldForward: boolean,
    commands: PendingCommands,
    batch: SentBatch,
  ): void {
    const { deps, tenant } = this;
    const { queue, priority, rules, idempotent } = group;
    const first = idempotent?.[0];
    const refusal = this.access?.errorOf(ownerIn(rules)) ?? first?.error;
    if (refusal) throw refusal;
    const [count, records] = [group.items.length, group.writer.finish()];
    const id = runId ?? first?.id;
    if (!id) {
      // Drafts and commands reach a shard in the order of the frame.
      submitAll(commands);
      this.sendDraft(group, { tenant, queue, priority, count, records, rules }, batch);
      return;
    }
    // A block key is valid in every shard. Only the last byte of its tasks' ids differs.
    const shard = (first ? null : group.queueHome) ?? shardOfTaskId(id, 0, deps.shardCount);
    const command = this.commandOf(
      shard,
      shouldForward || first?.isFound === true,
      commands,
      batch,
    );
    const key = idempotent ? idsOf(idempotent) : asBuffer(id).subarray(0, blockKeyBytes);
    group.sentKey = key;
    command.sent.groups.push(group);
    command.submission.add({
      tenant,
      queue,
      priority,
      count,
      records,
      rules,
      key,
      isRepeatable: true,
    });
  }

  /** Like `sendGroup`. The id of each task follows from the frame's run id and its position. */
  private sendOwned(
    group: Group,
    runId: Uint8Array | null,
    shouldForward: boolean,
    commands: PendingCommands,
    batch: SentBatch,
  ): void {
    const { deps, tenant } = this;
    const { queue, priority, rules, ownerIds, items, shard } = group;
    const command = this.commandOf(shard, shouldForward, commands, batch);
    const [count, records, isRepeatable] = [items.length, group.writer.finish(), runId !== null];
    const key = Buffer.allocUnsafe(isRepeatable ? count * taskIdBytes : 0);
    if (runId) {
      this.idPrefix ??= idPrefixOfRun(tenant, asBuffer(runId));
      for (let i = 0; i < count; i++)
        writeTaskId(
          this.idPrefix,
          items[i] as number,
          shard,
          deps.shardCount,
          key,
          i * taskIdBytes,
        );
    }
    batch.results.outcomes ??= new Array(this.count);
    batch.results.areAppliedHere &&= deps.routes.leads(shard);
    command.sent.groups.push(group);
    command.submission.add({
      tenant,
      queue,
      priority,
      count,
      records,
      rules,
      key,
      isRepeatable,
      ownerIds,
    });
  }

  /** Returns the slice's command for a shard. @throws QueueError if the shard cannot be reached */
  private commandOf(
    shard: number,
    shouldForward: boolean,
    commands: PendingCommands,
    batch: SentBatch,
  ) {
    let command = commands.get(shard);
    if (!command) {
      const { admission, routes } = this.deps;
      const target = routes.target(shard, shouldForward);
      const sent = new SentGroups(batch, shard);
      command = { sent, submission: new CreateSubmission(admission, target, this.refused, sent) };
      commands.set(shard, command);
    }
    return command;
  }

  private sendDraft(group: Group, tasks: NewTasks, batch: SentBatch): void {
    this.refused.check(tasks);
    const shard = this.targetOf(group, tasks.records.length);
    const reservation = this.deps.admission.admitDraft(shard, tasks);
    const sent = new SentGroups(batch, shard.id);
    sent.groups.push(group);
    const { tenant, queue, priority, count, records, rules = null } = tasks;
    const done: CreateDraft["done"] = (result, blockKey, firstOffset) => {
      reservation?.release();
      group.sentKey = blockKey;
      sent.done(result, firstOffset);
    };
    const failed = (error: QueueError) => {
      reservation?.release();
      sent.failed(error);
    };
    shard.create({ tenant, queue, priority, count, records, rules, done, failed });
  }
}

/** The commands of the current slice, by shard. */
type PendingCommands = Map<
  number,
  { readonly sent: SentGroups; readonly submission: CreateSubmission }
>;

function submitAll(commands: PendingCommands): void {
  if (commands.size === 0) return;
  for (const { submission } of commands.values()) submission.submit();
  commands.clear();
}

function idsOf(creates: readonly IdempotentCreate[]): Buffer {
  if (creates.length === 1) return (creates[0] as IdempotentCreate).id;
  const ids = Buffer.allocUnsafe(creates.length * taskIdBytes);
  for (let i = 0; i < creates.length; i++)
    ids.set((creates[i] as IdempotentCreate).id, i * taskIdBytes);
  return ids;
}

/** Returns the shard that a queue requires; null if it requires none, or if there is one shard. */
function queueHomeOf(deps: CreateDeps, tenant: string, queue: string): number | null {
  const { shardCount } = deps;
  if (shardCount === 1) return null;
  return requiredShardOf(tenant, queue, deps.queueSettings(tenant, queue), shardCount);
}

/** Returns why no frame can have this run id, or null. */
function checkRunIdFormat(runId: Uint8Array, shardCount: number): QueueError | null {
  const isFirst = taskIdVersion(runId) === 7 && (runId[8] as number) >> 6 === 2 && runId[14] === 0;
  const isFree = isFirst && !isDerivedBlock(runId);
  if (runId.length === 16 && isFree && shardOfTask(runId, 0, shardCount) >= 0) return null;
  const text = "run_id: must be the version 7 id of a run's first task";
  return new QueueError("invalid_argument", text, { field: "run_id" });
}

function isSameRun(a: Group, b: Group): boolean {
  if (a === b) return true;
  return (
    a.queue === b.queue && a.priority === b.priority && equalsIgnoringWebhook(a.rules, b.rules)
  );
}

function hasCapacity({ items, writer, idempotent }: Group, bytes: number): boolean {
  return (
    items.length < constants.blockTasks &&
    writer.length + bytes <= (idempotent ? constants.keyedBlockBytes : constants.blockBytes)
  );
}

/**
 * Calls back once everything that was added has completed, but never synchronously from `start`.
 * Completions may arrive while items are still being added, which can span event-loop iterations.
 */
export class Countdown {
  private left = 0;
  private started = false;
  private readonly callback: () => void;

  constructor(callback: () => void) {
    this.callback = callback;
  }

  add(): void {
    this.left++;
  }

  /** Marks the end of the additions. */
  start(deps: { soon(callback: () => void): void }): void {
    this.started = true;
    if (this.left === 0) deps.soon(this.callback);
  }

  completeOne(): void {
    this.left--;
    assert(this.left >= 0, "each item completes once", this.left);
    if (this.left === 0 && this.started) this.callback();
  }
}

interface SentBatch {
  readonly deps: CreateDeps;
  readonly tenant: string;
  readonly results: CreateResultColumns;
  readonly wait: Countdown;
}

/** Copies the result of one command or draft into the result columns of its frame. */
class SentGroups implements CreateCallback {
  readonly groups: Group[] = [];
  private readonly batch: SentBatch;
  private readonly shard: number;

  constructor(batch: SentBatch, shard: number) {
    this.batch = batch;
    this.shard = shard;
    batch.wait.add();
  }

  /** @param firstOffset - of a draft's tasks in their block */
  done({ codes, createdAt, runAt, errors, decisions }: CreateResult, firstOffset = 0): void {
    const { results, deps, wait } = this.batch;
    let at = 0;
    for (const { items, idempotent, sentKey, ownerIds } of this.groups) {
      for (let i = 0; i < items.length; i++, at++) {
        const [item, code] = [items[i] as number, codes[at] as number];
        const error = errors?.get(at);
        if (error) results.fail(item, item + 1, error);
        else if (ownerIds && decisions) {
          for (let b = 0; b < 16; b++)
            results.ids[16 * item + b] = decisions.ids[16 * at + b] as number;
          results.createdAtMs[item] = createdAt;
          if (runAt) results.runAtMs[item] = runAt[at] as number;
          deps.createHandler.report(results, item, code, decisions.outcomes[at] as number);
        } else if (code !== 0 && code !== taskExists) results.codes[item] = code;
        else {
          const key = idempotent?.[i]?.id ?? (sentKey as Buffer);
          writeTaskId(key, firstOffset + i, this.shard, deps.shardCount, results.ids, 16 * item);
          results.createdAtMs[item] = createdAt;
          if (runAt) results.runAtMs[item] = runAt[at] as number;
          if (code === taskExists) results.duplicates[item] = 1;
          results.accepted++;
        }
      }
    }
    if (codes.includes(taskExists)) void this.rejectConflicts().finally(() => wait.completeOne());
    else wait.completeOne();
  }

  failed(error: QueueError): void {
    const { results, wait } = this.batch;
    for (const { items } of this.groups) results.failItems(items, error);
    wait.completeOne();
  }

  /** Rejects the tasks whose ids were in use, unless they repeat the earlier requests. */
  private async rejectConflicts(): Promise<void> {
    const { deps, tenant, results } = this.batch;
    const creates: (RepeatedCreate & { readonly item: number })[] = [];
    for (const { queue, items, writer, ownerIds } of this.groups) {
      if (ownerIds) continue;
      const cursor = new RecordCursor(writer.finish());
      for (const item of items) {
        cursor.next();
        if (results.duplicates[item] === 0) continue;
        const id = results.ids.subarray(16 * item, 16 * item + 16);
        creates.push({
          item,
          id,
          queue,
          payload: cursor.records.subarray(cursor.payloadFrom, cursor.payloadTo),
        });
      }
    }
    const errors = await findConflicts(deps, tenant, this.shard, creates).catch(() => null);
    for (const [i, { item, id }] of creates.entries()) {
      const error = errors ? errors[i] : uncomparedError;
      if (!error) continue;
      id.fill(0);
      results.duplicates[item] = 0;
      results.accepted--;
      results.fail(item, item + 1, error);
    }
  }
}

/** A task with the id exists, which a definite error would deny. */
const uncomparedError = new QueueError(
  "unknown_outcome",
  "a task with this id exists, but could not be read to compare it: send the request again",
);

const numericKeyError = new QueueError(
  "invalid_argument",
  "idempotencyKey: must not be a number in this queue, where it could match a generated job id (keysAreExternalIds): add a prefix, or to match a job with that id, give it to a transaction as externalId",
  { field: "idempotencyKey" },
);

const missingKeyError = new QueueError(
  "invalid_argument",
  "fairnessKey: is required in this queue, which keeps the order of each key (requiresFairnessKey)",
  { field: "fairnessKey" },
);

export const queueClosedMessage =
  "the queue is closed and accepts no new tasks here (quorumq queue open reopens it)";

export const invalidPriorityMessage =
  "priority: the settings of the queue do not allow this priority";

const errorMessages: Partial<Record<string, string>> = {
  queue_closed: queueClosedMessage,
  ...ownerErrorMessages,
  invalid_argument: invalidPriorityMessage,
  idempotency_conflict: "the run id was used for another request",
  overloaded: "this shard has no capacity for another fairness key",
  no_leader: "no leader is known for the home shard of the key or queue",
};

/** Returns the error for a result code of the state machine. */
export function errorOfCode(number: number, messages: Partial<Record<string, string>>): QueueError {
  const code = codeOfNumber(number) ?? "internal";
  return new QueueError(code, messages[code] ?? code.replaceAll("_", " "));
}

export class CreateResultColumns extends ItemResults implements CreateResults {
  readonly ids: Buffer;
  readonly duplicates: Uint8Array;
  readonly createdAtMs: Float64Array;
  readonly runAtMs: Float64Array;
  declare outcomes?: (UniqueOutcome | undefined)[];
  areAppliedHere = true;

  constructor(count: number, rejected: RejectedItems | null) {
    super(count, rejected);
    this.ids = Buffer.alloc(16 * count);
    this.duplicates = new Uint8Array(count);
    this.createdAtMs = new Float64Array(count);
    this.runAtMs = new Float64Array(count);
  }

  error(i: number): QueueError | undefined {
    const code = this.codes[i] as number;
    if (code === 0) return undefined;
    return this.failureOf(i) ?? errorOfCode(code, errorMessages);
  }
}
