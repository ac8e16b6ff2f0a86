/**
 * A naive model of the queue: each task is an object, and every query scans all of them. The model
 * defines the task lifecycle, and the state machine must agree with it.
 */

import { constants } from "../../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import {
  blockKeyBytes,
  derivedBlockKey,
  taskIdBytes,
} from "../../../../../src/common/base/task/id.ts";
import { type Settings, taskExists } from "../../../../../src/engine/queue/command.ts";
import { failureReason, taskState } from "../../../../../src/engine/queue/state/block.ts";
import { expiryLagMs } from "../../../../../src/engine/queue/state/ready-walker.ts";
import { defaultSettings } from "../../../../../src/engine/queue/state/state.ts";
import type { ScheduleDefinition } from "../../../../../src/server/features/schedules/state.ts";
import {
  type GroupSpec,
  isRepeatable,
  type Op,
  type Outcome,
  type SettleItem,
  type SettleItems,
  type TaskName,
  type TaskSpec,
  withTaskKeys,
} from "../ops.ts";
import { isOutsideModel } from "../outside-model.ts";
import { moveTasks, purge, retry, setPriority } from "./admin.ts";
import { attemptOf } from "./breakers.ts";
import { ClosedQueues } from "./closed.ts";
import { ElectionModel } from "./election.ts";
import { ModelLimits } from "./limits.ts";
import { hasRoom, ModelOpenBlocks } from "./open-blocks.ts";
import { ModelSchedules, specOf } from "./schedules.ts";
import {
  abandonWait,
  backoffOf,
  byId,
  copiedRules,
  copiedSpec,
  copiesOf,
  type DueGroup,
  dueGroups,
  endPauses,
  isAtRisk,
  keyOf,
  leaseTasks,
  type ModelBlock,
  type ModelQueue,
  type ModelTask,
  mustStart,
  newTask,
  pauseQueue,
  repeatsResult,
  retentionEnd,
  ruleFor,
  sizeOf,
} from "./task.ts";
import { update } from "./update.ts";
import { ModelWebhooks } from "./webhooks.ts";

export type { ModelTask } from "./task.ts";

const { delayed, ready, leased, completed, failed, canceled, expired, removed } = taskState;
const [notFound, leaseLost] = [errorCodes.not_found.number, errorCodes.lease_lost.number];

type Of<K extends Op["kind"]> = Extract<Op, { kind: K }>;

/** A new task, or the code with which it was refused. */
type Created = ModelTask | number;

const erasedSize = sizeOf({ payload: "", max: 0, delayMs: 0, runAtMs: 0 });

export class Model {
  settings: Settings = defaultSettings;
  now = 0;
  readonly blocks = new Map<string, ModelBlock>();
  /** The stored keyed tasks, by id. */
  private readonly keyed = new Map<string, ModelTask>();
  readonly openBlocks = new ModelOpenBlocks();
  readonly queues: ModelQueue[] = [];
  readonly elections = new ElectionModel();
  private named = 0;
  private readonly closed = new ClosedQueues();
  readonly cursors = new Map<string, number[]>();
  /** The number of create commands so far, which numbers new blocks. */
  created = 0;
  /** Orders tasks that became ready at the same time. */
  stamp = 0;
  /** The number of tasks that have regained their places. */
  returns = 0;
  readonly schedules = new ModelSchedules(this);
  readonly limits = new ModelLimits(this);
  readonly webhooks = new ModelWebhooks();
  /** Leases that a cancel or a purge ended, and whose handlers may still be running. */
  revoked: { task: ModelTask; token: number; worker: string; until: number }[] = [];
  private tokenOffset = 0;
  private derivedBlocks = 0;
  /** Wall time minus queue time, and the queue times from which it had each value. */
  wallOffset = 0;
  readonly offsets: { readonly from: number; readonly offset: number }[] = [];

  /** Returns a queue time as clients see it. */
  wall(time: number): number {
    return time + (this.offsets.findLast(({ from }) => from <= time)?.offset ?? 0);
  }

