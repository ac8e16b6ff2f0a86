/**
 * The oracle of one shard. Applies the committed log to the reference model and records the outcome
 * of each command. Every response to a client must agree with these outcomes.
 */

import type { ShardId } from "../../../src/common/base/brand.ts";
import { ByteReader } from "../../../src/common/base/bytes.ts";
import { writeTaskId } from "../../../src/common/base/task/id.ts";
import { EntryReader } from "../../../src/engine/queue/command-codec.ts";
import type { Command } from "../../../src/engine/queue/registry.ts";
import { taskState } from "../../../src/engine/queue/state/block.ts";
import { readU64 } from "../../../src/engine/queue/state/keys.ts";
import { moduleRegistry } from "../../../src/server/node/features.ts";
import { Model, type ModelTask } from "../../unit/engine/queue/model/model.ts";
import type { Grant, GroupSpec, Op, Outcome, TaskName } from "../../unit/engine/queue/ops.ts";
import { must } from "../violation.ts";
import { BreakerChecker } from "./breakers.ts";
import { LimitChecker } from "./limits.ts";
import { nameInGroup, toOp } from "./log-ops.ts";

/** A row of the stored log: term u64, type u8, entry. */
export interface LogRow {
  readonly index: number;
  readonly row: Buffer;
}

type Created = Extract<Outcome, { kind: "created" }>;
type Settled = Extract<Outcome, { kind: "settled" }>;

/** What a create command did about one of its tasks. */
interface Creation {
  /** 0, `taskExists` or the number of an error code. */
  readonly code: number;
  readonly createdAt: number;
  readonly runAt: number;
  /** The queue and the payload of the task that had the id afterwards. */
  readonly queue: string | undefined;
  readonly payload: string | undefined;
}

/** An outcome, with the log index at which it was decided. */
export interface At<T> {
  readonly index: number;
  readonly outcome: T;
}

const headBytes = 9;

export class ShardOracle {
  readonly shard: ShardId;
  readonly model = new Model();
  /** Index 1 is the group's bootstrap entry. */
  lastIndex = 1;
  lastTerm = 0;
  lastTimeMs = 0;
  /** Outcomes, keyed by a field of the response. */
  readonly creates = new Map<string, At<Creation>[]>();
  readonly claims = new Map<number, readonly Grant[]>();
  /** Wall time minus queue time at each claim, by lease token. */
  readonly claimOffsets = new Map<number, number>();
  readonly settles = new Map<string, At<Settled>>();
  readonly cancels = new Map<string, At<number>[]>();
  /** Payload of each task, by `formatName`. */
  readonly payloads = new Map<string, string>();
  /** Creation time of each task as clients see it, by `formatName`. */
  readonly createdAt = new Map<string, number>();
  /** Worker ids of claims that got tasks, and of settles. */
  readonly workers = new Set<string>();
  /** Purged tasks, by `formatName`. */
  readonly purged = new Set<string>();
  private readonly limitChecker = new LimitChecker(this.model);
  private readonly breakerChecker = new BreakerChecker(this.model);
  /** Called before an expire command is applied. */
  beforeExpire: (timeMs: number) => void = () => undefined;
  private settingsVersion = 0;
  private readonly shardCount: number;
  private readonly watches = new Set<Watch>();

  constructor(shard: ShardId, shardCount: number) {
    this.shard = shard;
    this.shardCount = shardCount;
  }

  /** Applies the next entry. */
  append({ index, row }: LogRow): void {
    must(index === this.lastIndex + 1, "log indexes are consecutive", index, this.lastIndex);
    const term = readU64(row.toString("latin1", 0, 8), 0);
    must(term >= this.lastTerm, "terms never decrease", term, this.lastTerm);
    this.lastIndex = index;
    this.lastTerm = term;
    // Membership changes contain no commands.
    if (row.length === headBytes || row[8] !== 0) return;
    this.apply(index, row.subarray(headBytes));
    for (const watch of this.watches) watch.sample();
  }

  private apply(index: number, data: Buffer): void {
    const entry = new EntryReader(moduleRegistry, data);
    must(entry.timeMs >= this.lastTimeMs, "leader time", entry.timeMs, this.lastTimeMs);
    this.lastTimeMs = entry.timeMs;
    for (;;) {
      const { position } = entry;
      const command = entry.next();
      if (!command) return;
      for (const op of this.unwrap(command).map(toOp)) {
        if (op.kind === "expire") this.beforeExpire(entry.timeMs);
        this.record(index, op, this.model.apply(op, entry.timeMs, index, position));
      }
    }
  }

  /** Returns the changes that a command of the settings log applies, or else the command itself. */
  private unwrap(command: Command): Command[] {
    const decode = (change: Buffer) =>
      moduleRegistry
        .commandTypeByNumber(change[0] ?? 0)
        ?.decode(new ByteReader(change, 1)) as Command;
    if (command.kind === "trimChanges") return [];
    if (command.kind === "publishChange") return [decode(command.change)];
    if (command.kind !== "adoptChanges") return [command];
    const unseen = command.changes.filter(({ version }) => version > this.settingsVersion);
    this.settingsVersion = unseen.at(-1)?.version ?? this.settingsVersion;
    return unseen.map(({ change, ageMs }) => {
      const one = decode(change);
      return "forMs" in one && one.forMs ? { ...one, forMs: Math.max(1, one.forMs - ageMs) } : one;
    });
  }

