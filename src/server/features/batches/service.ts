/** Creates, changes and reads batches. */

import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { ownerErrorMessages } from "../../../common/base/task/owner.ts";
import { type TaskState, taskStates } from "../../../common/base/task/state.ts";
import { changingHomeMessage } from "../../../engine/queue/commands/task-homes.ts";
import { namedKey } from "../../../engine/queue/named-objects.ts";
import { invalidPriorityMessage, queueClosedMessage } from "../../router/create-batch.ts";
import {
  mergePage,
  type PageBounds,
  pageArgs,
  type ShardClient,
} from "../../router/shard-client.ts";
import type { ShardRouter } from "../../router/shard-router.ts";
import { isUnavailable, type MissingShards } from "../../router/shard-survey.ts";
import type { WaitOptions } from "../../router/watches.ts";
import type { BatchAction, BatchChangeResult, CreateBatchCommand } from "./commands.ts";
import {
  type BatchRecordView,
  type BatchTaskResult,
  batchPageQuery,
  batchResultsQuery,
} from "./queries.ts";
import {
  type BatchSnapshot,
  isRerun,
  laggingShards,
  partsOf,
  readBatches,
  reconcileBatches,
  sumOfParts,
} from "./reconcile.ts";
import { type BatchRecordState, batchTopicPrefix } from "./state.ts";

/** A tenant, and the queues of its token if that is restricted. */
export interface BatchCaller {
  readonly tenant: string;
  readonly allowed?: readonly string[] | undefined;
}

export interface BatchView extends BatchRecordView {
  readonly state: Exclude<BatchRecordState, "deleted">;
  /** The action that has not yet reached all tasks. */
  readonly pending: "cancel" | "retry" | null;
  readonly total: number;
  readonly counts: Readonly<Record<TaskState | "purged", number>>;
}

const errors = {
  not_found: ownerErrorMessages.not_found,
  already_settled: "the batch has already completed",
  precondition_failed: "the batch has not finished: cancel it first, or wait for its tasks",
  batch_closed: "the batch was canceled, by a request or because it was not closed in time",
  overloaded:
    "a deleted batch with this ID still has tasks. Its deletion is in progress, or a task that " +
    "blocked its key in an ordered queue has outlived it: purge that task, or use another ID",
  queue_closed: queueClosedMessage,
  no_leader: changingHomeMessage,
  invalid_argument: invalidPriorityMessage,
};
const hasEffect = ({ isChanged }: BatchChangeResult) => isChanged;

export class BatchService {
  private readonly shards: ShardClient;
  private readonly router: Pick<ShardRouter, "watches" | "admission">;

  constructor(shards: ShardClient, router: BatchService["router"]) {
    this.shards = shards;
    this.router = router;
  }

  /** Resolves once every shard accepts the batch's tasks. An existing batch is left unchanged. */
  async create(caller: BatchCaller, batch: Omit<CreateBatchCommand, "kind" | "tenant">) {
    const { tenant } = caller;
    const { id, onSuccess, onFinish } = batch;
    const bytes = (onSuccess?.record.length ?? 0) + (onFinish?.record.length ?? 0);
    const command = { kind: "createBatch", tenant, ...batch } as const;
    const home = this.shards.shardOf(tenant, id);
    const { isChanged } = await this.shards.submit(home, command, { bytes, errors, hasEffect });
    const snapshot = complete(await this.reconcile(caller, id));
    if (isChanged || !isHidden(snapshot)) return { view: visible(snapshot), isNew: isChanged };
    throw new QueueError("idempotency_conflict", "another batch has this ID");
  }

  /**
   * @param missing - if present, the counts omit unavailable shards, and they are added to it
   * @throws QueueError not_found, also if the token does not allow all queues of the batch
   */
  async get(caller: BatchCaller, id: string, missing?: MissingShards): Promise<BatchView> {
    const args = { ...caller, keys: [namedKey(caller.tenant, id)] };
    // A missing part may have tasks of a queue that a restricted token must not learn of.
    const omitted = caller.allowed ? undefined : missing;
    const [first] = await readBatches(this.shards, args);
    const snapshot = this.available(first as BatchSnapshot, omitted);
    if (laggingShards(snapshot).length === 0) return visible(snapshot);
    // A caller that has seen a state must find it in every shard.
    return visible(this.available(await this.reconcile(caller, id), omitted));
  }

  /** Like `get`, but waits until the batch has finished or the time is up. */
  async wait(caller: BatchCaller, id: string, wait: WaitOptions): Promise<BatchView> {
    const read = () => this.get(caller, id);
    return this.until(caller, id, wait, read, ({ finishedMs }) => finishedMs > 0);
  }

  /**
   * Resolves once every shard has received the action, and has applied it to all tasks or the time is
   * up. @returns the batch, or null if it has been deleted
   */
  async change(
    caller: BatchCaller,
    id: string,
    action: BatchAction,
    wait: WaitOptions,
  ): Promise<BatchView | null> {
    const { tenant } = caller;
    // The record must reflect a task that has just finished, or has just been retried. And all
    // parts must exist before a close, because one that is missing afterwards counts as lost.
    const before = await this.reconcile(caller, id);
    if (action !== "cancel") visible(complete(before));
    if (action === "retry") await this.acceptLosses(tenant, id, before);
    const command = { kind: "changeBatch", tenant, id, action } as const;
    await this.shards.submit(this.shards.shardOf(tenant, id), command, { errors, hasEffect });
    const read = async () => complete(await this.reconcile(caller, id));
    const isDone = (snapshot: BatchSnapshot) =>
      action === "close" ||
      // The rest of a retry waits for tasks to finish, which may take hours.
      (action === "retry" && this.router.admission.freeTasks(tenant) <= 0) ||
      partsOf(snapshot).every(({ sweep }) => sweep === "none");
    const after = await this.until(caller, id, wait, read, isDone);
    return action === "delete" ? null : visible(after);
  }

