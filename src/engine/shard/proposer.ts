/**
 * Batches the commands that arrive during the previous write into one log entry. It also assigns
 * task ids: creates for the same queue and priority share a block, in arrival order, even if they
 * come from different senders.
 *
 * Each tenant has its own backlog, and entries are filled by deficit round robin, so one tenant's
 * flood does not delay the others. A heavy tenant may also be paused (common/base/fair-scheduler.ts).
 */

import { constants } from "../../common/base/constants/index.ts";
import { defaultTenantQuotas, type TenantQuotas } from "../../common/base/constants/tenancy.ts";
import { errorCodes, QueueError } from "../../common/base/errors.ts";
import type { TimeShares } from "../../common/base/fair-scheduler.ts";
import { type BlockKeySource, blockKeyBytes, taskIdBytes } from "../../common/base/task/id.ts";
import {
  type ClaimCommand,
  type CreateResult,
  type NewTasks,
  taskExists,
} from "../queue/command.ts";
import { commandOverheadBytes, EntryWriter } from "../queue/command-codec.ts";
import type { Command, CommandResult, ModuleRegistry } from "../queue/registry.ts";
import { RecordCursor } from "../queue/state/task-record.ts";

/** New tasks of one sender, one queue, one priority and one fairness key. */
export interface CreateDraft extends NewTasks {
  /** Reports the result. `firstOffset` is the offset of the draft's first task in the block. */
  done(result: CreateResult, blockKey: Buffer, firstOffset: number): void;
  failed(error: QueueError): void;
}

/** Receives a command's result on the node that proposed it. Must not throw. */
export interface CommandCallback {
  done(result: CommandResult): void;
  /** The command was not logged, or its outcome is unknown (unknown_outcome). */
  failed(error: QueueError): void;
}

/** For commands without a waiting caller. */
export const noopCallback: CommandCallback = { done: () => undefined, failed: () => undefined };

/** An entry that is ready to be proposed, with one callback per command. */
export interface ProposedEntry {
  readonly data: Buffer;
  readonly callbacks: readonly CommandCallback[];
  /** The estimated cost of applying it (`constants.entryWeight`). */
  readonly weight: number;
}

/** Returns the name under which new tasks look for others that can share their block. */
export function draftName(queue: string, priority: number, rules?: Buffer | null): string {
  return `${queue}\0${priority}${rules?.toString("latin1") ?? ""}`;
}

/**
 * Returns the name that drafts with fairness keys use instead. They have only one block to join per
 * queue, so that a task never joins a block that precedes an earlier task of its key.
 */
function fairDraftName(queue: string): string {
  return `${queue}\0\0`;
}

/** The maximum number of commands per tenant that `waitingWork` yields. */
const scannedCommandsMax = 256;

/** The apply time over which the cost of a kind of command is averaged. */
const applyTimeWindowMs = 50;

/** A block under construction: several drafts merged into one create command. */
class BlockDraft implements CommandCallback {
  readonly name: string;
  readonly drafts: CreateDraft[] = [];
  readonly key = Buffer.allocUnsafe(blockKeyBytes);
  count = 0;
  bytes = 0;
  /** The number of key collisions so far. */
  tries = 0;
  private readonly retry: (block: BlockDraft) => void;

  /**
   * @param name - the `draftName` of its tasks
   * @param retry - queues the block again under a new key
   */
  constructor(name: string, retry: (block: BlockDraft) => void) {
    this.name = name;
    this.retry = retry;
  }

  add(draft: CreateDraft): void {
    this.drafts.push(draft);
    this.count += draft.count;
    this.bytes += draft.records.length;
  }

  get tasks(): NewTasks {
    const { tenant, queue, priority, records } = this.drafts[0] as CreateDraft;
    return { tenant, queue, priority, count: this.count, records };
  }

  command(): Command {
    const first = this.drafts[0] as CreateDraft;
    const records =
      this.drafts.length === 1
        ? first.records
        : Buffer.concat(
            this.drafts.map((draft) => draft.records),
            this.bytes,
          );
    const { tenant, queue, priority, rules = null } = first;
    const { key, count } = this;
    const group = { tenant, queue, priority, count, records, rules, key, isRepeatable: false };
    return { kind: "create", tenant, count, groups: [group] };
  }

