/**
 * Limits and keys in the naive model, where every query scans all tasks. A task starts if each
 * limit of its queue has a permit for it, both in total and for its key. A queue's keys are served
 * in round robin.
 */
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import type { LimitRule, LimitSettings } from "../../../../../src/common/base/limit-rules.ts";
import { permitsOf, slackMsOf, windowMsOf } from "../../../../../src/common/base/limit-rules.ts";
import { taskState } from "../../../../../src/engine/queue/state/block.ts";
import type { Allocation } from "../../../../../src/server/features/limits/allocation/state.ts";
import {
  type KeyOverride,
  keyRuleOf,
  withLayer,
  withoutExpired,
} from "../../../../../src/server/features/limits/key-override.ts";
import { windowEnd } from "../../../../../src/server/features/limits/sliding-window.ts";
import type { LimitOp, Op, Outcome } from "../ops.ts";
import { ModelBreakers } from "./breakers.ts";
import type { Model } from "./model.ts";
import type { ModelQueue, ModelTask } from "./task.ts";
import { keyOf } from "./task.ts";

type NamedLimitOp = Exclude<LimitOp, { readonly kind: "openLimits" | "stopSaving" | "endRecount" }>;
type Of<K extends Op["kind"]> = Extract<Op, { kind: K }>;

const notFound = errorCodes.not_found.number;

/** The permits in the sliding window, and the cost of the next task. */
class ModelPool {
  used: { until: number; count: number }[] = [];
  /** The expiry times of permits that are still in their grace period, in ascending order. */
  late: number[] = [];
  need = 1;
  /** The task with that cost. */
  savesFor: ModelTask | null = null;
  /** The model's `stamp` when a claim found that task. */
  savesSince = 0;
  readonly limit: ModelLimit;
  readonly key: string | null;

  constructor(limit: ModelLimit, key: string | null) {
    this.limit = limit;
    this.key = key;
  }

  get rule(): LimitRule {
    const { settings, overrides } = this.limit;
    if (this.key === null) return settings ?? {};
    return keyRuleOf(overrides.get(this.key) ?? null, settings?.perKey);
  }

  stopSaving(): void {
    if (this.savesFor) this.need = 1;
    this.savesFor = null;
  }

  /** Counts the used permits as if the current rule had applied when they were used. */
  retime(before: LimitRule, now: number): void {
    const [oldPermits, oldMs] = [permitsOf(before), windowMsOf(before)];
    const [permits, windowMs] = [permitsOf(this.rule), windowMsOf(this.rule)];
    if (oldPermits === permits && oldMs === windowMs) return;
    this.late = [];
    if (!Number.isFinite(oldPermits + permits)) this.used = [];
    for (const one of this.used) {
      const debt = ((one.until - windowEnd(now, oldMs)) / oldMs) * (oldPermits / permits);
      if (debt > 0) one.until = windowEnd(now, Math.ceil((1 + debt) * windowMs));
      else one.until = windowEnd(Math.min(now, one.until - oldMs), windowMs);
    }
    this.used = this.used.filter(({ until }) => until > now);
  }

  /** The concurrency and rate permits that this shard may use. */
  get here(): { readonly tasks: number; readonly permits: number } {
    const { concurrency: tasks = Number.POSITIVE_INFINITY } = this.rule;
    const permits = permitsOf(this.rule);
    const allocation = this.key === null ? this.limit.allocation : null;
    // An unlimited kind of permit is not divided among shards.
    const partOf = (all: number, part = all) => (all === Number.POSITIVE_INFINITY ? all : part);
    const isRecounting = this.limit.isRecounting || this.limit.recountedKeys.has(this.key);
    return {
      tasks: partOf(tasks, isRecounting ? 0 : allocation?.tasks),
      permits: partOf(permits, allocation?.permits),
    };
  }

  usedAt(now: number): number {
    return this.used.reduce((sum, one) => sum + (one.until > now ? one.count : 0), 0);
  }