  async list(caller: BatchCaller, state: BatchView["state"] | null, page: PageBounds) {
    const { tenant } = caller;
    const { missing } = page;
    const args = { ...pageArgs(tenant, page), state };
    const found = await this.shards.queryAvailable(batchPageQuery, args, { missing });
    const { items, next } = mergePage(found, page, ({ id }) => id);
    const keys = items.map(({ id }) => namedKey(tenant, id));
    const snapshots = await readBatches(this.shards, { ...caller, keys });
    const views = snapshots.flatMap((snapshot) => {
      const view = viewOf(this.available(snapshot, missing));
      // As in `get`, a restricted token needs all parts.
      return view === null || (snapshot.error && caller.allowed) ? [] : view;
    });
    return { batches: views.filter((view) => view.state === (state ?? view.state)), next };
  }

  /** Reads the tasks shard by shard. A position starts with the shard's number. */
  async results(caller: BatchCaller, id: string, state: TaskState | null, page: PageBounds) {
    const { missing } = page;
    await this.get(caller, id, missing);
    const results: BatchTaskResult[] = [];
    let bytes: number = constants.listBytes;
    let after = page.after.slice(1);
    for (let shard = page.after.charCodeAt(0) || 0; shard < this.shards.ids.length; shard++) {
      if (missing?.has(shard)) {
        after = "";
        continue;
      }
      const args = { ...caller, id, state, after, limit: page.limit - results.length, bytes };
      const part = await this.shards.query(shard, batchResultsQuery, args);
      results.push(...part.results);
      if (part.next !== null) return { results, next: String.fromCharCode(shard) + part.next };
      bytes -= part.bytes;
      after = "";
    }
    return { results, next: null };
  }

  /** Like `complete`, but with `missing`, it accepts a record whose parts are partly unavailable. */
  private available(snapshot: BatchSnapshot, missing: MissingShards | undefined): BatchSnapshot {
    const { error, record, byShard } = snapshot;
    const absent = this.shards.ids.filter((shard) => !byShard.has(shard));
    if (!missing || !isUnavailable(error) || record === undefined || absent.length === 0)
      return complete(snapshot);
    for (const shard of absent) missing.add(shard);
    return snapshot;
  }

  /** Not a directive, which a restored part could not distinguish from one before the restore. */
  private async acceptLosses(tenant: string, id: string, { byShard }: BatchSnapshot) {
    const command = { kind: "acceptBatchLoss", tenant, id } as const;
    for (const [shard, { part }] of byShard) {
      if (part?.mayLackTasks) await this.shards.submit(shard, command, { hasEffect: () => false });
    }
  }

  private async reconcile(caller: BatchCaller, id: string): Promise<BatchSnapshot> {
    const args = { ...caller, keys: [namedKey(caller.tenant, id)] };
    return (await reconcileBatches(this.shards, args))[0] as BatchSnapshot;
  }

  /** Reads again after each change of the batch. Returns the last value that was read. */
  private async until<T>(
    { tenant }: BatchCaller,
    id: string,
    wait: WaitOptions,
    read: () => Promise<T>,
    isDone: (value: T) => boolean,
  ): Promise<T> {
    let value = await read();
    if (isDone(value) || wait.waitMs === 0) return value;
    await this.router.watches.watch({
      ...wait,
      tenant,
      topics: [batchTopicPrefix + namedKey(tenant, id)],
      isRemote: () => !this.shards.routes.holdsAll,
      async readChanges() {
        value = await read();
        return isDone(value) ? [value] : [];
      },
    });
    return value;
  }
}

function complete(snapshot: BatchSnapshot): BatchSnapshot {
  if (snapshot.error) throw snapshot.error;
  return snapshot;
}

function isHidden(snapshot: BatchSnapshot): boolean {
  return partsOf(snapshot).some((part) => part.isHidden);
}

function visible(snapshot: BatchSnapshot): BatchView {
  const view = viewOf(snapshot);
  if (!view) throw new QueueError("not_found", ownerErrorMessages.not_found);
  return view;
}

function viewOf(snapshot: BatchSnapshot): BatchView | null {
  const { record } = snapshot;
  if (!record || record.state === "deleted" || isHidden(snapshot)) return null;
  const total = sumOfParts(snapshot, (part) => part.total);
  const byState = taskStates.map((_, i) => sumOfParts(snapshot, ({ counts }) => counts[i] ?? 0));
  const purged = byState.reduce((rest, count) => rest - count, total);
  const named = Object.fromEntries(taskStates.map((name, i) => [name, byState[i]]));
  const counts = { ...named, purged } as BatchView["counts"];
  const view = {
    ...record,
    state: record.state,
    pending: pendingOf(snapshot, record),
    total,
    counts,
  };
  // The record learns of a retry a moment later.
  if (!isRerun(snapshot)) return view;
  return { ...view, state: view.state === "canceled" ? "canceled" : "closed", finishedMs: 0 };
}

function pendingOf(snapshot: BatchSnapshot, { action, actionId }: BatchRecordView) {
  if (action !== "cancel" && action !== "retry") return null;
  const parts = partsOf(snapshot);
  return parts.some((part) => part.sweep === action || part.actionId < actionId) ? action : null;
}