  private setWallClock(offset: number): Outcome {
    for (const task of this.tasks()) {
      if (task.follows.due && task.state === delayed) task.due -= offset - this.wallOffset;
      if (task.follows.startBy && task.startBy > 0) task.startBy -= offset - this.wallOffset;
    }
    if (offset !== this.wallOffset) this.offsets.push({ from: this.now, offset });
    this.wallOffset = offset;
    return { kind: "done" };
  }

  apply(op: Op, timeMs: number, index: number, offset: number): Outcome {
    this.now = Math.max(this.now, timeMs);
    this.revoked = this.revoked.filter(({ until }) => until > this.now);
    this.openBlocks.advanceTime(this.now);
    this.limits.sync();
    const outcome = this.carryOut(op, index, offset);
    this.webhooks.sync((tenant, name) => {
      this.queue(tenant, name);
      this.derivedBlocks++;
    });
    this.limits.sync();
    return outcome;
  }

  private carryOut(op: Op, index: number, offset: number): Outcome {
    if (isOutsideModel(op)) throw new Error(`${op.kind}: what holds for it has a test of its own`);
    switch (op.kind) {
      case "create":
        return this.create(op.tenant, [op]);
      case "createGroups":
        return this.create(op.tenant, op.groups);
      case "claim":
        return this.claim(op, (index + this.tokenOffset) * 4096 + offset);
      case "settle":
        this.limits.correct(op);
        return this.settle(op);
      case "cancel":
        return this.cancel(op);
      case "updateTask":
        return update(this.task({ key: op.blockKey, offset: op.offset }), op);
      case "expire":
        return this.expire(op.limit);
      case "retry":
        return retry(this, op);
      case "reschedule":
        return moveTasks(this, op);
      case "setPriority":
        return setPriority(this, op);
      case "purge":
        return purge(this, op);
      case "pause":
        pauseQueue(this.queue(op.tenant, op.queue), op, this.now);
        return { kind: "paused", paused: op.paused };
      case "closeQueue":
        return this.closed.set(op);
      case "endPauses":
        return endPauses(this.queues, this.now);
      case "setQueue":
        if (op.settings || this.find(op.tenant, op.queue))
          this.limits.setQueue(this.queue(op.tenant, op.queue), op.settings);
        return { kind: "queueSet", code: 0 };
      case "setLimit":
      case "setLimitKey":
      case "setAllocation":
      case "endRecount":
      case "stopSaving":
      case "allocatePermits":
      case "openLimits":
        return this.limits.apply(op, (index + this.tokenOffset) * 4096 + offset);
      case "moveBreaker":
        return this.limits.breakers.move(this.find(op.tenant, op.queue), op, this.now);
      case "configure":
        this.settings = op.settings;
        return { kind: "done" };
      case "raiseTokens":
        this.tokenOffset += 2 ** 24;
        this.limits.invalidateAllocations();
        return { kind: "done" };
      case "setWallClock":
        return this.setWallClock(op.offsetMs);
      case "raiseLevel":
      case "repairClock":
        return { kind: "done" };
      case "dropQueues":
        for (const id of op.ids) this.forget(id);
        return { kind: "done" };
      case "setSchedule":
      case "changeSchedule":
      case "requestRuns":
      case "moveSchedules":
        return this.schedules.apply(op, index, offset);
      default:
        return this.elections.apply(op, this.now, (index + this.tokenOffset) * 4096 + offset);
    }
  }

  newBlockKey(version: 7 | 8 = 7): string {
    return derivedBlockKey(this.now, this.derivedBlocks++, 0, version).toString("latin1");
  }

  /** Returns the keys of a new block of a schedule's tasks: its own, then those of its copies. */
  newBlockKeys({ tenant, queue }: ScheduleDefinition): string[] {
    const queues = [queue, ...copiesOf(this.queue(tenant, queue))];
    return queues.map(() => this.newBlockKey());
  }