  /** Tracks recently expired permits, whose next window starts at their expiry. */
  sync(now: number): void {
    const lateMs = slackMsOf(this.rule);
    const woken = this.used.filter(({ until }) => until <= now);
    this.used = this.used.filter(({ until }) => until > now);
    const all = woken.flatMap(({ until, count }) => Array.from({ length: count }, () => until));
    this.late = [...this.late, ...all.sort((a, b) => a - b)].filter((at) => at > now - lateMs);
    const max = Math.max(0, this.here.permits - this.usedAt(now));
    if (this.late.length > max) this.late = this.late.slice(this.late.length - max);
  }

  use(count: number, now: number): void {
    const [permits, windowMs] = [permitsOf(this.rule), windowMsOf(this.rule)];
    if (permits === Number.POSITIVE_INFINITY) return;
    const free = Math.min(count, Math.max(0, permits - this.usedAt(now)));
    for (let i = 0; i < free; i++) {
      this.used.push({ until: windowEnd(this.late.shift() ?? now, windowMs), count: 1 });
    }
    const beyond = count - free;
    const windows = 1 + Math.ceil(beyond / permits);
    if (beyond > 0) this.used.push({ until: windowEnd(now, windows * windowMs), count: beyond });
  }

  giveBack(count: number, since: number, now: number): void {
    let left = count;
    const until = windowEnd(since, windowMsOf(this.rule));
    for (const one of this.used.sort((a, b) => a.until - b.until)) {
      if (one.until <= now || one.until > until) continue;
      const some = Math.min(left, one.count);
      one.count -= some;
      left -= some;
    }
  }
}

interface ModelLimit {
  /** This shard's allocation, if the limit is shared. */
  allocation: Allocation | null;
  settings: LimitSettings | null;
  /** Whether its concurrencies let no task start until all shards have counted their running ones. */
  isRecounting: boolean;
  /** The keys that wait in the same way, because an override gave them a concurrency. */
  readonly recountedKeys: Set<string | null>;
  readonly overrides: Map<string, KeyOverride>;
  /** By key; "" = for all tasks. */
  readonly pools: Map<string, ModelPool>;
}

/** A key in the round robin. */
interface Turn {
  readonly key: string;
  taken: number;
}

/** The permits that a claim has left: by pool, and for breakers by queue and key. */
type Left = Map<
  ModelPool | string,
  { tasks: number; permits: number; lacking: number; refused?: ModelTask }
>;

function costOf({ block }: ModelTask): number {
  return block.rules.cost ?? 1;
}

function weightOf({ settings }: ModelQueue, key: string): number {
  const text = settings?.keyWeights?.find((one) => one.startsWith(`${key}=`));
  return text === undefined || key === "" ? 1 : Number(text.slice(key.length + 1));
}

export class ModelLimits {
  private readonly model: Model;
  private readonly limits = new Map<string, ModelLimit>();
  readonly breakers = new ModelBreakers();
  /** By queue and priority. */
  private readonly turns = new Map<string, Turn[]>();

  constructor(model: Model) {
    this.model = model;
  }

  get isUsed(): boolean {
    return this.limits.size > 0;
  }

  /** @param name - tenant and name, separated by a space */
  settingsOf(name: string): LimitSettings | null {
    return this.limits.get(name)?.settings ?? null;
  }

  shareOf(name: string): Allocation | null {
    return this.limits.get(name)?.allocation ?? null;
  }

  private limit(tenant: string, name: string): ModelLimit {
    let limit = this.limits.get(`${tenant} ${name}`);
    if (!limit) {
      limit = {
        allocation: null,
        settings: null,
        isRecounting: false,
        recountedKeys: new Set(),
        overrides: new Map(),
        pools: new Map(),
      };
      this.limits.set(`${tenant} ${name}`, limit);
    }
    return limit;
  }

