/** Steps and signals, which are stored in the shard of their task. */
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { OwnerAccess } from "../../router/owner-access.ts";
import { type CommandWith, ignoreQueueError, type ShardClient } from "../../router/shard-client.ts";
import { locateTask } from "../../router/task-reads.ts";
import { changeFlags, type StepChange, stepsHaveChanged } from "./change.ts";
import { needsAdmission, noSuchTask, type StepActionResult } from "./commands.ts";
import { entryKind, entryState, type StepEntry } from "./entry.ts";
import {
  createdChildrenQuery,
  type ListedSteps,
  type LoadedSteps,
  loadStepsQuery,
  noSteps,
  type StepLoad,
  taskStepsQuery,
} from "./queries.ts";
import type { RetryOptions } from "./retry.ts";

/** A tenant, and the queues to which its token is restricted. */
export interface StepCaller {
  readonly tenant: string;
  readonly queues: ReadonlySet<string> | null;
}

/** The items of a request that concern one shard. `index` is an item's position in the request. */
export interface ShardItems {
  readonly changes: IndexedChange[];
  readonly loads: (StepLoad & { readonly index: number })[];
}

interface IndexedChange extends StepChange {
  readonly index: number;
  /** The batch that the change names, if any. */
  readonly batchId?: string | undefined;
}

/** The response to a change that was applied. */
export interface AppliedChange {
  readonly step: StepEntry | null;
  readonly isEnding: boolean;
}

/** The outcome of an item. Undefined stands for a change that has nothing to report. */
export type StepItemOutcome = QueueError | AppliedChange | LoadedSteps | undefined;

export interface NewSignal {
  readonly name: string;
  readonly signalId: string;
  readonly payload: Buffer;
}

const responseFull = new QueueError("overloaded", "the response is full: load these steps again");

export const childIsPending = new QueueError(
  "overloaded",
  "the shard of the child has not created it yet: send the item again",
  { retryAfterSeconds: 1 },
);

/** The errors with which admission rejects what a command would add. */
const admissionCodes = ["rate_limited", "overloaded", "insufficient_storage", "draining"];

export class StepService {
  private readonly shards: ShardClient;

  constructor(shards: ShardClient) {
    this.shards = shards;
  }

  /**
   * Applies each shard's changes in order, and then reads its loads.
   * @param outcomes - receives the outcome of each item, at its index
   * @param wallMs - the time at which the request arrived
   */
  async run(
    caller: StepCaller,
    byShard: ReadonlyMap<number, ShardItems>,
    outcomes: StepItemOutcome[],
    wallMs: number,
  ): Promise<void> {
    const loading = [...byShard.values()].filter(({ loads }) => loads.length > 0).length;
    const runShard = async ([shard, { changes, loads: all }]: [number, ShardItems]) => {
      const checked = caller.queues ? await this.checkBatches(caller, changes, outcomes) : changes;
      await new ChangeSubmitter(this.shards, shard, caller.tenant, outcomes).submit(checked);
      const pending = checked.filter(({ index }) => hasPendingChild(outcomes[index]));
      if (pending.length > 0) await this.awaitChildren(caller, shard, pending, outcomes);
      // An `open` is a change and a load, unless that change has failed or has found no steps.
      const loads = all.filter(({ index }) => {
        const outcome = outcomes[index];
        return outcome === undefined || "isEnding" in outcome;
      });
      if (loads.length === 0) return;
      const bytesMax = constants.listBytes / loading;
      try {
        const args = { ...argsOf(caller), tasks: loads, bytesMax };
        let loaded = await this.shards.query(shard, loadStepsQuery, args);
        if (hasOverdueWait(loaded, wallMs)) {
          // Waits end by replicated time, which only log entries advance.
          const command = { kind: "changeSteps", tenant: caller.tenant, changes: [] } as const;
          await this.shards.submit(shard, command, { bytes: 0 });
          loaded = await this.shards.query(shard, loadStepsQuery, args);
        }
        for (const [i, { index }] of loads.entries()) {
          outcomes[index] = loaded[i]?.error ?? loaded[i] ?? responseFull;
        }
      } catch (error) {
        if (!(error instanceof QueueError)) throw error;
        for (const { index } of loads) outcomes[index] = error;
      }
    };
    await Promise.all([...byShard].map(runShard));
  }

  /** Marks the changes whose batch a restricted token may not read. Leaves out those that are unknown. */
  private async checkBatches(
    { tenant, queues }: StepCaller,
    changes: readonly IndexedChange[],
    outcomes: StepItemOutcome[],
  ): Promise<readonly IndexedChange[]> {
    const ownerOf = ({ batchId: id }: IndexedChange) =>
      id === undefined ? null : ({ kind: "batch", id, field: "batchId" } as const);
    const owners = changes.flatMap((change) => ownerOf(change) ?? []);
    if (owners.length === 0 || queues === null) return changes;
    const access = new OwnerAccess(tenant, queues);
    for (const owner of owners) access.add(owner);
    await access.lookUp(this.shards.routes);
    return changes.flatMap((change) => {
      const error = access.errorOf(ownerOf(change));
      if (error === null) return change;
      if (error.code === "not_found")
        return { ...change, flags: change.flags | changeFlags.isBatchHidden };
      outcomes[change.index] = error;
      return [];
    });
  }

