/**
 * The queue's commands as plain data for tests, without bytes. `toCommand` encodes them as the
 * router would; `toOutcome` makes a command's result comparable.
 */

import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import type { TaskFields } from "../../../../src/common/base/task/fields.ts";
import { blockKeyBytes, taskIdBytes, writeTaskId } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import type { QueueSettings } from "../../../../src/common/base/task/queue-settings.ts";
import {
  type UniqueOutcome,
  type UniqueRule,
  uniqueOutcomes,
} from "../../../../src/common/base/task/unique.ts";
import {
  anyFinishTime,
  type ChangeCountResult,
  type CreateGroup,
  type OptionalSettleColumns,
  type RetryCommandResult,
  type Settings,
} from "../../../../src/engine/queue/command.ts";
import type { CopyDeadLettersCommand } from "../../../../src/engine/queue/commands/dead-letters.ts";
import type { SettingsLogResult } from "../../../../src/engine/queue/commands/settings-log.ts";
import { SettleGroupWriter } from "../../../../src/engine/queue/commands/settle-groups.ts";
import type { Command, CommandResult } from "../../../../src/engine/queue/registry.ts";
import { taskState } from "../../../../src/engine/queue/state/block.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";
import type { MoveBreakerCommand } from "../../../../src/server/features/breakers/commands.ts";
import type {
  AllocateKeysCommand,
  SetKeyAllocationsCommand,
} from "../../../../src/server/features/limits/allocation/key-commands.ts";
import type {
  AdvanceKeysCommand,
  SkipHeadCommand,
  SkipHeadResult,
} from "../../../../src/server/features/ordering/commands.ts";
import type { AppendOutputCommand } from "../../../../src/server/features/output/commands.ts";
import type {
  ChangeScheduleCommand,
  MoveSchedulesCommand,
  ScheduleResult,
  SetScheduleCommand,
} from "../../../../src/server/features/schedules/commands.ts";
import type {
  RequestRunsCommand,
  RequestRunsResult,
  StartWaitingRunsCommand,
} from "../../../../src/server/features/schedules/manual-runs.ts";
import type { EndBatchWaitsCommand } from "../../../../src/server/features/steps/batch-waits.ts";
import type {
  ChangeStepsCommand,
  ContinueStepsCommand,
  DeliverStepItemsCommand,
  RetryTaskCommand,
  SignalTaskCommand,
  StepActionResult,
  StepsChangedResult,
  TrimStepOutboxCommand,
} from "../../../../src/server/features/steps/commands.ts";
import type {
  ClaimInQueueCommand,
  RequestResult,
  TransactCommand,
} from "../../../../src/server/features/transactions/commands.ts";
import { withUniqueOptions } from "../../../../src/server/features/unique/commands.ts";
import type {
  EndSubscriptionsCommand,
  SubscribeCommand,
  SubscribeResult,
} from "../../../../src/server/features/webhooks/subscription-commands.ts";
import type {
  ChangeWorkflowCommand,
  CreateWorkflowCommand,
  ExtendWorkflowCommand,
  WorkflowResult,
} from "../../../../src/server/features/workflows/commands.ts";

/** Commands that are already plain data. */
export type ScheduleOp =
  SetScheduleCommand | ChangeScheduleCommand | RequestRunsCommand | MoveSchedulesCommand;
export type ScheduleOutcome = ScheduleResult;

export interface TaskSpec {
  /** For the model: its `max` applies only if its queue has none. */
  readonly isCopy?: true;
  readonly payload: string;
  readonly max: number;
  readonly delayMs: number;
  readonly runAtMs: number;
  /** The size of its record, if that has more fields than these. */
  readonly size?: number;
  /** The JSON text of its attributes. */
  readonly attributes?: string | undefined;
  readonly fairnessKey?: string | undefined;
}

/** New tasks with the same queue, priority and rules. */
export interface GroupSpec {
  readonly queue: string;
  readonly priority: number;
  /** The key of their block, or the concatenated ids of keyed tasks. */
  readonly key: string;
  /** Whether a client chose the key. By default, that holds for keyed tasks only. */
  readonly isRepeatable?: boolean;
  readonly tasks: readonly TaskSpec[];
  /** A `fairnessKey` among them is that of the tasks that have none of their own. */
  readonly rules?: TaskFields;
}

/** A create of one unique task. */
interface CreateUniqueOp {
  readonly kind: "createUnique";
  readonly tenant: string;
  readonly queue: string;
  readonly priority: number;
  readonly rule: UniqueRule;
  readonly task: TaskSpec;
  readonly rules: Buffer | null;
  /** The id that the client chose, or null. */
  readonly key: string | null;
}

interface UniqueCreated {
  readonly kind: "unique";
  readonly code: number;
  readonly outcome: UniqueOutcome | undefined;
  /** The id of the task that holds the unique key. */
  readonly key: string;
}