  private pool(limit: ModelLimit, key: string | null): ModelPool {
    let pool = limit.pools.get(key ?? "");
    if (!pool) {
      pool = new ModelPool(limit, key);
      limit.pools.set(key ?? "", pool);
    }
    return pool;
  }

  /** @param token - the token of the command's log position */
  apply(op: LimitOp, token: number): Extract<Outcome, { kind: "limitSet" | "done" }> {
    if (op.kind === "openLimits") return { kind: "done" };
    const limit = this.limit(op.tenant, op.name);
    if (op.kind === "endRecount") {
      limit.isRecounting = false;
      limit.recountedKeys.clear();
      return { kind: "limitSet", code: 0 };
    }
    if (op.kind === "stopSaving") {
      for (const key of op.keys) {
        const pool = limit.pools.get(key);
        if (pool) pool.need = 1;
      }
      return { kind: "done" };
    }
    return { kind: "limitSet", code: this.carryOut(op, limit, token) };
  }

  private carryOut(op: NamedLimitOp, limit: ModelLimit, token: number): number {
    const isKnown = limit.settings !== null;
    if (op.kind === "setLimit") {
      const { settings, shards = 0, id = 0 } = op;
      const known = limit.allocation?.id ?? 0;
      const isLate = settings === null ? known > id : known >= id;
      if (id > 0 && isKnown && known > 0 && isLate) return 0;
      if (!isKnown && settings === null) return notFound;
      const own = id || token;
      const countsKeys = settings?.perKey?.concurrency && !limit.settings?.perKey?.concurrency;
      if (shards > 0) limit.allocation = { id: own, version: own, shards, tasks: 0, permits: 0 };
      this.changeRules(limit.pools.values(), () => {
        if (settings === null) {
          limit.allocation = null;
          limit.isRecounting = false;
          limit.recountedKeys.clear();
          limit.overrides.clear();
        }
        limit.settings = settings;
      });
      if (countsKeys) this.beginRecount(limit);
      this.limitChanged(limit);
      return 0;
    }
    if (!isKnown) return notFound;
    if (op.kind !== "setLimitKey") {
      if (limit.allocation?.id !== op.id) return notFound;
      if (op.kind === "allocatePermits" || op.version <= limit.allocation.version) return 0;
      const { version, tasks, permits } = op;
      limit.allocation = { ...limit.allocation, version, tasks, permits };
      return 0;
    }
    const layer = op.rule && { rule: op.rule, untilMs: op.forMs && this.model.now + op.forMs };
    const before = limit.overrides.get(op.key) ?? null;
    this.override(limit, op.key, layer && withLayer(before, layer));
    const isCounted = limit.settings?.perKey?.concurrency || keyRuleOf(before).concurrency;
    if (op.rule?.concurrency && !isCounted && this.spansShards(limit))
      limit.recountedKeys.add(op.key);
    this.limitChanged(limit);
    return 0;
  }

  private beginRecount(limit: ModelLimit): void {
    const { settings, overrides } = limit;
    const mayCount = settings?.concurrency || settings?.perKey?.concurrency || overrides.size > 0;
    if (mayCount && this.spansShards(limit)) limit.isRecounting = true;
  }

  private spansShards(limit: ModelLimit): boolean {
    const hasQueues = this.model.queues.some((queue) => this.limitsOf(queue).includes(limit));
    return hasQueues && (limit.allocation?.shards ?? 0) > 1;
  }

  setQueue(queue: ModelQueue, settings: ModelQueue["settings"]): void {
    const before = this.limitsOf(queue);
    queue.settings = settings;
    for (const limit of this.limitsOf(queue)) {
      if (before.includes(limit)) continue;
      this.beginRecount(limit);
      const ready = this.model.tasks().filter(({ state }) => state === taskState.ready);
      for (const pool of limit.pools.values()) {
        const isAhead = ({ block, priority }: ModelTask) =>
          block.queue === queue && priority > (pool.savesFor?.priority ?? 9);
        if (ready.some(isAhead)) pool.stopSaving();
      }
    }
    this.queueChanged(queue);
  }

