/**
 * Admits the groups of one create command, and submits it. What is not admitted is left out, so that it
 * does not take the other tasks with it. The node that received the frame does this, and so does the
 * leader to which it forwards the command.
 */
import { assert } from "../../common/base/assert.ts";
import { QueueError } from "../../common/base/errors.ts";
import { blockKeyBytes, taskIdBytes } from "../../common/base/task/id.ts";
import { keepsKeyOrder, type QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { CreateGroup, CreateResult } from "../../engine/queue/command.ts";
import { bytesOfGroup } from "../../engine/queue/command-codec.ts";
import { noDecisions } from "../../engine/queue/commands/create.ts";
import type { CommandResult } from "../../engine/queue/registry.ts";
import { fairnessKeysIn, RecordCursor } from "../../engine/queue/state/task-record.ts";
import type { CommandCallback } from "../../engine/shard/proposer.ts";
import type { Admission } from "./admission.ts";
import type { ShardTarget } from "./remote/remote-shard.ts";
import type { Reservation } from "./tenant-usage.ts";

type KeyedTasks = Pick<CreateGroup, "queue" | "records" | "ownerIds">;

/** The ordered keys and the owners of which a frame's task was refused, so that no later one overtakes it. */
export class RefusedKeys {
  private readonly settingsOf: (queue: string) => QueueSettings | null;
  private errors: Map<string, QueueError> | null = null;

  constructor(settingsOf: (queue: string) => QueueSettings | null) {
    this.settingsOf = settingsOf;
  }

  add(tasks: KeyedTasks, error: QueueError): void {
    if (!tasks.ownerIds && !keepsKeyOrder(tasks.queue, this.settingsOf)) return;
    this.errors ??= new Map();
    for (const name of namesOf(tasks)) this.errors.set(name, error);
  }

  /** @throws QueueError the error of the earlier task */
  check(tasks: KeyedTasks): void {
    if (this.errors === null) return;
    for (const name of namesOf(tasks)) if (this.errors.has(name)) throw this.errors.get(name);
  }
}

function namesOf({ queue, records, ownerIds }: KeyedTasks): string[] {
  return (
    ownerIds?.map((id) => `${queue}\0\0${id}`) ??
    [...fairnessKeysIn(records)].map((key) => `${queue}\0${key}`)
  );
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
    const { key, count, ownerIds } = group;
    try {
      this.refused.check(group);
      const reservation = this.admission.admitCreate(this.target, group);
      if (reservation) this.reservations = [...(this.reservations ?? []), reservation];
      this.groups.push(group);
      this.count += count;
      this.bytes += bytesOfGroup(group);
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      // Some of the keyed tasks may exist already, or fit into a quota.
      if (count > 1 && (ownerIds || key.length > blockKeyBytes))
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
    const decided = result?.decisions;
    const decisions = decided ? noDecisions(this.count) : null;
    for (let item = 0, own = 0; item < this.count; item++) {
      if (errors.has(item)) continue;
      const error = failure ?? result?.errors?.get(own);
      if (error) errors.set(item, error);
      codes[item] = result?.codes[own] ?? 0;
      if (runAt) runAt[item] = result?.runAt?.[own] ?? 0;
      if (decided && decisions) {
        decisions.outcomes[item] = decided.outcomes[own] as number;
        decided.ids.copy(
          decisions.ids,
          item * taskIdBytes,
          own * taskIdBytes,
          (own + 1) * taskIdBytes,
        );
      }
      own++;
    }
    this.callback.done({
      kind: "created",
      codes,
      createdAt: result?.createdAt ?? 0,
      runAt,
      errors,
      decisions,
    });
  }
}

/** Yields a group for each of a group's keyed tasks. */
function* singlesOf(group: CreateGroup): Iterable<CreateGroup> {
  const cursor = new RecordCursor(group.records);
  for (let i = 0; i < group.count; i++) {
    cursor.next();
    const records = group.records.subarray(cursor.at - cursor.size, cursor.at);
    const key = group.key.subarray(i * taskIdBytes, (i + 1) * taskIdBytes);
    yield { ...group, count: 1, records, key, ownerIds: group.ownerIds?.slice(i, i + 1) };
  }
}