  done(result: CommandResult): void {
    if (result.kind !== "created") return;
    // A client took the key first.
    const [code] = result.codes;
    if (code === taskExists || code === errorCodes.idempotency_conflict.number) {
      this.retry(this);
      return;
    }
    let offset = 0;
    for (const draft of this.drafts) {
      draft.done(sliceOf(result, offset, draft), this.key, offset);
      offset += draft.count;
    }
  }

  failed(error: QueueError): void {
    for (const draft of this.drafts) draft.failed(error);
  }
}

/** Returns the part of a block's result that belongs to one draft. */
function sliceOf(result: CreateResult, offset: number, draft: CreateDraft): CreateResult {
  if (result.codes.length === draft.count) return result;
  const end = offset + draft.count;
  const { kind, codes, createdAt, runAt } = result;
  return {
    kind,
    codes: codes.slice(offset, end),
    createdAt,
    runAt: runAt?.subarray(offset, end) ?? null,
  };
}

interface QueuedCommand {
  readonly callback: CommandCallback;
  /** Null if the callback is a BlockDraft, which creates its command when the entry is built. */
  readonly command: Command | null;
  readonly bytes: number;
  readonly section: Section;
}

/**
 * The order within an entry: client commands, whose responses need not wait for the rest
 * (applier.ts); internal commands; and claims for the tasks that either of them makes ready.
 */
const sections = { client: 0, internal: 1, claim: 2 } as const;
type Section = (typeof sections)[keyof typeof sections];

/** The estimated size of a command without its body: names, ids and lengths. */
const commandBytes = 400;

/** One tenant's FIFO queue of commands. Internal commands use the tenant "". */
class TenantBacklog {
  readonly tenant: string;
  waiting: QueuedCommand[] = [];
  /** Invariant: waiting[0..head) have been taken into entries. */
  head = 0;
  bytes = 0;
  /** The weight that it may still add in this round; negative after an overdraft. */
  credit = 0;
  /** Whether the next entry leaves it out. */
  isPaused = false;
  /** The number of settles at the end of `waiting` that arrived since the last entry. */
  lastSettles = 0;
  readonly draftBlocks = new Map<string, BlockDraft>();

  constructor(tenant: string) {
    this.tenant = tenant;
  }

  get count(): number {
    return this.waiting.length - this.head;
  }

  add(item: QueuedCommand): void {
    this.waiting.push(item);
    this.bytes += item.bytes;
    this.lastSettles = item.command?.kind === "settle" ? this.lastSettles + 1 : 0;
  }

  /** Drops the taken items once they make up half of the array. */
  dropTaken(): void {
    if (this.head * 2 < this.waiting.length) return;
    this.waiting = this.waiting.slice(this.head);
    this.head = 0;
  }
}

/** An entry under construction. */
interface EntryDraft {
  readonly items: QueuedCommand[];
  bytes: number;
  weight: number;
}

export class Proposer {
  private readonly registry: ModuleRegistry;
  private readonly keys: BlockKeySource;
  private readonly isServing: () => boolean;
  private readonly limits: TenantQuotas;
  /** The backlogs in round-robin order. Invariant: none is empty. */
  private readonly backlogs = new Map<string, TenantBacklog>();
  private waitingBytes = 0;
  private waitingCount = 0;
  /** The last tenant seen, ignoring internal commands. */
  private lastTenant = "";
  /** How many more entries use the smaller weight limit for multi-tenant load. */
  private sharedLeft = 0;
  /** Decaying sums of the apply time and the estimated work of each kind of command. */
  private readonly applyTimes = new Map<Command["kind"], { ms: number; work: number }>();

  /** @param isServing - whether a command added now will be proposed or failed by `failAll` */
  constructor(
    registry: ModuleRegistry,
    keys: BlockKeySource,
    isServing: () => boolean,
    limits: TenantQuotas = defaultTenantQuotas,
  ) {
    this.registry = registry;
    this.keys = keys;
    this.isServing = isServing;
    this.limits = limits;
  }