  private override(limit: ModelLimit, key: string, override: KeyOverride | null): void {
    this.changeRules([this.pool(limit, key)], () => {
      if (override) limit.overrides.set(key, override);
      else limit.overrides.delete(key);
    });
  }

  private changeRules(pools: Iterable<ModelPool>, change: () => void): void {
    const before = [...pools].map((pool) => ({ pool, rule: pool.rule }));
    for (const { pool } of before) pool.sync(this.model.now);
    change();
    for (const { pool, rule } of before) {
      pool.stopSaving();
      pool.retime(rule, this.model.now);
    }
  }

  private limitChanged(limit: ModelLimit): void {
    for (const queue of this.model.queues) {
      if (this.limitsOf(queue).includes(limit)) this.queueChanged(queue);
    }
  }

  private savingPools(): ModelPool[] {
    const all = [...this.limits.values()].flatMap(({ pools }) => [...pools.values()]);
    return all.filter(({ savesFor }) => savesFor !== null);
  }

  /** Records that a queue's settings or limits changed. */
  private queueChanged(queue: ModelQueue): void {
    for (const pool of this.savingPools())
      if (pool.savesFor?.block.queue === queue) pool.stopSaving();
  }

  /** Returns whether the pool's costly task has stayed in place, with no new task before it. */
  private isStillFirst(pool: ModelPool): boolean {
    const { savesFor: first, savesSince } = pool;
    if (!first || first.block.queue.paused || first.order > savesSince) return false;
    const ready = this.model.tasks().filter(({ state }) => state === taskState.ready);
    const isAhead = (task: ModelTask) =>
      task.order > savesSince &&
      task.priority > first.priority &&
      this.poolsOf(task).includes(pool);
    return ready.includes(first) && !ready.some(isAhead);
  }

  /** Zeroes all allocations, because log entries may have been lost. */
  invalidateAllocations(): void {
    for (const limit of this.limits.values()) {
      if (limit.allocation) limit.allocation = { ...limit.allocation, tasks: 0, permits: 0 };
      limit.isRecounting = false;
      limit.recountedKeys.clear();
    }
  }

  private limitsOf({ tenant, settings }: ModelQueue): ModelLimit[] {
    return [...new Set(settings?.limits)].map((name) => this.limit(tenant, name));
  }

  private allPools(queue: ModelQueue): ModelPool[] {
    return this.limitsOf(queue).map((limit) => this.pool(limit, null));
  }

  private keyPools(queue: ModelQueue, key: string): ModelPool[] {
    return key === "" ? [] : this.limitsOf(queue).map((limit) => this.pool(limit, key));
  }

  private leased(pool: ModelPool): number {
    const leased = this.model.tasks().filter(({ state }) => state === taskState.leased);
    return [...leased, ...this.model.revoked.map(({ task }) => task)].filter((task) => {
      const isOf = pool.key === null || pool.key === keyOf(task);
      const isUnder = this.limitsOf(task.block.queue).includes(pool.limit);
      return isOf && isUnder;
    }).length;
  }

  private isClosed(pool: ModelPool): boolean {
    const { tasks, permits } = pool.here;
    const free = permits - pool.usedAt(this.model.now);
    const isSpent = free < Math.min(pool.need, permitsOf(pool.rule));
    return isSpent || (tasks < Number.POSITIVE_INFINITY && this.leased(pool) >= tasks);
  }

  /** Returns whether the queue's tasks must not wait in a worker's buffer. */
  isLimited(queue: ModelQueue): boolean {
    const hasLimit = this.limitsOf(queue).some(({ settings }) => settings !== null);
    return hasLimit || this.breakers.restricts(queue);
  }

  isOpen(queue: ModelQueue): boolean {
    if (this.breakers.free(queue, "", this.model.now) === 0) return false;
    return !this.allPools(queue).some((pool) => this.isClosed(pool));
  }

