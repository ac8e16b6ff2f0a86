/**
 * The registry of replicated commands: the queue's own modules plus those of the features
 * (module.ts). server/node/features.ts builds it once, and passes it down to shards, routers and tools.
 */

import { assert } from "../../common/base/assert.ts";
import { firstFeatureLevel, newestFeatureLevel } from "../../common/base/feature-level.ts";
import {
  type ClaimCommand,
  type ClaimResult,
  type CreateCommand,
  type CreateResult,
  directKinds,
  type ExpireCommand,
  type ExpireResult,
  type SettleCommand,
  type SettleResult,
} from "./command.ts";
import { adminModule } from "./commands/admin.ts";
import { closedQueuesModule } from "./commands/closed-queues.ts";
import { createdCodec } from "./commands/create.ts";
import { deadLetterModule } from "./commands/dead-letters.ts";
import { displacingTenantsModule } from "./commands/displacing-tenants.ts";
import { dropIdleQueuesModule } from "./commands/drop-idle-queues.ts";
import { queueSettingsModule } from "./commands/queue-settings.ts";
import { rescheduleModule } from "./commands/reschedule.ts";
import { retryModule } from "./commands/retry.ts";
import { settingsModule } from "./commands/settings.ts";
import { createSettingsLogModule } from "./commands/settings-log.ts";
import { settledCodec } from "./commands/settle.ts";
import { sharedSlotsModule } from "./commands/shared-slots.ts";
import { taskHomesModule } from "./commands/task-homes.ts";
import { timeAnchorModule } from "./commands/time-anchor.ts";
import { timedPauseModule } from "./commands/timed-pause.ts";
import { updateModule } from "./commands/update.ts";
import { wallClockModule } from "./commands/wall-clock.ts";
import type { LimiterHost, Limiters } from "./limiters.ts";
import type { CommandType, FollowUp, QueueModule, ResultCodec, RowType } from "./module.ts";
import { isPool, type Pool, queuePool } from "./pools.ts";
import { progressPool } from "./state/activity.ts";
import { prefixes } from "./state/keys.ts";
import { State } from "./state/state.ts";
import type { RowOwner } from "./state/stored-bytes.ts";

const coreModules = [
  adminModule,
  timedPauseModule,
  closedQueuesModule,
  deadLetterModule,
  queueSettingsModule,
  retryModule,
  settingsModule,
  rescheduleModule,
  updateModule,
  dropIdleQueuesModule,
  timeAnchorModule,
  wallClockModule,
  sharedSlotsModule,
  displacingTenantsModule,
  taskHomesModule,
] as const;

/**
 * The modules whose commands and results make up `Command` and `CommandResult`. A feature adds
 * its module by declaration merging, in the file that defines the module:
 *
 *     declare module "../../queue/registry.ts" {
 *       interface RegisteredModules {
 *         reminders: typeof remindersModule;
 *       }
 *     }
 */
export interface RegisteredModules {
  core: (typeof coreModules)[number];
  settingsLog: ReturnType<typeof createSettingsLogModule>;
}

type RegisteredType = RegisteredModules[keyof RegisteredModules]["commands"][number];
type CommandIn<T> = T extends { decode(input: never): infer C } ? C : never;
type ResultIn<T> = T extends { apply(...args: never): infer R } ? R : never;

interface DirectResults {
  create: CreateResult;
  claim: ClaimResult;
  settle: SettleResult;
  expire: ExpireResult;
}

/** Any command in the log. */
export type Command =
  CreateCommand | ClaimCommand | SettleCommand | ExpireCommand | CommandIn<RegisteredType>;

/** A command that is admitted as a whole. The groups of a create are admitted one by one. */
export type NonCreateCommand = Exclude<Command, CreateCommand>;

export type CommandResult = DirectResults[keyof DirectResults] | ResultIn<RegisteredType>;

/** The result that applying the command `C` returns. */
export type ResultOf<C extends Command> =
  | DirectResults[C["kind"] & keyof DirectResults]
  | ResultIn<Extract<RegisteredType, { readonly kind: C["kind"] }>>;

function poolsOf({ rows = [], commands }: QueueModule): Pool[] {
  const pools = rows.flatMap((row) => {
    if (!row.load) return [];
    assert(row.memory !== undefined, "rows that are loaded declare their memory", row.prefix);
    return isPool(row.memory) ? [row.memory] : [];
  });
  const isChecked = pools.length === 0 || commands.some(({ growth }) => growth);
  assert(isChecked, "a command of a module with a pool declares its growth", pools[0]?.name ?? "");
  return pools;
}

const fixedRules = new Set(["settle", "always", "leader"]);

/** Looks up command types, result codecs and row types. Immutable. */
export class ModuleRegistry {
  /** In the order in which their rows are loaded and their leader jobs are polled. */
  readonly modules: readonly QueueModule[];
  readonly rows: readonly RowType[];
  /** The pools that the rows are charged to. */
  readonly pools: readonly Pool[];
  /** By row prefix. */
  readonly followUps: ReadonlyMap<string, FollowUp>;
  /** The newest feature level whose commands and rows these modules read. */
  readonly newestLevel: number;
  /** By the code of a row prefix. */
  private readonly rowOwners: RowOwner[] = [];
  private readonly byKind = new Map<string, CommandType>();
  private readonly byNumber: CommandType[] = [];
  private readonly createLimiters: (host: LimiterHost) => Limiters;