  /** Whether recent entries had commands of several tenants. */
  get isShared(): boolean {
    return this.sharedLeft > 0;
  }

  get isEmpty(): boolean {
    return this.waitingCount === 0;
  }

  /**
   * Returns whether the tenant may queue `bytes` more; if not, the caller responds `overloaded`.
   * Each tenant has a small guaranteed capacity, even if others have used up the rest.
   */
  hasCapacity(tenant: string, bytes: number): boolean {
    const backlog = this.backlogs.get(tenant);
    const ownBytes = (backlog?.bytes ?? 0) + bytes;
    const ownCount = backlog?.count ?? 0;
    if (ownBytes <= constants.proposerShareBytes && ownCount < constants.proposerShareCommands) {
      return true;
    }
    return this.isWithin(ownCount, ownBytes, 1) && this.isAllWithin(bytes);
  }

  private isAllWithin(bytes: number): boolean {
    return this.isWithin(this.waitingCount, this.waitingBytes + bytes, 2);
  }

  /** An empty backlog accepts one command of any size. */
  private isWithin(count: number, bytes: number, times: number): boolean {
    const { waitingBytes, waitingCommands } = this.limits;
    return count === 0 || (bytes <= times * waitingBytes && count < times * waitingCommands);
  }

  /** Returns the error message for a tenant that has no capacity for `bytes` more. */
  whyFull(tenant: string, bytes: number): string {
    const { waitingBytes, waitingCommands } = this.limits;
    const backlog = this.backlogs.get(tenant);
    const count = backlog?.count ?? 0;
    if (this.isWithin(count, (backlog?.bytes ?? 0) + bytes, 1)) {
      return "too many requests of all tenants are waiting to be written";
    }
    const limit =
      count >= waitingCommands
        ? `${waitingCommands} requests (tenants.waitingCommands)`
        : `${waitingBytes} bytes (tenants.waitingBytes)`;
    return `at most ${limit} of a tenant may be pending: wait for responses before sending more`;
  }

  /** @param isLast - whether the command goes after all others in its entry */
  add(command: Command, bulkBytes: number, callback: CommandCallback, isLast = false): void {
    const tenant = "tenant" in command ? command.tenant : null;
    const section = isLast ? sections.claim : tenant === null ? sections.internal : sections.client;
    const bytes = bulkBytes + commandBytes;
    const backlog = this.backlogOf(tenant ?? "");
    if (command.kind === "create" && backlog.draftBlocks.size > 0) {
      for (const { queue } of command.groups) backlog.draftBlocks.delete(fairDraftName(queue));
    }
    this.push(backlog, { callback, command, bytes, section });
  }

  /**
   * Adds a claim before the settles that have just arrived. A worker sends its results and its next
   * Ready together, and can then run the new tasks while the shard applies the results.
   */
  addBeforeSettles(claim: ClaimCommand, bulkBytes: number, callback: CommandCallback): void {
    const backlog = this.backlogOf(claim.tenant);
    const { waiting, lastSettles } = backlog;
    this.add(claim, bulkBytes, callback);
    const item = waiting.pop() as QueuedCommand;
    waiting.splice(waiting.length - lastSettles, 0, item);
    backlog.lastSettles = lastSettles;
  }

  /** Decides which tenants the next entry leaves out. */
  pause(shares: Pick<TimeShares, "isPaused"> | undefined): void {
    for (const backlog of this.backlogs.values()) {
      backlog.isPaused = shares?.isPaused(backlog.tenant) === true;
    }
  }

  /** Corrects the weight of later commands of the same kind, which depends on the state too. */
  recordApplyTime(command: Command, ms: number): void {
    const sums = this.applyTimes.get(command.kind) ?? { ms: 0, work: 0 };
    this.applyTimes.set(command.kind, sums);
    const kept = Math.max(0, 1 - ms / applyTimeWindowMs);
    sums.ms = sums.ms * kept + ms;
    sums.work = sums.work * kept + workOf(tasksOf(command));
  }

