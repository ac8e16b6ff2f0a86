/**
 * Admits the groups of one create command, and submits it. What is not admitted is left out, so that it
 * does not take the other tasks with it. The node that received the frame does this, and so does the
 * leader to which it forwards the command.
 */
import { assert } from "../../common/base/assert.ts";
import { QueueError } from "../../common/base/errors.ts";
import { blockKeyBytes, taskIdBytes } from "../../common/base/task/id.ts";
import { taskKeyIn } from "../../common/base/task/metadata.ts";
import { keepsKeyOrder, type QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { CreateGroup, CreateResult, NewTasks } from "../../engine/queue/command.ts";
import { groupOverheadBytes } from "../../engine/queue/command-codec.ts";
import type { CommandResult } from "../../engine/queue/registry.ts";
import { RecordCursor } from "../../engine/queue/state/task-record.ts";
import type { CommandCallback } from "../../engine/shard/proposer.ts";
import type { Admission } from "./admission.ts";
import type { ShardTarget } from "./remote/remote-shard.ts";
import type { Reservation } from "./tenant-usage.ts";

/** The ordered keys of which a frame's task was refused, so that no later one overtakes it. */
export class RefusedKeys {
  private readonly settingsOf: (queue: string) => QueueSettings | null;
  private errors: Map<string, QueueError> | null = null;

  constructor(settingsOf: (queue: string) => QueueSettings | null) {
    this.settingsOf = settingsOf;
  }

  add({ queue, rules }: Pick<NewTasks, "queue" | "rules">, error: QueueError): void {
    const key = taskKeyIn(rules);
    if (key === "" || !keepsKeyOrder(queue, this.settingsOf)) return;
    this.errors ??= new Map();
    this.errors.set(`${queue}\0${key}`, error);
  }

  /** @throws QueueError the error of the earlier task */
  check({ queue, rules }: Pick<NewTasks, "queue" | "rules">): void {
    const error = this.errors?.get(`${queue}\0${taskKeyIn(rules)}`);
    if (error) throw error;
  }
}

export interface CreateCallback {
  /** The result covers all tasks that were added. */
  done(result: CreateResult): void;
  failed(error: QueueError): void;
}

export class CreateSubmission implements CommandCallback {
  readonly target: ShardTarget;
  private readonly admission: Admission;
  private readonly refused: RefusedKeys;
  private readonly callback: CreateCallback;
  private readonly groups: CreateGroup[] = [];
  private reservations: Reservation[] | null = null;
  /** The errors of the tasks that are left out, by their position among all that were added. */
  private errors: Map<number, QueueError> | null = null;
  private count = 0;
  private bytes = 0;

  constructor(
    admission: Admission,
    target: ShardTarget,
    refused: RefusedKeys,
    callback: CreateCallback,
  ) {
    this.admission = admission;
    this.target = target;
    this.refused = refused;
    this.callback = callback;
  }

  add(group: CreateGroup): void {
    const { queue, key, rules, records, count } = group;
    try {
      this.refused.check(group);
      const reservation = this.admission.admitCreate(this.target, group);
      if (reservation) this.reservations = [...(this.reservations ?? []), reservation];
      this.groups.push(group);
      this.count += count;
      this.bytes +=
        groupOverheadBytes + queue.length + key.length + (rules?.length ?? 0) + records.length;
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      // Some of the keyed tasks may exist already, or fit into a quota.
      if (count > 1 && key.length > blockKeyBytes)
        for (const one of singlesOf(group)) this.add(one);
      else this.refuse(group, error);
    }
  }

  private refuse(group: CreateGroup, error: QueueError): void {
    this.refused.add(group, error);
    this.errors ??= new Map();
    for (let i = 0; i < group.count; i++) this.errors.set(this.count++, error);
  }

  /** The callback may run at once. */
  submit(): void {
    const { groups, bytes } = this;
    const count = this.count - (this.errors?.size ?? 0);
    if (!groups[0]) this.complete(null, null);
    else
      this.target.submit({ kind: "create", tenant: groups[0].tenant, count, groups }, bytes, this);
  }

  done(result: CommandResult): void {
    assert(result.kind === "created", "result of a create", result.kind);
    this.release();
    if (this.errors) this.complete(result, null);
    else this.callback.done(result);
  }

  failed(error: QueueError): void {
    this.release();
    if (this.errors) this.complete(null, error);
    else this.callback.failed(error);
  }

  private release(): void {
    for (const reservation of this.reservations ?? []) reservation.release();
  }

  /** Puts the outcomes of the submitted tasks between those of the refused ones. */
  private complete(result: CreateResult | null, failure: QueueError | null): void {
    const errors = new Map(this.errors);
    const codes = new Uint8Array(this.count);
    const runAt = result?.runAt ? new Float64Array(this.count) : null;
    for (let item = 0, own = 0; item < this.count; item++) {
      if (errors.has(item)) continue;
      const error = failure ?? result?.errors?.get(own);
      if (error) errors.set(item, error);
      codes[item] = result?.codes[own] ?? 0;
      if (runAt) runAt[item] = result?.runAt?.[own] ?? 0;
      own++;
    }
    this.callback.done({
      kind: "created",
      codes,
      createdAt: result?.createdAt ?? 0,
      runAt,
      errors,
    });
  }
}

/** Yields a group for each of a group's keyed tasks. */
function* singlesOf(group: CreateGroup): Iterable<CreateGroup> {
  const cursor = new RecordCursor(group.records);
  for (let at = 0; at < group.key.length; at += taskIdBytes) {
    cursor.next();
    const records = group.records.subarray(cursor.at - cursor.size, cursor.at);
    yield { ...group, count: 1, records, key: group.key.subarray(at, at + taskIdBytes) };
  }
}