  /** Creates a schedule's task. The tasks of one block become ready together. */
  createTask(
    { tenant, queue, priority, name, record }: ScheduleDefinition,
    { key }: TaskName,
    keys: readonly string[],
  ): void {
    const own = this.queue(tenant, queue);
    const known = this.blocks.get(key);
    for (const [i, to] of [own.name, ...copiesOf(own)].entries()) {
      const runKey = keys[i] ?? "";
      const block =
        this.blocks.get(runKey) ??
        this.addBlock({ key: runKey, queue: this.queue(tenant, to), priority, rules: {} });
      const order = known ? (block.tasks[0]?.order ?? 0) : ++this.stamp;
      const spec = specOf(name, record);
      this.addTask(block, i === 0 ? spec : copiedSpec(spec), order);
    }
  }

  stateOf(name: TaskName): number {
    return this.task(name)?.state ?? canceled;
  }

  isRevoked({ key, offset }: TaskName): boolean {
    return this.revoked.some(({ task }) => task.name.key === key && task.name.offset === offset);
  }

  cancelTask(tenant: string, task: TaskName): void {
    this.cancel({ kind: "cancel", tenant, ...task });
  }

  /** Returns all stored tasks, by block key and offset. */
  tasks(): ModelTask[] {
    const all = [...this.blocks.values()].flatMap((block) => block.tasks);
    return all.filter(({ state }) => state !== removed).sort(byId);
  }

  task(name: TaskName): ModelTask | undefined {
    const task = this.keyed.get(name.key) ?? this.blocks.get(name.key)?.tasks[name.offset];
    return task?.state === removed ? undefined : task;
  }

  private forget(id: number): void {
    const at = this.queues.findIndex((queue) => queue.id === id);
    const queue = this.queues[at];
    const isUsed = [...this.tasks(), ...this.revoked.map(({ task }) => task)].some(
      (task) => task.block.queue === queue,
    );
    if (queue && !queue.paused && !queue.settings && !isUsed) this.queues.splice(at, 1);
  }

  private queue(tenant: string, name: string): ModelQueue {
    let queue = this.find(tenant, name);
    if (!queue) {
      queue = { id: ++this.named, tenant, name, paused: false, pausedUntil: 0, settings: null };
      this.queues.push(queue);
    }
    return queue;
  }

  find(tenant: string, name: string): ModelQueue | undefined {
    return this.queues.find((queue) => queue.tenant === tenant && queue.name === name);
  }

  private create(tenant: string, groups: readonly GroupSpec[]): Outcome {
    this.created++;
    const results = groups.map(withTaskKeys).flatMap((group) => {
      const isClosed = this.closed.has(tenant, group.queue);
      const refusal = isClosed ? errorCodes.queue_closed.number : 0;
      return group.key.length === blockKeyBytes
        ? this.createBlock(tenant, group, refusal)
        : this.createKeyed(tenant, group, refusal);
    });
    const codes = results.map((one) => (typeof one === "number" ? one : 0));
    const times = results.map((one) => (typeof one === "number" ? 0 : this.wall(one.due)));
    const runAt = times.some((time) => time > 0) ? times : null;
    return { kind: "created", codes, createdAt: this.wall(this.now), runAt };
  }

  private createBlock(tenant: string, group: GroupSpec, refusal: number): Created[] {
    const { key, priority, rules = {}, tasks } = group;
    const before = this.blocks.get(key);
    if (before) {
      const isSame =
        before.isRepeatable &&
        before.queue.tenant === tenant &&
        before.tasks.length === tasks.length;
      return tasks.map(() => (isSame ? taskExists : errorCodes.idempotency_conflict.number));
    }
    if (refusal !== 0) return tasks.map(() => refusal);
    const queue = this.queue(tenant, group.queue);
    const block = this.addBlock({ key, queue, priority, rules }, isRepeatable(group));
    const order = ++this.stamp;
    const created = tasks.map((spec) => this.addTask(block, spec, order, this.wallOffset));
    this.copy(created);
    return created;
  }