  private weightOf({ command, callback }: QueuedCommand, bytes: number): number {
    const work = workOf(command === null ? (callback as BlockDraft).count : tasksOf(command));
    const sums = this.isShared ? this.applyTimes.get(command?.kind ?? "create") : undefined;
    if (!sums) return bytes + work;
    const ms = (work * sums.ms) / sums.work;
    const measured = (ms / constants.sharedEntryMs) * constants.sharedEntryWeight;
    return Math.max(bytes + work, Math.min(measured, constants.sharedEntryWeight));
  }

  /** Yields the first waiting commands of the wanted tenants, and the internal commands. */
  *waitingWork(isWanted: (tenant: string) => boolean): Iterable<Command | NewTasks> {
    for (const { tenant, waiting, head, isPaused } of this.backlogs.values()) {
      if (isPaused || (tenant !== "" && !isWanted(tenant))) continue;
      const end = Math.min(waiting.length, head + scannedCommandsMax);
      for (let i = head; i < end; i++) {
        const { command, callback } = waiting[i] as QueuedCommand;
        yield command ?? (callback as BlockDraft).tasks;
      }
    }
  }

  private backlogOf(tenant: string): TenantBacklog {
    let backlog = this.backlogs.get(tenant);
    if (!backlog) {
      backlog = new TenantBacklog(tenant);
      this.backlogs.set(tenant, backlog);
    }
    return backlog;
  }

  private push(backlog: TenantBacklog, item: QueuedCommand): void {
    backlog.add(item);
    this.waitingBytes += item.bytes;
    this.waitingCount++;
  }

  addCreate(draft: CreateDraft): void {
    const bytes = draft.records.length;
    const backlog = this.backlogOf(draft.tenant);
    const name = draftName(draft.queue, draft.priority, draft.rules);
    const first = new RecordCursor(draft.records);
    first.next();
    // A claim may need only one task of a block with several keys, so such a block stays small.
    const isFair = first.fairnessKey() !== "";
    const group = isFair ? fairDraftName(draft.queue) : name;
    let block = backlog.draftBlocks.get(group);
    const fits =
      block?.name === name &&
      block.count + draft.count <= (isFair ? constants.keyedBlockTasks : constants.blockTasks) &&
      block.bytes + bytes <= (isFair ? constants.keyedBlockBytes : constants.draftBytes);
    if (!block || !fits) {
      block = new BlockDraft(name, (taken) => this.requeue(taken));
      backlog.draftBlocks.set(group, block);
      this.pushBlock(backlog, block);
    }
    block.add(draft);
    backlog.bytes += bytes;
    this.waitingBytes += bytes;
  }

  /** Queues a block again after its key collided with a client-chosen one. */
  private requeue(block: BlockDraft): void {
    block.tries++;
    if (!this.isServing()) {
      block.failed(new QueueError("no_leader", "leadership was lost", { retryAfterSeconds: 1 }));
    } else if (block.tries > constants.blockKeyAttempts) {
      // This cannot happen by chance: each key has 46 random bits.
      block.failed(new QueueError("internal", "no free id was found"));
    } else {
      this.pushBlock(this.backlogOf((block.drafts[0] as CreateDraft).tenant), block);
    }
  }

  private pushBlock(backlog: TenantBacklog, block: BlockDraft): void {
    const section = sections.client;
    this.push(backlog, { callback: block, command: null, bytes: commandBytes, section });
    backlog.bytes += block.bytes;
    this.waitingBytes += block.bytes;
  }