  /** Updates derived state after time has advanced or an operation was applied. */
  sync(): void {
    const { now, queues } = this.model;
    this.breakers.sync(queues, now);
    for (const limit of this.limits.values()) {
      for (const [key, override] of limit.overrides) {
        const isDue = override.untilMs > 0 && override.untilMs <= now;
        if (isDue) this.override(limit, key, withoutExpired(override, now));
      }
      for (const pool of limit.pools.values()) {
        pool.sync(now);
        if (!this.isClosed(pool)) pool.need = 1;
        if (pool.need === 1 || !this.isStillFirst(pool)) pool.stopSaving();
      }
    }
    for (const queue of queues) {
      for (let priority = 0; priority < 10; priority++) this.syncRoundRobin(queue, priority);
    }
  }

  private syncRoundRobin(queue: ModelQueue, priority: number): void {
    const ready = new Set(this.model.readyTasks(queue, priority).map(keyOf));
    const name = `${queue.id} ${priority}`;
    const active = [...ready].filter(
      (key) =>
        weightOf(queue, key) > 0 &&
        (key === "" || this.breakers.free(queue, key, this.model.now) > 0) &&
        !this.keyPools(queue, key).some((pool) => this.isClosed(pool)),
    );
    const stay = (this.turns.get(name) ?? []).filter(({ key }) => active.includes(key));
    const come = active.filter((key) => !stay.some((turn) => turn.key === key)).sort();
    const turns = [...stay, ...come.map((key) => ({ key, taken: 0 }))];
    if (turns.length > 0) this.turns.set(name, turns);
    else this.turns.delete(name);
  }

  /**
   * Yields the groups of queues that a claim takes from until it is full. Within a priority, the
   * queues with unblocked tasks are ordered by turn if they are named, and else by id, starting after
   * the queue that was served last.
   */
  *inRoundRobin(wanted: () => ModelQueue[], op: Of<"claim">, left: Left) {
    for (let priority = 9; priority >= 0; priority--) {
      const some = wanted().filter(({ id }) => this.turns.has(`${id} ${priority}`));
      const cursor = op.queues ? 0 : (this.model.cursors.get(op.tenant)?.[priority] ?? 0);
      if (op.queues) some.sort((a, b) => (a.turns?.[priority] ?? 0) - (b.turns?.[priority] ?? 0));
      const after = some.filter((queue) => queue.id > cursor);
      const all = [...after, ...some.filter((queue) => queue.id <= cursor)];
      const size = after.length >= op.count ? op.count : after.length + op.count;
      yield [priority, all.slice(0, size), all] as const;
      for (const queue of all.slice(size)) {
        const isUsedUp = this.allPools(queue).some((pool) => left.get(pool)?.lacking);
        if (!isUsedUp) yield [priority, [queue] as ModelQueue[], all] as const;
      }
    }
  }

  /** Iterates over the tasks of a queue and priority that one claim may take. */
  walk(queue: ModelQueue, priority: number, left: Left, op: Of<"claim">): ModelWalk {
    // A skipped key keeps its place in the round robin.
    const skipped = (op.queues?.[0] === queue.name && op.skippedKeys) || [];
    const first = () => turns.findIndex(({ key }) => !skipped.includes(key));
    const shift = () => turns.splice(first(), 1)[0] as Turn;
    const turns = this.turns.get(`${queue.id} ${priority}`) ?? [];
    const readyTasks = this.model.readyTasks(queue, priority);
    const tasks = new Map(
      turns.map(({ key }) => [key, readyTasks.filter((t) => keyOf(t) === key)]),
    );
    const isOver = { value: false };
    const next = (): ModelTask | null => {
      while (first() >= 0 && !isOver.value) {
        const turn = turns[first()] as Turn;
        if (turn.taken >= weightOf(queue, turn.key)) {
          turn.taken = 0;
          turns.push(shift());
          continue;
        }
        const [task] = tasks.get(turn.key) as ModelTask[];
        const lacking = task ? this.lacking(task, left) : "key";
        if (task && lacking === null) return task;
        if (lacking === "queue") isOver.value = true;
        else shift();
      }
      return null;
    };
    const take = (task: ModelTask) => {
      const turn = turns[first()] as Turn;
      tasks.get(turn.key)?.shift();
      const breakers = [`${queue.id} `, `${queue.id} ${turn.key}`];
      for (const pool of new Set([...this.poolsOf(task), ...breakers])) {
        const remaining = left.get(pool);
        if (!remaining) continue;
        remaining.tasks--;
        remaining.permits -= costOf(task);
      }
      if (++turn.taken < weightOf(queue, turn.key)) return;
      turn.taken = 0;
      turns.push(shift());
    };
    return { next, take };
  }