  constructor(featureModules: readonly QueueModule[], newestLevel = newestFeatureLevel) {
    this.newestLevel = newestLevel;
    const settingsLog = createSettingsLogModule((number) => this.commandTypeByNumber(number));
    const modules: readonly QueueModule[] = [...coreModules, settingsLog, ...featureModules];
    this.modules = modules;
    this.rows = modules.flatMap(({ rows = [] }) => rows);
    this.pools = [...new Set([queuePool, progressPool, ...modules.flatMap(poolsOf)])];
    const names = new Set(this.pools.map(({ name }) => name));
    assert(names.size === this.pools.length, "pool names are unique");
    const followUps = modules.flatMap(({ followUp }) => followUp ?? []);
    this.followUps = new Map(followUps.map((followUp) => [followUp.prefix, followUp]));
    const direct: readonly number[] = Object.values(directKinds);
    for (const type of modules.flatMap(({ commands }) => commands)) {
      assert(!this.byKind.has(type.kind), "command kinds are unique", type.kind);
      const isDeclared = typeof type.admission === "function" || fixedRules.has(type.admission);
      assert(isDeclared, "a command declares its admission", type.kind);
      const isFree = !this.byNumber[type.number] && !direct.includes(type.number);
      assert(isFree, "command numbers are unique", type.kind, type.number);
      this.byKind.set(type.kind, type);
      this.byNumber[type.number] = type;
    }
    for (const { admission } of modules.flatMap(({ leaderJob }) => leaderJob ?? [])) {
      assert(admission === "create" || admission === "settle", "a job declares its admission");
    }
    const taken = new Set<string>(Object.values(prefixes));
    for (const { prefix, storage, load } of this.rows) {
      assert(prefix.length === 1 && !taken.has(prefix), "row prefixes are unique", prefix);
      taken.add(prefix);
      assert(!!load || storage !== undefined, "rows on disk declare their storage", prefix);
      if (typeof storage === "function") this.rowOwners[prefix.charCodeAt(0)] = storage;
    }
    const [factory, ...others] = modules.flatMap(({ createLimiters }) => createLimiters ?? []);
    assert(factory !== undefined && others.length === 0, "exactly one module provides limiters");
    this.createLimiters = factory;
  }

  /** Creates a shard's state. @param isEmpty - true for a new shard, whose store has no rows */
  createState(isEmpty: boolean): State {
    const state = new State(isEmpty, this.createLimiters);
    state.stored.owners = this.rowOwners;
    state.guards = this.modules
      .flatMap(({ guard }) => guard ?? [])
      .sort((a, b) => Number(a.isJoint ?? false) - Number(b.isJoint ?? false));
    state.settingsHooks = this.modules.flatMap(({ settingsChanged }) => settingsChanged ?? []);
    state.tokenHooks = this.modules.flatMap(({ tokensOvertaken }) => tokensOvertaken ?? []);
    state.taskSources = this.modules.flatMap(({ taskSources }) => taskSources ?? []);
    state.observers = this.modules.flatMap(({ createObserver }) => createObserver?.(state) ?? []);
    state.wallPositions = this.modules.flatMap(({ wallPositions }) => wallPositions ?? []);
    for (const { createHolds, createAttachments, createOwners, createTaskIndex } of this.modules) {
      state.holds = createHolds?.(state) ?? state.holds;
      const owners = createOwners?.(state);
      if (owners) state.owners.set(owners.kind, owners);
      if (owners?.heldQueues) state.heldQueues.push(owners.heldQueues);
      state.index = createTaskIndex?.(state) ?? state.index;
      state.attachments = createAttachments?.(state) ?? state.attachments;
    }
    return state;
  }

  /** Returns undefined for the direct commands: create, claim, settle and expire. */
  commandType(kind: string): CommandType | undefined {
    return this.byKind.get(kind);
  }

  /** Returns undefined if this version knows no command with this number in the log. */
  commandTypeByNumber(number: number): CommandType | undefined {
    return this.byNumber[number];
  }

  /** Returns the codec of a command's result. Claims and expiries have none. */
  resultCodecOf({ kind }: Command): ResultCodec {
    if (kind === "create") return createdCodec;
    if (kind === "settle") return settledCodec;
    const type = this.byKind.get(kind);
    assert(type !== undefined, "the result has a codec", kind);
    return type.result;
  }

  /** Returns the lowest cluster feature level at which the command may be logged. */
  levelOf(command: Command): number {
    return this.byKind.get(command.kind)?.level ?? firstFeatureLevel;
  }

  /** Returns the command as the leader logs it; see `CommandType.stamp`. */
  stamp(command: Command, clock: { wallMs(): number }): Command {
    return (this.byKind.get(command.kind)?.stamp?.(command, clock.wallMs()) ?? command) as Command;
  }
}