/** The address that a task's id names. */
export interface TaskName {
  /** The block key, or the id of a keyed task, as a latin1 string. */
  readonly key: string;
  readonly offset: number;
}

export type SettleOp =
  "complete" | "fail" | "nack" | "postpone" | "abandon" | "release" | "heartbeat";

export interface SettleItem extends TaskName {
  readonly op: SettleOp;
  readonly token: number;
  /**
   * nack, postpone: the delay, -1 = by the retry policy; heartbeat: the extension, 0 = as in the
   * claim.
   */
  readonly ms: number;
  /** complete, fail: the result. */
  readonly result: string | null;
  /** fail: the error; nack, postpone: the reason. */
  readonly error: string;
}

export interface SettleItems extends OptionalSettleColumns {
  readonly tenant: string;
  readonly worker: string;
  readonly items: readonly SettleItem[];
}

/** Commands that are plain data already. */
export type ElectionOp = Extract<
  Command,
  {
    readonly kind:
      | "anchorTime"
      | "campaign"
      | "resign"
      | "depose"
      | "endTerms"
      | "notify"
      | "settleNotifications"
      | "retryNotifications";
  }
>;

/** The same for ownership groups. */
export type OwnershipOp = Extract<
  Command,
  {
    readonly kind:
      | "renewOwners"
      | "releaseResources"
      | "leaveGroup"
      | "editResources"
      | "endOwners";
  }
>;

/** The same for workflows. */
export type WorkflowOp = CreateWorkflowCommand | ExtendWorkflowCommand | ChangeWorkflowCommand;

/** The same for limits. */
export type LimitOp = Extract<
  Command,
  {
    readonly kind:
      | "setLimit"
      | "setLimitKey"
      | "openLimits"
      | "setAllocation"
      | "endRecount"
      | "allocatePermits"
      | "stopSaving";
  }
>;

/** The same for the settings log. */
export type SettingsLogOp = Extract<
  Command,
  { readonly kind: "publishChange" | "adoptChanges" | "trimChanges" }
>;

/** The tasks of a retry or a purge. By default they are the failed ones, for any reason. */
export interface SelectedTasks {
  readonly tenant: string;
  readonly queue: string;
  readonly ids: readonly TaskName[];
  readonly states?: number;
  readonly failureReason?: number;
}

export type Op =
  | Extract<
      Command,
      { readonly kind: "setWallClock" | "repairClock" | "setSlots" | "markDisplacing" }
    >
  | Extract<Command, { readonly kind: "setPlacement" | "publishDefinitions" | "changeDefinition" }>
  | Extract<Command, { readonly kind: "setPendingSettings" | "exceedToken" }>
  | SettingsLogOp
  | WorkflowOp
  | ChangeStepsCommand
  | SignalTaskCommand
  | AppendOutputCommand
  | RetryTaskCommand
  | DeliverStepItemsCommand
  | TrimStepOutboxCommand
  | EndBatchWaitsCommand
  | ContinueStepsCommand
  | TransactCommand
  | ClaimInQueueCommand
  | Extract<
      Command,
      { readonly kind: "sweepEvents" | "expireValues" | "sweepValues" | "moveRepeats" }
    >
  | CreateUniqueOp
  | Extract<Command, { readonly kind: `${string}Batch` | "raiseBatchRevision" | "acceptBatchLoss" }>
  | LimitOp
  | ElectionOp
  | OwnershipOp
  | ({ readonly kind: "create"; readonly tenant: string } & GroupSpec)
  | {
      readonly kind: "createGroups";
      readonly tenant: string;
      readonly groups: readonly GroupSpec[];
    }
  | {
      readonly kind: "claim";
      readonly tenant: string;
      readonly queues: readonly string[] | null;
      readonly count: number;
      readonly bytesMax: number;
      readonly leaseMs: number;
      readonly worker: string;
      /** The worker gave no lease length. */
      readonly usesDefaultLease?: boolean;
      readonly leavesSuspects?: boolean | undefined;
      readonly skippedKeys?: readonly string[] | undefined;
      readonly freeSlots?: number | undefined;
    }
  | ({ readonly kind: "settle" } & SettleItems)
  | ({ readonly kind: "cancel"; readonly tenant: string } & TaskName)
  | { readonly kind: "expire"; readonly limit: number }
  | ({ readonly kind: "retry"; readonly fromMs?: number; readonly toMs?: number } & SelectedTasks)
  | ({ readonly kind: "purge" } & SelectedTasks)
  | {
      readonly kind: "pause";
      readonly tenant: string;
      readonly queue: string;
      readonly paused: boolean;
      readonly forMs?: number;
    }
  | { readonly kind: "endPauses" }
  | {
      readonly kind: "closeQueue";
      readonly tenant: string;
      readonly queue: string;
      readonly closed: boolean;
    }
  | {
      readonly kind: "reschedule";
      readonly tenant: string;
      readonly queue: string;
      readonly ids: readonly TaskName[];
      readonly atMs: number;
    }
  | {
      readonly kind: "setPriority";
      readonly tenant: string;
      readonly queue: string;
      readonly ids: readonly TaskName[];
      readonly priority: number;
    }
  | {
      readonly kind: "setQueue";
      readonly tenant: string;
      readonly queue: string;
      readonly settings: QueueSettings | null;
    }
  | { readonly kind: "configure"; readonly settings: Settings }
  | CopyDeadLettersCommand
  | AdvanceKeysCommand
  | Extract<Command, { readonly kind: "loadOrderedKeys" | "wakeKeys" | "evictPools" | "parkKeys" }>
  | Extract<Command, { readonly kind: "trimFinished" | "updateTask" | "adoptTasks" }>
  | SkipHeadCommand
  | SubscribeCommand
  | EndSubscriptionsCommand
  | MoveBreakerCommand
  | AllocateKeysCommand
  | SetKeyAllocationsCommand
  | { readonly kind: "raiseTokens" }
  | { readonly kind: "raiseLevel"; readonly level: number }
  | { readonly kind: "dropQueues"; readonly ids: readonly number[] }
  | StartWaitingRunsCommand
  | ScheduleOp;