  /** Builds one entry from the backlogs, round robin. Returns null if all are empty or paused. */
  take(leaderTimeMs: number): ProposedEntry | null {
    if (this.waitingCount === 0) return null;
    this.trackTenants();
    const draft: EntryDraft = { items: [], bytes: 0, weight: 0 };
    let hasInternal = false;
    // A backlog that is reinserted at the end is visited again by this loop.
    for (const backlog of this.backlogs.values()) {
      if (backlog.isPaused) continue;
      const isOnly = this.backlogs.size === 1;
      if (!isOnly) backlog.credit += constants.proposerQuantum;
      hasInternal ||= backlog.tenant === "";
      // The next entry starts with the backlog that did not fit.
      if (!this.fillFrom(backlog, draft, isOnly)) break;
      this.backlogs.delete(backlog.tenant);
      if (backlog.count > 0) this.backlogs.set(backlog.tenant, backlog);
    }
    if (draft.items.length === 0) return null;
    const { bytes } = draft;
    // Each tenant's commands are already in order, and claims do not affect other tenants.
    const items = hasInternal ? draft.items.toSorted((a, b) => a.section - b.section) : draft.items;
    const entry = new EntryWriter(
      this.registry,
      leaderTimeMs,
      bytes + items.length * commandOverheadBytes + 64,
    );
    const callbacks: CommandCallback[] = [];
    for (const { callback, command } of items) {
      entry.add(command ?? this.assignKey(callback as BlockDraft, leaderTimeMs));
      callbacks.push(callback);
    }
    return { data: entry.finish(), callbacks, weight: draft.weight };
  }

  /** Returns false when the entry is full. */
  private fillFrom(backlog: TenantBacklog, draft: EntryDraft, isOnly: boolean): boolean {
    const { items } = draft;
    // A block must not grow after it has been taken.
    backlog.draftBlocks.clear();
    backlog.lastSettles = 0;
    // A backlog's first command is exempt from the smaller multi-tenant limit.
    let weightMax: number = constants.entryWeight;
    while (backlog.count > 0 && (isOnly || backlog.credit > 0)) {
      const item = backlog.waiting[backlog.head] as QueuedCommand;
      const bytes = sizeOf(item);
      const weight = this.weightOf(item, bytes);
      const fits =
        items.length < constants.entryCommands &&
        draft.bytes + bytes <= constants.entryBytes &&
        draft.weight + weight <= weightMax;
      if (items.length > 0 && !fits) return false;
      items.push(item);
      weightMax = this.weightMax;
      backlog.head++;
      backlog.bytes -= bytes;
      this.waitingBytes -= bytes;
      this.waitingCount--;
      draft.bytes += bytes;
      draft.weight += weight;
      if (!isOnly) backlog.credit -= weight;
    }
    backlog.dropTaken();
    return true;
  }

  private assignKey(block: BlockDraft, leaderTimeMs: number): Command {
    this.keys.next(leaderTimeMs, block.key, 0);
    return block.command();
  }

  /** The maximum weight of one entry, and of all proposed but unapplied entries. */
  get weightMax(): number {
    return this.isShared ? constants.sharedEntryWeight : constants.entryWeight;
  }

  private trackTenants(): void {
    if (this.sharedLeft > 0) this.sharedLeft--;
    for (const tenant of this.backlogs.keys()) {
      if (tenant === "" || tenant === this.lastTenant) continue;
      if (this.lastTenant !== "") this.sharedLeft = constants.sharedEntries;
      this.lastTenant = tenant;
    }
  }

  /** Fails all waiting commands. */
  failAll(error: QueueError): void {
    const backlogs = [...this.backlogs.values()];
    this.backlogs.clear();
    this.waitingBytes = 0;
    this.waitingCount = 0;
    for (const { waiting, head } of backlogs) {
      for (const { callback } of waiting.slice(head)) callback.failed(error);
    }
  }
}

function sizeOf(item: QueuedCommand): number {
  return item.command === null ? item.bytes + (item.callback as BlockDraft).bytes : item.bytes;
}

/** Returns the part of a command's weight that does not depend on its size. */
function workOf(tasks: number): number {
  return constants.proposerCommandWeight + tasks * constants.proposerTaskWeight;
}

/** Each further group of a create costs as much as this many tasks. */
const groupTasks = 4;

/** Returns how many tasks a command may touch, which predicts its cost better than its size. */
function tasksOf(command: Command): number {
  switch (command.kind) {
    case "create":
      return command.count + (command.groups.length - 1) * groupTasks;
    case "claim":
    case "settle":
      return command.count;
    case "expire":
      return command.limit;
    case "retry":
    case "purge":
      return command.ids.length / taskIdBytes;
    default:
      return 1;
  }
}