  private createKeyed(tenant: string, group: GroupSpec, refusal: number): Created[] {
    const { openBlocks } = this;
    const results: Created[] = [];
    // Consecutive new tasks of one block become ready, and are copied, together.
    let run: ModelTask[] = [];
    let order = 0;
    let last: ModelTask | undefined;
    for (const [i, spec] of group.tasks.entries()) {
      const id = group.key.slice(i * taskIdBytes, (i + 1) * taskIdBytes);
      const code = this.keyed.has(id) ? taskExists : refusal;
      let block = run[0]?.block;
      if (block && (code !== 0 || !hasRoom(block, sizeOf(spec)))) {
        this.copy(run);
        [run, block] = [[], undefined];
      }
      if (code !== 0) {
        results.push(code);
        continue;
      }
      if (!block) {
        block = this.blockToJoin(tenant, group, spec);
        [last, order] = [openBlocks.lastOf(block), ++this.stamp];
      }
      const joined = last && keyOf(last) === keyOf({ spec }) ? last.order : order;
      const task = this.addTask(block, spec, joined, this.wallOffset, id);
      this.keyed.set(id, task);
      run.push(task);
      results.push(task);
    }
    this.copy(run);
    openBlocks.received(group.tasks.map(sizeOf));
    return results;
  }

  private blockToJoin(tenant: string, group: GroupSpec, spec: TaskSpec): ModelBlock {
    const { priority, rules = {} } = group;
    const queue = this.queue(tenant, group.queue);
    const open = isRepeatable(group) && this.openBlocks.find(queue, priority, rules, sizeOf(spec));
    if (open) return open;
    const key = this.newBlockKey(8);
    const block = this.addBlock({ key, queue, priority, rules }, isRepeatable(group));
    if (block.isRepeatable) this.openBlocks.open(block);
    return block;
  }

  /** Copies new tasks of one block to their queue's targets. */
  private copy(tasks: readonly ModelTask[]): void {
    if (!tasks[0]) return;
    const { queue: from, priority, rules } = tasks[0].block;
    for (const name of copiesOf(from)) {
      const queue = this.queue(from.tenant, name);
      const key = this.newBlockKey();
      const block = this.addBlock({ key, queue, priority, rules: copiedRules(rules, queue) });
      const order = ++this.stamp;
      for (const { spec } of tasks) this.addTask(block, copiedSpec(spec), order, this.wallOffset);
    }
  }

  private addBlock(
    fields: Pick<ModelBlock, "key" | "queue" | "priority" | "rules">,
    isRepeatable = false,
  ): ModelBlock {
    const block = { ...fields, isRepeatable, createdAt: this.now, tasks: [], eraseAt: 0 };
    this.blocks.set(block.key, block);
    return block;
  }

  private addTask(
    block: ModelBlock,
    spec: TaskSpec,
    order: number,
    wallOffset: number | null = null,
    id: string | null = null,
  ): ModelTask {
    const task = newTask(block, spec, this.now, order, wallOffset, id);
    const isFirstKey = keyOf(task) !== "" && block.tasks.every((other) => keyOf(other) === "");
    if (isFirstKey) this.openBlocks.closeOthers(block);
    block.tasks.push(task);
    this.openBlocks.enqueued(task);
    return task;
  }

  /** Returns the ready tasks of a queue and priority in FIFO order. */
  readyTasks(queue: ModelQueue, priority: number): ModelTask[] {
    const readyTasks: ModelTask[] = [];
    for (const block of this.blocks.values()) {
      if (block.queue !== queue) continue;
      for (const task of block.tasks) {
        if (task.state === ready && task.priority === priority) readyTasks.push(task);
      }
    }
    return readyTasks.sort((a, b) => a.order - b.order || a.offset - b.offset);
  }