  private poolsOf(task: ModelTask): ModelPool[] {
    const { queue } = task.block;
    return [...this.allPools(queue), ...this.keyPools(queue, keyOf(task))];
  }

  private lacking(task: ModelTask, left: Left): "queue" | "key" | null {
    for (const pool of this.poolsOf(task)) {
      const permits = permitsOf(pool.rule);
      let remaining = left.get(pool);
      if (!remaining) {
        const { here } = pool;
        const free = here.permits - pool.usedAt(this.model.now);
        remaining = { tasks: here.tasks - this.leased(pool), permits: free, lacking: 0 };
        left.set(pool, remaining);
      }
      const need = Math.min(costOf(task), permits);
      if (remaining.lacking === 0 && (remaining.tasks < 1 || remaining.permits < need)) {
        remaining.lacking = remaining.permits < need ? need : 1;
        remaining.refused = task;
      }
      if (remaining.lacking > 0) return pool.key === null ? "queue" : "key";
    }
    for (const key of new Set(["", keyOf(task)])) {
      const { queue } = task.block;
      const name = `${queue.id} ${key}`;
      const tasks = this.breakers.free(queue, key, this.model.now);
      const remaining = left.get(name) ?? { tasks, permits: 0, lacking: 0 };
      left.set(name, remaining);
      if (remaining.tasks < 1) return key === "" ? "queue" : "key";
    }
    return null;
  }

  /** Records that the tasks of a claim are leased. */
  claimed(tasks: readonly ModelTask[], left: Left): void {
    for (const [pool, { lacking, refused = null }] of left) {
      if (lacking === 0 || typeof pool === "string") continue;
      pool.need = lacking;
      pool.savesFor = refused;
      pool.savesSince = this.model.stamp;
    }
    for (const task of tasks) {
      this.breakers.claimed(task, this.model.now);
      for (const pool of this.poolsOf(task)) pool.use(costOf(task), this.model.now);
    }
  }

  /** Applies the actual costs that a worker reports for its tasks. */
  correct({ tenant, worker, items, costs = [] }: Of<"settle">): void {
    for (const [i, { key, offset, token }] of items.entries()) {
      const task = this.model.task({ key, offset });
      const isHeld = task?.state === taskState.leased && task.block.queue.tenant === tenant;
      const holds = token === 0 ? task?.worker === worker : task?.token === token;
      const cost = costs[i] ?? 0;
      if (isHeld && holds && cost > 0) this.corrected(task, cost);
    }
  }

  /** Corrects the cost of a claimed task; 0 if it reached no worker. */
  corrected(task: ModelTask, cost: number): void {
    const more = cost - costOf(task);
    for (const pool of this.poolsOf(task)) {
      if (more > 0) pool.use(more, this.model.now);
      else pool.giveBack(-more, task.updated, this.model.now);
    }
  }
}

interface ModelWalk {
  /** Returns the next task; null if the claim gets no more from this queue. */
  next(): ModelTask | null;
  take(task: ModelTask): void;
}