/** A granted task, in the order of the result. */
export interface Grant extends TaskName {
  readonly attempt: number;
  readonly token: number;
  readonly until: number;
}

export type ElectionOutcome = Extract<
  CommandResult,
  { readonly kind: "campaigned" | "elections" | "notified" | "done" }
>;

export type OwnershipOutcome = Extract<CommandResult, { readonly kind: "holdings" | "resources" }>;

export type Outcome =
  | Extract<CommandResult, { readonly kind: "placementSet" | "taskUpdated" | "outputAppended" }>
  | WorkflowResult
  | StepsChangedResult
  | StepActionResult
  | RequestResult
  | UniqueCreated
  | Extract<CommandResult, { readonly kind: "batchChanged" }>
  | SkipHeadResult
  | SubscribeResult
  | ElectionOutcome
  | OwnershipOutcome
  | {
      readonly kind: "created";
      /** By task: 0, `taskExists` or the number of an error code. */
      readonly codes: readonly number[];
      readonly createdAt: number;
      readonly runAt: readonly number[] | null;
    }
  | { readonly kind: "claimed"; readonly grants: readonly Grant[] }
  | {
      readonly kind: "settled";
      readonly items: readonly { code: number; time: number; ending: number }[];
    }
  | {
      readonly kind: "canceled";
      readonly code: number;
      readonly token: number;
      readonly worker: string;
    }
  | { readonly kind: "expired"; readonly count: number; readonly more: boolean }
  | RetryCommandResult
  | ChangeCountResult
  | { readonly kind: "purged"; readonly count: number }
  | { readonly kind: "paused"; readonly paused: boolean }
  | SettingsLogResult
  | { readonly kind: "queueSet"; readonly code: number }
  | { readonly kind: "queueClosed" }
  | { readonly kind: "limitSet"; readonly code: number }
  | RequestRunsResult
  | ScheduleOutcome;

/**
 * Returns the key of a test's n-th block, or the id of its n-th keyed task, 0 ≤ n < 4096. The keys
 * are valid, and do not sort by n.
 */
export function blockKeyOf(n: number, keyed: boolean): string {
  const bytes = Buffer.alloc(keyed ? 16 : 14, 0xa5);
  bytes.writeUIntBE((n * 37) % 4096, 0, 6);
  bytes[6] = keyed ? 0x80 : 0x70;
  bytes[8] = 0x80;
  return bytes.toString("latin1");
}

export function taskIdOf(task: TaskName): Buffer {
  const id = Buffer.alloc(taskIdBytes);
  writeTaskId(Buffer.from(task.key, "latin1"), task.offset, 0, 1, id);
  return id;
}

export function recordsOf(tasks: readonly TaskSpec[]): Buffer {
  const out = new ByteWriter(256);
  for (const { payload, max, delayMs, runAtMs, attributes = "", fairnessKey = "" } of tasks) {
    const bytes = Buffer.from(payload);
    const metadata = encodeMetadata({ attributes, fairnessKey });
    const record = { maxAttempts: max, delayMs, runAtMs, metadata };
    encodeTaskRecord(out, record, bytes, 0, bytes.length);
  }
  return out.finish();
}