  private claim(op: Of<"claim">, token: number): Outcome {
    const names = op.queues;
    const wanted = this.queues.filter(
      (queue) =>
        queue.tenant === op.tenant &&
        !queue.paused &&
        (names?.includes(queue.name) ?? true) &&
        this.limits.isOpen(queue),
    );
    const left = new Map();
    const taken: ModelTask[] = [];
    let bytes = 0;
    let full = false;
    const rounds = new Map<number, readonly ModelQueue[]>();
    const { freeSlots = op.count } = op;
    const needsSlot = (queue: ModelQueue) => freeSlots < op.count && this.limits.isLimited(queue);
    const slotted = () => taken.filter(({ block }) => needsSlot(block.queue));
    const slotsFor = (queue: ModelQueue) =>
      needsSlot(queue) ? freeSlots - slotted().length : op.count;
    const startable = () => wanted.filter((queue) => slotsFor(queue) > 0);
    for (const [priority, queues, all] of this.limits.inRoundRobin(startable, op, left)) {
      if (taken.length === op.count || full) break;
      let walks = queues.map((queue) => ({
        queue,
        ...this.limits.walk(queue, priority, left, op),
      }));
      while (walks.length > 0 && taken.length < op.count && !full) {
        const most = Math.max(1, Math.floor((op.count - taken.length) / walks.length));
        const going: typeof walks = [];
        for (const readyTasks of walks) {
          if (taken.length === op.count || full) break;
          let share = Math.min(most, op.count - taken.length, slotsFor(readyTasks.queue));
          if (share === 0) continue;
          for (; share > 0 && !full; share--) {
            const task = readyTasks.next();
            if (!task) break;
            const size = task.size + 420 + 2 * task.block.queue.name.length;
            const isApart = this.isSuspect(task) || this.isSuspect(taken[0]);
            const isLeft = op.leavesSuspects && this.isSuspect(task);
            const isStale = mustStart(task) && task.startBy + expiryLagMs <= this.now;
            if (isLeft || isStale || (bytes > 0 && (isApart || bytes + size > op.bytesMax))) {
              full = true;
              break;
            }
            bytes += size;
            taken.push(task);
            if (all.length > 1) rounds.set(priority, all);
            readyTasks.take(task);
          }
          if (share === 0) going.push(readyTasks);
        }
        walks = going;
      }
    }
    for (const [priority, all] of rounds) this.endRound(op, priority, all, taken);
    const grants = leaseTasks(this, op, [...new Set([...slotted(), ...taken])], token);
    this.limits.claimed(taken, left);
    return { kind: "claimed", grants };
  }

  /** The round robin continues at a queue that got nothing after another was served, or else after the last. */
  private endRound(
    op: Of<"claim">,
    priority: number,
    all: readonly ModelQueue[],
    taken: ModelTask[],
  ) {
    const served = taken
      .filter((task) => task.priority === priority)
      .map(({ block }) => block.queue);
    const precedesGap = (queue: ModelQueue, i: number) =>
      served.includes(queue) && !served.includes(all[i + 1] ?? queue);
    const last = all.find(precedesGap) ?? (served.at(-1) as ModelQueue);
    const zeros = new Array<number>(10).fill(0);
    if (op.queues === null) {
      this.cursors.set(op.tenant, (this.cursors.get(op.tenant) ?? zeros).with(priority, last.id));
      return;
    }
    for (const queue of all.slice(0, all.indexOf(last) + 1)) {
      const next = 1 + Math.max(...all.map(({ turns }) => turns?.[priority] ?? 0));
      queue.turns = (queue.turns ?? zeros).with(priority, next);
    }
  }

  hasPlainPlace({ block, priority }: ModelTask): boolean {
    return priority === block.priority;
  }

  keepsPlace(task: ModelTask): boolean {
    return this.hasPlainPlace(task) && !this.limits.isLimited(task.block.queue);
  }

  private isSuspect(task: ModelTask | undefined): boolean {
    if (!task) return false;
    return task.crashes > 0 && isAtRisk(task, task.crashes);
  }

  private settle(op: SettleItems): Outcome {
    let order = 0;
    const blockOf = (item: SettleItem) => this.keyed.get(item.key)?.block.key ?? item.key;
    const items = op.items.map((item, i) => {
      const before = op.items[i - 1];
      // Consecutive items with the same operation, block and token become ready as one group.
      if (
        before?.op !== item.op ||
        blockOf(before) !== blockOf(item) ||
        before.token !== item.token
      ) {
        order = ++this.stamp;
      }
      const outcome = this.settleOne(op, item, order);
      if (outcome.code !== 0 && item.op !== "heartbeat") this.confirm(op, item);
      return outcome;
    });
    return { kind: "settled", items };
  }

  private revoke(task: ModelTask): void {
    this.limits.breakers.ended(task, "none", this.now);
    const { token, worker } = task;
    this.revoked.push({ task, token, worker, until: this.now + 10_000 });
  }