  private record(index: number, op: Op, outcome: Outcome): void {
    if (op.kind === "createGroups" && outcome.kind === "created") {
      this.recordCreate(index, op.groups, outcome);
    } else if (op.kind === "claim" && outcome.kind === "claimed") {
      const [first] = outcome.grants;
      if (!first) return;
      this.workers.add(op.worker);
      must(!this.claims.has(first.token), "lease tokens are unique", first.token);
      this.claims.set(first.token, outcome.grants);
      this.claimOffsets.set(first.token, this.model.wallOffset);
      this.limitChecker.claimed(outcome.grants);
      this.breakerChecker.claimed(outcome.grants);
    } else if (outcome.kind === "settled" && op.kind === "settle") {
      this.workers.add(op.worker);
      this.limitChecker.released(op.items.filter((item) => item.op === "release"));
      this.settles.set(op.worker, { index, outcome });
      this.breakerChecker.settled(op.items, outcome);
    } else if (op.kind === "cancel" && outcome.kind === "canceled") {
      listOf(this.cancels, formatName(op)).push({ index, outcome: outcome.code });
    } else if (outcome.kind === "limitSet" || outcome.kind === "queueSet") {
      this.limitChecker.changed();
      this.breakerChecker.changed();
    } else if (op.kind === "purge") {
      for (const id of op.ids) if (!this.model.task(id)) this.purged.add(formatName(id));
    }
  }

  private recordCreate(index: number, groups: readonly GroupSpec[], created: Created): void {
    let item = 0;
    for (const group of groups) {
      for (const [i, spec] of group.tasks.entries()) {
        const name = nameInGroup(group, i);
        const code = created.codes[item] as number;
        const runAt = created.runAt?.[item] ?? 0;
        item++;
        if (code === 0) {
          this.payloads.set(formatName(name), spec.payload);
          this.createdAt.set(formatName(name), created.createdAt);
        }
        const queue = this.task(name)?.block.queue.name;
        const payload = this.payloads.get(formatName(name));
        const outcome = { code, createdAt: created.createdAt, runAt, queue, payload };
        listOf(this.creates, formatName(name)).push({ index, outcome });
      }
    }
  }

  /**
   * Returns the unfinished tasks in any order, which is much cheaper than the model's sorted list.
   */
  pending(): ModelTask[] {
    const pending: ModelTask[] = [];
    for (const { tasks } of this.model.blocks.values()) {
      for (const task of tasks) if (isPending(task.state)) pending.push(task);
    }
    return pending;
  }

  task(name: TaskName): ModelTask | undefined {
    return this.model.task(name);
  }

  idOf({ key, offset }: TaskName): Buffer {
    const id = Buffer.alloc(16);
    writeTaskId(Buffer.from(key, "latin1"), offset, this.shard, this.shardCount, id);
    return id;
  }

  /** Records the states of a task from now on, until the watch is released. */
  watch(name: TaskName): Watch {
    const watch = new Watch(() => formatTask(this.model, this.model.task(name)));
    this.watches.add(watch);
    return watch;
  }

  unwatch(watch: Watch): void {
    this.watches.delete(watch);
  }
}

/** The formatted states that a task had while it was watched, oldest first. */
export class Watch {
  readonly texts: string[];
  private readonly read: () => string;

  constructor(read: () => string) {
    this.read = read;
    this.texts = [read()];
  }

  sample(): void {
    const text = this.read();
    if (text !== this.texts.at(-1)) this.texts.push(text);
  }
}

const stateNames = Object.keys(taskState);

/** Formats a task as a client would read it; "none" if it does not exist. */
export function formatTask(model: Model, task: ModelTask | undefined): string {
  if (!task || task.state === taskState.removed) return "none";
  const dueAt = task.follows.due ? task.due + model.wallOffset : model.wall(task.due);
  const isLeased = task.state === taskState.leased;
  return [
    stateNames[task.state],
    task.attempts,
    task.max,
    task.worker,
    isLeased ? task.token : 0,
    isLeased ? model.wall(task.due) : 0,
    task.state === taskState.delayed ? dueAt : 0,
    model.wall(task.updated),
    task.block.queue.name,
    task.priority,
  ].join(" ");
}

function isPending(state: number): boolean {
  return state === taskState.delayed || state === taskState.ready || state === taskState.leased;
}

export function formatName(name: TaskName): string {
  return `${Buffer.from(name.key, "latin1").toString("hex")}.${name.offset}`;
}

function listOf<T>(lists: Map<string, T[]>, key: string): T[] {
  let list = lists.get(key);
  if (!list) {
    list = [];
    lists.set(key, list);
  }
  return list;
}