export function toCommand(op: Op): Command {
  switch (op.kind) {
    case "create":
      return createCommand(op.tenant, [op]);
    case "createGroups":
      return createCommand(op.tenant, op.groups);
    case "createUnique": {
      const { tenant, queue, priority, rule, key } = op;
      const group = {
        ...toGroup(tenant, { queue, priority, key: key ?? "", tasks: [op.task] }),
        isRepeatable: key !== null,
        rules: withUniqueOptions(op.rules, rule),
        ownerIds: [rule.key],
      };
      return { kind: "create", tenant, count: 1, groups: [group] };
    }
    case "claim": {
      const { worker: workerId, ...command } = op;
      return { ...command, workerId };
    }
    case "settle": {
      const { worker, items, ...rest } = op;
      return { ...rest, workerId: worker, count: items.length, groups: groupsOf(items) };
    }
    case "cancel":
      return { kind: "cancel", tenant: op.tenant, blockKey: op.key, offset: op.offset };
    case "retry":
      return { ...anyFailure, ...anyFinishTime, ...op, ids: Buffer.concat(op.ids.map(taskIdOf)) };
    case "purge":
      return { ...anyFailure, ...op, ids: Buffer.concat(op.ids.map(taskIdOf)) };
    case "reschedule":
      return { ...op, wakes: false, ids: Buffer.concat(op.ids.map(taskIdOf)) };
    case "setPriority":
      return { ...op, ids: Buffer.concat(op.ids.map(taskIdOf)) };
    default:
      return op;
  }
}

/** Moves the fairness key from a group's rules to its tasks. */
export function withTaskKeys(group: GroupSpec): GroupSpec {
  const { fairnessKey, ...rules } = group.rules ?? {};
  if (fairnessKey === undefined) return group;
  return { ...group, rules, tasks: group.tasks.map((task) => ({ fairnessKey, ...task })) };
}

export function toGroup(tenant: string, given: GroupSpec): CreateGroup {
  const spec = withTaskKeys(given);
  return {
    tenant,
    queue: spec.queue,
    priority: spec.priority,
    key: Buffer.from(spec.key, "latin1"),
    isRepeatable: isRepeatable(spec),
    count: spec.tasks.length,
    records: recordsOf(spec.tasks),
    rules: spec.rules ? encodeMetadata(spec.rules) : null,
  };
}

function createCommand(tenant: string, specs: readonly GroupSpec[]): Command {
  const groups = specs.map((spec) => toGroup(tenant, spec));
  const count = groups.reduce((sum, group) => sum + group.count, 0);
  return { kind: "create", tenant, count, groups };
}

export function isRepeatable(group: GroupSpec): boolean {
  return group.isRepeatable ?? group.key.length !== blockKeyBytes;
}

const anyFailure = { states: 1 << taskState.failed, failureReason: 0 };

function groupsOf(items: readonly SettleItem[]): Buffer {
  const out = new SettleGroupWriter();
  for (const item of items) {
    const id = taskIdOf(item);
    const { token } = item;
    const result = item.result === null ? null : Buffer.from(item.result);
    const error = Buffer.from(item.error);
    if (item.op === "complete") out.complete(id, 0, token, result);
    else if (item.op === "fail") out.fail(id, 0, token, error, result);
    else if (item.op === "nack") out.nack(id, 0, token, item.ms, error);
    else if (item.op === "postpone") out.postpone(id, 0, token, item.ms, error);
    else if (item.op === "heartbeat") out.heartbeat(id, 0, token, item.ms);
    else out[item.op](id, 0, token);
  }
  return out.finish();
}

export function toOutcome(result: CommandResult): Outcome {
  switch (result.kind) {
    case "created": {
      const { kind, codes, createdAt, runAt, decisions } = result;
      if (decisions) {
        const outcome = uniqueOutcomes[(decisions.outcomes[0] as number) - 1];
        const key = decisions.ids.toString("latin1");
        return { kind: "unique", code: codes[0] as number, outcome, key };
      }
      return { kind, codes: [...codes], createdAt, runAt: runAt && [...runAt] };
    }
    case "claimed": {
      const grants: Grant[] = [];
      for (const { block, offsets, attempts, leaseToken, leaseUntil } of result.grants) {
        offsets.forEach((place, i) => {
          const { blockKey: key, offset } = block.addressOf(place);
          const attempt = attempts[i] as number;
          grants.push({ key, offset, attempt, token: leaseToken, until: leaseUntil });
        });
      }
      return { kind: "claimed", grants };
    }
    case "settled": {
      const { codes, times, endings } = result;
      const items = [...codes].map((code, i) => ({
        code,
        time: times[i] as number,
        ending: endings[i] as number,
      }));
      return { kind: "settled", items };
    }
    case "canceled":
      return {
        kind: "canceled",
        code: result.code,
        token: result.leaseToken,
        worker: result.workerId,
      };
    default:
      return result;
  }
}