  private confirm(op: SettleItems, item: SettleItem): void {
    const at = this.revoked.findIndex(
      ({ task: { block, name }, token, worker }) =>
        name.key === item.key &&
        name.offset === item.offset &&
        block.queue.tenant === op.tenant &&
        (item.token === 0 ? worker === op.worker : token === item.token),
    );
    if (at >= 0) this.revoked.splice(at, 1);
  }

  private settleOne(op: SettleItems, item: SettleItem, order: number) {
    const task = this.task(item);
    if (!task || task.block.queue.tenant !== op.tenant)
      return { code: notFound, time: 0, ending: 0 };
    const holds = item.token === 0 ? task.worker === op.worker : task.token === item.token;
    if (task.state !== leased || !holds) {
      const again = repeatsResult(task, item);
      return {
        code: again ? 0 : leaseLost,
        time: again ? this.wall(task.updated) : 0,
        ending: 0,
      };
    }
    return { code: 0, ...this.settleHeld(task, item, order) };
  }

  private settleHeld(task: ModelTask, item: SettleItem, order: number) {
    const { op, result, error } = item;
    if (op !== "heartbeat") this.limits.breakers.ended(task, attemptOf(op), this.now);
    if (op !== "release" && op !== "heartbeat") {
      task.startBy = 0;
      task.isStarted = true;
      task.crashes = 0;
    }
    switch (op) {
      case "complete":
      case "fail":
        task.trace = op === "complete" && result === null ? null : { op, result, error };
        if (op === "complete") this.end(task, completed);
        else this.end(task, failed, failureReason.permanent);
        return { time: this.wall(this.now), ending: 0 };
      case "nack": {
        task.trace = error === "" ? null : { op, result: null, error };
        if (task.attempts >= task.max) {
          this.end(task, failed, failureReason.out_of_attempts);
          return { time: 0, ending: 1 };
        }
        task.abandons = 0;
        const wait = item.ms < 0 ? backoffOf(this.settings, task) : item.ms;
        this.comeBack(task, wait, order);
        return { time: wait, ending: 0 };
      }
      case "postpone":
        if (error !== "") task.trace = { op, result: null, error };
        task.attempts--;
        task.abandons = 0;
        this.comeBack(task, item.ms, order);
        return { time: item.ms, ending: 0 };
      case "abandon": {
        task.attempts--;
        const wait = abandonWait(++task.abandons);
        this.comeBack(task, wait, order);
        return { time: wait, ending: 0 };
      }
      case "release":
        this.limits.corrected(task, 0);
        this.release(task, order);
        return { time: 0, ending: 0 };
      case "heartbeat":
        task.isRenewed = true;
        task.due = this.now + (item.ms || task.leaseMs);
        return { time: this.wall(task.due), ending: 0 };
    }
  }

  /** @param order - its position, unless it regains its former one */
  private release(task: ModelTask, order: number): void {
    task.attempts--;
    if (task.formerOrder === 0 || !this.hasPlainPlace(task)) {
      this.comeBack(task, 0, order);
      return;
    }
    this.openBlocks.returning(task);
    this.requeue(task, 0, task.formerOrder);
    this.returns++;
  }

  private end(task: ModelTask, state: number, reason = 0): void {
    task.state = state;
    task.reason = reason;
    task.due = retentionEnd(this.settings, task, state, this.now);
    task.order = 0;
    task.updated = this.now;
    if (state !== canceled && state !== expired) task.abandons = 0;
    this.webhooks.ended(task, state, this.now);
  }

  comeBack(task: ModelTask, wait: number, order: number): void {
    this.requeue(task, wait, order);
    this.openBlocks.enqueued(task);
  }

  private requeue(task: ModelTask, wait: number, order: number): void {
    task.state = wait > 0 ? delayed : ready;
    task.follows.due = false;
    task.due = wait > 0 ? this.now + wait : 0;
    task.order = wait > 0 ? 0 : order;
    task.worker = "";
    task.updated = this.now;
  }

