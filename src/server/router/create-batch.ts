/**
 * Builds the creates of one frame. Tasks with the same queue and priority are encoded immediately
 * into drafts of up to 256 tasks. A task with an idempotency key, or a run with the client's id, becomes
 * a separate command. The tasks of one `key` go to its home shard, in the order of the frame.
 * Those of a queue that requires a shard (`requiredShardOf`) go there, whatever their key or run id.
 */

import { assert } from "../../common/base/assert.ts";
import { asBuffer, ByteWriter } from "../../common/base/bytes.ts";
import { constants } from "../../common/base/constants/index.ts";
import { codeOfNumber, errorCodes, QueueError } from "../../common/base/errors.ts";
import type { WorkSlice } from "../../common/base/fair-scheduler.ts";
import { homeShardOfKey, requiredShardOf } from "../../common/base/task/home-shard.ts";
import {
  blockKeyBytes,
  isDerivedBlock,
  keyedIdIn,
  runIdOfBlock,
  shardOfTask,
  shardOfTaskId,
  taskIdVersion,
  writeTaskId,
} from "../../common/base/task/id.ts";
import { equalsIgnoringWebhook, rulesIn, taskKeyIn } from "../../common/base/task/metadata.ts";
import { ownerErrorMessages, ownerIn } from "../../common/base/task/owner.ts";
import { keepsKeyOrder, type QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { CreateResult } from "../../engine/queue/command.ts";
import { fanOutOf } from "../../engine/queue/footprint.ts";
import type { CommandResult } from "../../engine/queue/registry.ts";
import { encodeTaskRecord, RecordCursor } from "../../engine/queue/state/task-record.ts";
import { type CommandCallback, canShareBlock, openBlockName } from "../../engine/shard/proposer.ts";
import type { Admission } from "./admission.ts";
import type { DeferredSends } from "./deferred-sends.ts";
import type { IdempotentCreate, IdempotentIds } from "./idempotent-ids.ts";
import { ItemErrors, RejectedItems } from "./item-errors.ts";
import { OwnerAccess } from "./owner-access.ts";
import type { ShardTarget } from "./remote/remote-shard.ts";
import {
  type Hashing,
  hashRequest,
  hashSliceBytes,
  keyedTaskId,
  requestHash,
} from "./request-hash.ts";
import type { CreateBatch, CreateResults, TaskToCreate } from "./router.ts";
import type { RouterMetrics } from "./router-metrics.ts";
import type { ForwardPolicy, ShardRoutes } from "./shard-routes.ts";
import type { BatchTraces } from "./task-traces.ts";
import type { Reservation } from "./tenant-usage.ts";

export interface CreateDeps {
  readonly shardCount: number;
  readonly routes: ShardRoutes;
  readonly idempotentIds: IdempotentIds;
  readonly deferredSends: DeferredSends;
  queueSettings(tenant: string, queue: string): QueueSettings | null;
  readonly admission: Admission;
  soon(callback: () => void): void;
  /** Returns monotonic time in ms. */
  nowMs(): number;
  readonly metrics: RouterMetrics;
}

/** What `encodeTaskRecord` reserves for a record besides its payload and metadata, in bytes. */
const recordHeadBytes = 48;
/**
 * The work done in one slice of sending: a number of groups (about 10 µs each), and roughly a number
 * of bytes (hashing a payload takes 2 to 7 µs per KiB).
 */
const sliceGroups = 32;
const sliceBytes = hashSliceBytes;

const mixedRunError = new QueueError(
  "invalid_argument",
  "starts_run: the tasks of a run have one queue, priority and settings, and no idempotency key",
  { field: "starts_run" },
);

class Group {
  readonly queue: string;
  readonly priority: number;
  readonly writer: ByteWriter;
  /** The positions of its tasks in the batch. */
  items: number[] = [];
  /** The tasks' key; "" = none. */
  readonly key: string;
  /** The shard that their queue requires, if there are several. */
  queueHome: number | null = null;
  /** Set for a task with an idempotency key. */
  idempotent: IdempotentCreate | null = null;
  /** The id that the client chose for its first task (`TaskToCreate.runId`), or null. */
  runId: Uint8Array | null = null;
  /**
   * The request hash, precomputed in slices if the records are large and the request is repeatable.
   */
  hash: string | null = null;
  /** The encoded task fields that the state machine interprets, or null. */
  readonly rules: Buffer | null;

  /** @param capacity - the initial size of its buffer, in bytes */
  constructor(
    task: Pick<TaskToCreate, "queue" | "priority">,
    rules: Buffer | null,
    capacity: number,
  ) {
    this.writer = new ByteWriter(capacity);
    this.queue = task.queue;
    this.priority = task.priority;
    this.key = taskKeyIn(rules);
    this.rules = rules;
  }

  /** Returns a group of the first `count` tasks, and a group of the rest. */
  split(count: number): readonly [Group, Group] {
    const records = this.writer.finish();
    const cursor = new RecordCursor(records);
    for (let i = 0; i < count; i++) cursor.next();
    const part = (bytes: Buffer, items: readonly number[]) => {
      const group = new Group(this, this.rules, bytes.length);
      group.queueHome = this.queueHome;
      group.writer.bytes(bytes);
      group.items.push(...items);
      return group;
    };
    return [
      part(records.subarray(0, cursor.at), this.items.slice(0, count)),
      part(records.subarray(cursor.at), this.items.slice(count)),
    ];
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
  /** The tasks that have idempotency keys, by idempotency key. Only needed with several shards. */
  private idempotent: Map<string, IdempotentCreate> | null = null;
  /** The error of each queue and key whose tasks were not sent, so that no later one overtakes them. */
  private refused: Map<string, QueueError> | null = null;
  /** Whether any task has a `key`. */
  private hasKeys = false;
  /** Whether any task has an id from its client, and whether any has none. */
  private hasIds = false;
  private hasUnkeyed = false;
  private readonly traces: BatchTraces | null;
  /** The queues of a restricted token, and the owners that its tasks name. */
  private readonly queues: ReadonlySet<string> | null;
  private access: OwnerAccess | null = null;
  /** The metadata of the last task, and its rules. Consecutive tasks often share them. */
  private lastMetadata: Buffer | null = null;
  private lastRules: Buffer | null = null;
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
    this.traces = deps.metrics.traces?.batch("create") ?? null;
  }

  get blocks(): number {
    return this.groups.length;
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
    }
    const rules = this.lastRules;
    const group = task.runId
      ? this.groupOfRun(task, task.runId, rules, to - from)
      : this.groupFor(task, rules, to - from);
    if (group instanceof QueueError) {
      this.addRejected(group);
      return;
    }
    this.traces?.add(task.queue, task.metadata);
    encodeTaskRecord(group.writer, task, bytes, from, to);
    // Pushing to an empty array would reserve space for 16 more items.
    if (group.items.length === 0) group.items = [this.count++];
    else group.items.push(this.count++);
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

  private groupFor(task: TaskToCreate, rules: Buffer | null, bytes: number): Group {
    const { queue, priority, idempotencyKey } = task;
    if (idempotencyKey !== null) {
      const group = this.newGroup(task, rules, bytes);
      this.hasIds = true;
      group.idempotent = this.idempotentCreate(idempotencyKey, group);
      // Later tasks of its key must not join a group that is sent before it.
      if (group.key !== "") this.open?.delete(openBlockName(queue, priority, rules));
      return group;
    }
    this.hasUnkeyed = true;
    const { last } = this;
    const isSame = last?.queue === queue && last.priority === priority && rules === last.rules;
    if (isSame && hasCapacity(last, bytes)) return last;
    const name = openBlockName(queue, priority, rules);
    this.open ??= new Map();
    let group = this.open.get(name);
    if (!group || !hasCapacity(group, bytes) || !canShareBlock(group, priority, rules)) {
      group = this.newGroup(task, rules, bytes);
      this.open.set(name, group);
    }
    this.last = group;
    return group;
  }

  /** Tasks of one batch with the same idempotency key share the id of the first. */
  private idempotentCreate(idempotencyKey: string, group: Group): IdempotentCreate {
    const { idempotentIds, shardCount } = this.deps;
    const baseId = keyedTaskId(this.tenant, idempotencyKey);
    const home = group.queueHome;
    // If the queue requires a shard, a repeat goes to the same shard, so the others need not be asked.
    const key = home === null ? group.key : "";
    const id =
      home === null ? idempotentIds.newId(baseId, key) : keyedIdIn(baseId, home, shardCount);
    const create = { baseId, key, id, isFound: false, error: null };
    if (this.deps.shardCount === 1) return create;
    this.idempotent ??= new Map();
    if (!this.idempotent.has(idempotencyKey)) this.idempotent.set(idempotencyKey, create);
    return this.idempotent.get(idempotencyKey) as IdempotentCreate;
  }

  private newGroup(task: TaskToCreate, rules: Buffer | null, bytes: number): Group {
    const group = new Group(task, rules, recordHeadBytes + (task.metadata?.length ?? 0) + bytes);
    group.queueHome = queueHomeOf(this.deps, this.tenant, task.queue);
    if (group.key !== "") this.hasKeys = true;
    const owner = this.queues && ownerIn(rules);
    if (this.queues && owner) {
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
    const hasKeys = this.hasKeys && !invalid;
    if (!rights && !hasKeys) return slice;
    const keyed = [...(this.idempotent?.values() ?? [])].filter(({ key }) => key !== "");
    // A batch that is not forwarded is either redirected, or this node leads all shards.
    const ids = shouldForward ? idempotentIds.lookUp(tenant, keyed) : null;
    const isDeferred = deferredSends.defer({ tenant, queues, hasKeys, rights, ids, slice });
    return isDeferred ? () => true : slice;
  }

  private createSender(
    { runId, invalid, shouldForward }: SendPlan,
    results: CreateResultColumns,
    wait: Countdown,
  ): WorkSlice {
    const { groups } = this;
    let sent = 0;
    let hashing: Hashing<string> | null = null;
    return () => {
      let bytes = 0;
      for (const to = Math.min(groups.length, sent + sliceGroups); sent < to; sent++) {
        if (runId === null && groups[sent]?.runId === null) this.splitAtQuota(sent);
        const group = groups[sent] as Group;
        bytes += group.writer.length;
        if (bytes > sliceBytes && bytes > group.writer.length) return false;
        const isRepeatable = (runId ?? group.runId ?? group.idempotent) !== null;
        if (isRepeatable && group.writer.length > sliceBytes && !invalid) {
          hashing ??= hashOf(group);
          const { done, value } = hashing.next();
          if (!done) return false;
          group.hash = value;
          hashing = null;
        }
        wait.add();
        const callback = new GroupCallback(this.deps, group, results, wait);
        const error = invalid ?? (group.runId && this.checkRunId(group.runId, group));
        if (error) {
          callback.failSoon(error);
          continue;
        }
        const firstId = runId ? runIdOfBlock(runId, sent, this.deps.shardCount) : group.runId;
        this.sendGroup(group, firstId, callback, shouldForward);
      }
      if (sent < groups.length) return false;
      wait.start(this.deps);
      return true;
    };
  }

  /** Splits a group after the last task that the quota allows, because a block is admitted whole. */
  private splitAtQuota(index: number): void {
    const { deps, tenant, groups } = this;
    const free = deps.admission.freeTasks(tenant);
    if (free === Number.POSITIVE_INFINITY || free <= 0) return;
    const group = groups[index] as Group;
    // Every shard stores the settings.
    const state = deps.routes.any()?.state;
    const count = Math.ceil(free / (state ? fanOutOf(state, { tenant, queue: group.queue }) : 1));
    if (count < group.items.length) groups.splice(index, 1, ...group.split(count));
  }

  /**
   * Returns why the frame cannot have this run id, or null if it can. Its tasks may differ in their
   * webhooks (producerpb.proto).
   */
  private validateRunId(runId: Uint8Array): QueueError | null {
    const [group] = this.groups;
    const isUniform = this.groups.every((other) => isSameRun(group as Group, other));
    if (!isUniform || this.hasIds || this.count > constants.blockTasks) {
      const text = "run_id: at most 256 tasks of one queue, priority and settings, without keys";
      return new QueueError("invalid_argument", text, { field: "run_id" });
    }
    return this.checkRunId(runId, group);
  }

  private checkRunId(runId: Uint8Array, group: Group | undefined): QueueError | null {
    const field = { field: "run_id" };
    const { shardCount } = this.deps;
    const malformed = checkRunIdFormat(runId, shardCount);
    if (malformed) return malformed;
    const home = group?.queueHome === null ? this.homeOf(group) : null;
    if (
      group &&
      home !== null &&
      home !== shardOfTaskId(runId, 0, shardCount) &&
      this.isOrdered(group)
    ) {
      const text = `run_id: must hash to shard ${home}, the home of the key in an ordered queue`;
      return new QueueError("invalid_argument", text, field);
    }
    return null;
  }

  /** Returns whether tasks for shards with a remote leader are forwarded. */
  private shouldForward(runId: Uint8Array | null): boolean {
    const { routes } = this.deps;
    if (runId) {
      const shard = this.groups[0]?.queueHome ?? shardOfTaskId(runId, 0, routes.shardCount);
      return routes.shouldForward([shard], this.forwardPolicy);
    }
    // A task without an id goes to a shard that this node leads, if there is one.
    if (this.hasUnkeyed && routes.leadsAny) return true;
    return routes.shouldForward(this.shardsOfIds(), this.forwardPolicy);
  }

  private *shardsOfIds(): Iterable<number> {
    for (const { runId, idempotent, queueHome } of this.groups) {
      const id = runId ?? idempotent?.id;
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

  private sendGroup(
    group: Group,
    runId: Uint8Array | null,
    callback: GroupCallback,
    shouldForward: boolean,
  ): void {
    const { deps, tenant } = this;
    const records = group.writer.finish();
    const { queue, priority, idempotent } = group;
    const count = group.items.length;
    try {
      const refusal =
        this.access?.errorOf(ownerIn(group.rules)) ??
        idempotent?.error ??
        this.refused?.get(`${queue}\0${group.key}`);
      if (refusal) throw refusal;
      if (idempotent) deps.idempotentIds.findLocally(tenant, idempotent);
      const id = runId ?? idempotent?.id ?? null;
      if (id === null) {
        const shard = this.targetOf(group, records.length);
        callback.shard = shard;
        const rules = group.rules;
        const [done, failed] = [callback.drafted.bind(callback), callback.failed.bind(callback)];
        const draft = { tenant, queue, priority, count, records, rules, done, failed };
        callback.reservation = deps.admission.admitDraft(shard, draft);
        shard.create(draft);
        return;
      }
      const isKeyed = idempotent !== null;
      const key = idempotent?.id ?? asBuffer(id).subarray(0, blockKeyBytes);
      // A block key is valid in every shard. Only the last byte of its tasks' ids differs.
      const shard = deps.routes.target(
        (isKeyed ? null : group.queueHome) ?? shardOfTaskId(id, 0, deps.shardCount),
        shouldForward || idempotent?.isFound === true,
      );
      callback.shard = shard;
      callback.key = key;
      const rules = group.rules;
      const hash = group.hash ?? requestHash(queue, priority, records, isKeyed);
      const command = {
        kind: "create",
        tenant,
        queue,
        priority,
        key,
        count,
        requestHash: hash,
        records,
        rules,
      } as const;
      callback.reservation = deps.admission.admit(shard, command, records.length);
      shard.submit(command, records.length, callback);
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      if (group.key !== "" && this.isOrdered(group)) {
        this.refused ??= new Map();
        this.refused.set(`${queue}\0${group.key}`, error);
      }
      callback.failSoon(error);
    }
  }
}

/** Returns the shard that a queue requires; null if it requires none, or if there is one shard. */
export function queueHomeOf(deps: CreateDeps, tenant: string, queue: string): number | null {
  const { shardCount } = deps;
  if (shardCount === 1) return null;
  return requiredShardOf(tenant, queue, deps.queueSettings(tenant, queue), shardCount);
}

/** Returns why no frame can have this run id, or null. */
export function checkRunIdFormat(runId: Uint8Array, shardCount: number): QueueError | null {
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

function hashOf({ queue, priority, writer, idempotent }: Group): Hashing<string> {
  return hashRequest(queue, priority, writer.finish(), idempotent !== null);
}

function hasCapacity({ items, writer }: Group, bytes: number): boolean {
  return items.length < constants.blockTasks && writer.length + bytes <= constants.blockBytes;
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

/** Copies the result of one group into the result columns of its frame. */
class GroupCallback implements CommandCallback {
  private readonly deps: CreateDeps;
  private readonly group: Group;
  private readonly results: CreateResultColumns;
  private readonly wait: Countdown;
  shard: ShardTarget | null = null;
  key: Buffer | null = null;
  reservation: Reservation | null = null;

  constructor(deps: CreateDeps, group: Group, results: CreateResultColumns, wait: Countdown) {
    this.deps = deps;
    this.group = group;
    this.results = results;
    this.wait = wait;
  }

  drafted(result: CreateResult, blockKey: Buffer, firstOffset: number): void {
    this.reservation?.release();
    const { items } = this.group;
    const { shardCount } = this.deps;
    const shard = this.shard?.id ?? 0;
    const { results } = this;
    for (let i = 0; i < items.length; i++) {
      const item = items[i] as number;
      results.codes[item] = result.code;
      if (result.code === 0) results.accepted++;
      results.createdAtMs[item] = result.createdAt;
      results.duplicates[item] = result.duplicate ? 1 : 0;
      if (result.runAt) results.runAtMs[item] = result.runAt[i] as number;
      if (result.code !== 0) continue;
      writeTaskId(blockKey, firstOffset + i, shard, shardCount, results.ids, 16 * item);
    }
    this.wait.completeOne();
  }

  failSoon(error: QueueError): void {
    this.deps.soon(() => this.failed(error));
  }

  failed(error: QueueError): void {
    this.reservation?.release();
    for (const item of this.group.items) this.results.fail(item, item + 1, error);
    this.wait.completeOne();
  }

  done(result: CommandResult): void {
    assert(result.kind === "created" && this.key !== null, "result of a create", result.kind);
    this.drafted(result, this.key, 0);
  }
}

export const queueClosedMessage =
  "the queue is closed and accepts no new tasks here (quorumq queue open reopens it)";

export const invalidPriorityMessage =
  "priority: the settings of the queue do not allow this priority";

const errorMessages: Partial<Record<string, string>> = {
  queue_closed: queueClosedMessage,
  ...ownerErrorMessages,
  invalid_argument: invalidPriorityMessage,
  idempotency_conflict: "the key or run id was used for another request",
  overloaded: "this shard has no capacity for another fairness key",
  no_leader: "no leader is known for the home shard of the key or queue",
};

/** Returns the error for a result code of the state machine. */
export function errorOfCode(number: number, messages: Partial<Record<string, string>>): QueueError {
  const code = codeOfNumber(number) ?? "internal";
  return new QueueError(code, messages[code] ?? code.replaceAll("_", " "));
}

export class CreateResultColumns implements CreateResults {
  readonly count: number;
  readonly codes: Uint8Array;
  readonly ids: Buffer;
  readonly duplicates: Uint8Array;
  readonly createdAtMs: Float64Array;
  readonly runAtMs: Float64Array;
  /** The number of tasks with code 0. */
  accepted = 0;
  private errors: ItemErrors | null = null;

  constructor(count: number, rejected: RejectedItems | null) {
    this.count = count;
    this.codes = new Uint8Array(count);
    this.ids = Buffer.alloc(16 * count);
    this.duplicates = new Uint8Array(count);
    this.createdAtMs = new Float64Array(count);
    this.runAtMs = new Float64Array(count);
    rejected?.forEach((from, to, error) => {
      this.fail(from, to, error);
    });
  }

  /** Rejects the items in [from, to). */
  fail(from: number, to: number, error: QueueError): void {
    this.errors ??= new ItemErrors(this.count);
    this.errors.set(from, to, error);
    this.codes.fill(errorCodes[error.code].number, from, to);
  }

  error(i: number): QueueError | undefined {
    const code = this.codes[i] as number;
    if (code === 0) return undefined;
    return this.errors?.get(i) ?? errorOfCode(code, errorMessages);
  }
}