  /** A handler gets the id of its child only once that exists, in whichever shard. */
  private async awaitChildren(
    { tenant }: StepCaller,
    shard: number,
    changes: readonly IndexedChange[],
    outcomes: StepItemOutcome[],
  ): Promise<void> {
    const steps = changes.map(({ blockKey, offset, name }) => ({ blockKey, offset, name }));
    const wait = { waitMs: constants.stepCreationWaitMs };
    const found = await this.shards
      .queryWaiting(shard, createdChildrenQuery, { tenant, steps }, wait)
      .catch(ignoreQueueError);
    for (const [i, { index }] of changes.entries()) {
      const step = found?.[i];
      if (step === undefined || step?.child?.isPending) outcomes[index] = childIsPending;
      else
        outcomes[index] = step ? { ...(outcomes[index] as AppliedChange), step } : stepsHaveChanged;
    }
  }

  /**
   * Returns a task's steps and signals, or only the step `name` with its whole value.
   * @throws QueueError not_found if there is no such task
   */
  async read(caller: StepCaller, id: Buffer, name?: string): Promise<ListedSteps> {
    const { shard, ...address } = locateTask(id, this.shards.routes.shardCount);
    const args = { ...argsOf(caller), ...address, ...(name !== undefined && { name }) };
    const entries = await this.shards.query(shard, taskStepsQuery, args);
    if (entries === null) throw noSuchTask;
    return entries;
  }

  /** Returns whether the task already had a signal with this id. */
  async signal(tenant: string, id: Buffer, signal: NewSignal): Promise<boolean> {
    const { shard, ...address } = locateTask(id, this.shards.routes.shardCount);
    const command = { kind: "signalTask", tenant, ...address, ...signal } as const;
    return (await this.submit(shard, command, signal.payload.length)).isDuplicate;
  }

  async retry(tenant: string, id: Buffer, options: RetryOptions): Promise<void> {
    const { shard, ...address } = locateTask(id, this.shards.routes.shardCount);
    const command = { kind: "retryTask", tenant, ...address, ...options } as const;
    await this.submit(shard, command, 0);
  }

  private async submit(shard: number, command: CommandWith<StepActionResult>, bytes: number) {
    const hasEffect = ({ error, isDuplicate }: StepActionResult) => !error && !isDuplicate;
    const options = { bytes, forward: "ifConcerned", hasEffect } as const;
    const result = await this.shards.submit(shard, command, options);
    if (result.error) throw result.error;
    return result;
  }
}

function hasPendingChild(outcome: StepItemOutcome): boolean {
  return outcome !== undefined && "step" in outcome && outcome.step?.child?.isPending === true;
}

function hasOverdueWait(loaded: readonly LoadedSteps[], wallMs: number): boolean {
  const isOverdue = ({ kind, state, dueMs }: StepEntry) =>
    kind !== entryKind.child && state === entryState.waiting && dueMs > 0 && dueMs <= wallMs;
  return loaded.some(({ steps }) => steps.some(isOverdue));
}

function argsOf({ tenant, queues }: StepCaller) {
  return { tenant, ...(queues && { allowed: [...queues] }) };
}

/** Submits the changes of one request to one shard: usually with a single command. */
class ChangeSubmitter {
  private readonly shards: ShardClient;
  private readonly shard: number;
  private readonly tenant: string;
  private readonly outcomes: StepItemOutcome[];
  private splitsLeft: number = constants.stepAdmissionSplits;

  constructor(shards: ShardClient, shard: number, tenant: string, outcomes: StepItemOutcome[]) {
    this.shards = shards;
    this.shard = shard;
    this.tenant = tenant;
    this.outcomes = outcomes;
  }

  async submit(all: readonly IndexedChange[]): Promise<void> {
    const { tenant, outcomes } = this;
    for (let from = 0, countMax = all.length; from < all.length;) {
      const { changes, bytes } = nextCommand(all, from, countMax);
      try {
        const command = { kind: "changeSteps", tenant, changes } as const;
        const result = await this.shards.submit(this.shard, command, { bytes });
        for (const outcome of result.outcomes) {
          const { index, error, created } = outcome;
          const applied = created > 0 ? { ...noSteps, number: created } : outcome;
          outcomes[(changes[index] as IndexedChange).index] = error ?? applied;
        }
        from += result.count;
        // Changes beyond a command's budget are logged but not applied, so the next one has fewer.
        countMax = 2 * result.count;
      } catch (error) {
        if (!(error instanceof QueueError)) throw error;
        if (error.code !== stepsHaveChanged.code)
          return this.submitAdmissible(all.slice(from), error);
        // An ending task has no allowance for its checkpoint. The round keeps its steps for a replay.
        outcomes[(all[from++] as IndexedChange).index] = { step: null, isEnding: true };
      }
    }
  }

  /** One task's quota or large value must not hold back the changes of other tasks. */
  private async submitAdmissible(changes: readonly IndexedChange[], error: QueueError) {
    const isPartial = admissionCodes.includes(error.code) && changes.some(needsAdmission);
    if (isPartial && changes.length > 1 && this.splitsLeft-- > 0) {
      const half = changes.length >> 1;
      await this.submit(changes.slice(0, half));
      return this.submit(changes.slice(half));
    }
    const others = isPartial ? changes.filter((change) => !needsAdmission(change)) : [];
    for (const change of changes) {
      if (!isPartial || needsAdmission(change)) this.outcomes[change.index] = error;
    }
    return this.submit(others);
  }
}

/** The size of a change in the log, without its name and value. */
const changeOverheadBytes = 32;

function nextCommand(all: readonly IndexedChange[], from: number, countMax: number) {
  let bytes = 0;
  let to = from;
  for (; to < all.length && to - from < countMax; to++) {
    const { name, value } = all[to] as IndexedChange;
    const more = changeOverheadBytes + name.length + value.length;
    if (to > from && bytes + more > constants.stepCommandBytes) break;
    bytes += more;
  }
  return { changes: all.slice(from, to), bytes };
}