  private cancel(op: Of<"cancel">): Outcome {
    const task = this.task(op);
    const answer = { kind: "canceled", token: 0, worker: "" } as const;
    if (!task || task.block.queue.tenant !== op.tenant) return { ...answer, code: notFound };
    if (task.state === canceled) return { ...answer, code: 0 };
    if (task.state > leased) return { ...answer, code: errorCodes.already_settled.number };
    const token = task.state === leased ? task.token : 0;
    if (token !== 0) this.revoke(task);
    this.end(task, canceled);
    return { kind: "canceled", code: 0, token, worker: task.worker };
  }

  private expire(limit: number): Outcome {
    let count = 0;
    let more = false;
    const take = (groups: DueGroup[], act: (group: DueGroup) => void) => {
      const taken: DueGroup[] = [];
      for (const group of groups) {
        if (count >= limit || (count > 0 && count + group.weight > limit)) break;
        count += group.weight;
        taken.push(group);
      }
      more = count >= limit || taken.length < groups.length;
      return () => taken.forEach(act);
    };
    const wake = take(
      dueGroups(this.tasks(), this.now, (task) => [
        ...(task.state === delayed || task.state === leased ? [task.due] : []),
        ...(mustStart(task) ? [task.startBy] : []),
      ]),
      (group) => this.wake(group),
    );
    const ended = dueGroups(
      this.tasks(),
      this.now,
      (task) => (task.state > leased ? [task.due] : []),
      [...this.blocks.values()].filter(({ eraseAt }) => eraseAt > 0 && eraseAt <= this.now),
    );
    const remove = more
      ? () => undefined
      : take(ended, ({ due, block }) => {
          // With zero retention, tasks of the block that finish in this command are removed too.
          const isOver = (task: ModelTask) => task.state > leased && task.due === due;
          for (const task of [...this.tasks()]) {
            if (task.block === block && isOver(task)) void this.remove(task);
          }
          if (block.eraseAt !== due) return;
          for (const task of block.tasks) if (task.state === removed) task.size = erasedSize;
          block.eraseAt = 0;
        });
    wake();
    remove();
    return { kind: "expired", count, more };
  }

  private wake({ due, block, tasks }: DueGroup): void {
    const leases = this.tasks().filter((t) => t.state === leased && t.block.queue === block.queue);
    const order = ++this.stamp;
    // This includes the tasks that the command has released at an earlier due time.
    const missed = block.tasks.filter((task) => mustStart(task) && task.startBy === due);
    for (const task of missed) this.end(task, expired);
    for (const task of tasks) {
      if (task.state > leased) continue;
      if (task.state === delayed) {
        this.comeBack(task, 0, order);
        continue;
      }
      const isExcused = task.trace?.op !== "expired" && leases.length > 64 && isAtRisk(task, 1);
      task.trace = { op: "expired", result: null, error: "" };
      const isUnknown = task.leaseMs % 1000 === 1 && !task.isRenewed;
      const wasLost = isUnknown && task.attempts >= task.max;
      this.limits.breakers.ended(task, wasLost ? "none" : "failure", this.now);
      if (wasLost) {
        task.attempts--;
        task.abandons++;
        task.startBy = 0;
        task.isStarted = true;
        this.comeBack(task, abandonWait(task.abandons), order);
        continue;
      }
      task.abandons = 0;
      const most = ruleFor(task.block, "maxCrashes") ?? Number.POSITIVE_INFINITY;
      if (!isExcused || most === 1) task.crashes++;
      if (task.crashes >= most) this.end(task, failed, failureReason.crashed);
      else if (task.attempts >= task.max) this.end(task, failed, failureReason.out_of_attempts);
      else this.comeBack(task, backoffOf(this.settings, task), order);
    }
  }

  remove(task: ModelTask): void {
    if (task.state === leased) this.revoke(task);
    task.state = removed;
    this.keyed.delete(task.name.key);
    const { block } = task;
    const { eraseMs } = constants;
    block.eraseAt ||= (Math.ceil(this.now / eraseMs) + 1) * eraseMs;
    if (block.tasks.every((other) => other.state === removed)) this.blocks.delete(block.key);
  }
}
