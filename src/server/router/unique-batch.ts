/**
 * Adds unique tasks to a batch of creates. Each becomes a command of features/unique in the shard
 * that its key hashes to, or in the one that its queue requires. All other tasks are passed to the
 * underlying batch, and are sent first.
 */

import { assert } from "../../common/base/assert.ts";
import { asBuffer, ByteWriter, latin1Bytes } from "../../common/base/bytes.ts";
import { constants, KiB } from "../../common/base/constants/index.ts";
import { errorCodes, QueueError } from "../../common/base/errors.ts";
import type { WorkSlice } from "../../common/base/fair-scheduler.ts";
import {
  blockKeyBytes,
  runIdOfBlock,
  shardOfTaskId,
  writeTaskId,
} from "../../common/base/task/id.ts";
import { rulesIn, taskKeyIn } from "../../common/base/task/metadata.ts";
import { ownerIn } from "../../common/base/task/owner.ts";
import { keepsKeyOrder } from "../../common/base/task/queue-settings.ts";
import {
  keepsExisting,
  type UniqueOutcome,
  type UniqueRule,
} from "../../common/base/task/unique.ts";
import type { Command, CommandResult } from "../../engine/queue/registry.ts";
import { encodeTaskRecord } from "../../engine/queue/state/task-record.ts";
import type { CommandCallback } from "../../engine/shard/proposer.ts";
import {
  Countdown,
  type CreateDeps,
  CreateResultColumns,
  checkRunIdFormat,
  invalidPriorityMessage,
  queueHomeOf,
} from "./create-batch.ts";
import { keyedTaskId } from "./request-hash.ts";
import type { CreateBatch, CreateResults, TaskToCreate } from "./router.ts";
import type { ForwardPolicy } from "./shard-routes.ts";
import type { BatchTraces } from "./task-traces.ts";

type UniqueCommand = Extract<Command, { readonly kind: "createUnique" }>;

/** The work done in one step of sending: a number of commands, and roughly a number of bytes. */
const stepCommands = 64;
const stepBytes = 256 * KiB;

const heldError = new QueueError("idempotency_conflict", "another task holds the unique key", {
  field: "uniqueKey",
});
const priorityError = new QueueError("invalid_argument", invalidPriorityMessage, {
  field: "priority",
});
const orderedKeyError = new QueueError(
  "invalid_argument",
  "key: is not allowed for unique tasks, because the queue is ordered or feeds one that is",
  { field: "key" },
);
const mixedRunError = new QueueError(
  "invalid_argument",
  `run_id: at most ${constants.blockTasks} tasks, of which all or none are unique`,
  { field: "run_id" },
);

export class UniqueBatch implements CreateBatch {
  private readonly deps: CreateDeps;
  private readonly tenant: string;
  private readonly forwardPolicy: ForwardPolicy;
  private readonly others: CreateBatch;
  private readonly creates: UniqueCreate[] = [];
  private traces: BatchTraces | null = null;
  /** The error of each key whose replacement was not sent, so that no later one overtakes it. */
  private refused: Map<string, QueueError> | null = null;

  /** @param others - the batch for the tasks that are not unique */
  constructor(deps: CreateDeps, tenant: string, forwardPolicy: ForwardPolicy, others: CreateBatch) {
    this.deps = deps;
    this.tenant = tenant;
    this.forwardPolicy = forwardPolicy;
    this.others = others;
  }

  get count(): number {
    return this.others.count + this.creates.length;
  }

  get blocks(): number {
    return this.others.blocks + this.creates.length;
  }

  nextPart(): CreateBatch {
    const next = new UniqueBatch(
      this.deps,
      this.tenant,
      this.forwardPolicy,
      this.others.nextPart(),
    );
    next.refused = this.refused;
    return next;
  }

  add(task: TaskToCreate, bytes: Uint8Array, from: number, to: number): void {
    if (task.unique) this.addUnique(task, task.unique, recordOf(task, bytes, from, to));
    else this.others.add(task, bytes, from, to);
  }

  private addUnique(task: TaskToCreate, rule: UniqueRule, record: Buffer): void {
    const { deps, tenant } = this;
    const { queue, priority, delayMs, metadata } = task;
    const rules = metadata && rulesIn(metadata);
    // The unique key is the task's owner.
    const field = rules && ownerIn(rules)?.field;
    if (field) {
      const text = `${field}: is not allowed for unique tasks; use an idempotency key instead`;
      this.addRejected(new QueueError("invalid_argument", text, { field }));
      return;
    }
    // The task cannot be stored in the home shard of its `key`.
    if (taskKeyIn(rules) !== "" && keepsKeyOrder(queue, (q) => deps.queueSettings(tenant, q))) {
      this.addRejected(orderedKeyError);
      return;
    }
    this.traces ??= deps.metrics.traces?.batch("create") ?? null;
    this.traces?.add(queue, metadata);
    const kind = "createUnique";
    const command = {
      kind,
      tenant,
      queue,
      priority,
      rule,
      delayMs,
      record,
      rules,
      key: null,
    } as const;
    const shard = queueHomeOf(deps, tenant, queue) ?? homeOf(command, deps.shardCount);
    this.creates.push(new UniqueCreate(command, shard, this.count));
  }

  addRejected(error: QueueError): void {
    this.others.addRejected(error);
  }

  send(runId: Uint8Array | null, done: (results: CreateResults) => void): void {
    const step = this.sendInSlices(runId, done);
    while (!step());
  }

  sendInSlices(runId: Uint8Array | null, done: (results: CreateResults) => void): WorkSlice {
    const { deps, creates, others } = this;
    if (creates.length === 0) return others.sendInSlices(runId, done);
    const startedMs = deps.nowMs();
    const results = new UniqueResults(this.count, deps.shardCount, () => {
      deps.metrics.create.tasks.add(results.accepted);
      const durationMs = deps.nowMs() - startedMs;
      deps.metrics.create.seconds.observe(durationMs / 1000);
      this.traces?.end({ tasks: creates.length, accepted: results.accepted, durationMs });
      done(results);
    });
    const isMixed = others.blocks > 0 || this.count > constants.blockTasks;
    const invalid = runId && (isMixed ? mixedRunError : checkRunIdFormat(runId, deps.shardCount));
    if (invalid) {
      results.fail(0, results.count, invalid);
      results.wait.start(deps);
      return () => true;
    }
    const sendUniques = this.createSender(runId, results);
    if (others.count === 0) return sendUniques;
    results.wait.add();
    const sendOthers = others.sendInSlices(null, (own) => results.merge(own, creates));
    let areOthersSent = false;
    return () => {
      areOthersSent ||= sendOthers();
      return areOthersSent && sendUniques();
    };
  }

  private createSender(runId: Uint8Array | null, results: UniqueResults): WorkSlice {
    const { deps, creates } = this;
    const shards = creates.map(({ shard }) => shard);
    const shouldForward = deps.routes.shouldForward(shards, this.forwardPolicy);
    let sent = 0;
    return () => {
      const to = Math.min(creates.length, sent + stepCommands);
      for (let bytes = 0; sent < to && bytes < stepBytes; sent++) {
        const create = creates[sent] as UniqueCreate;
        const { command } = create;
        if (runId)
          command.key = asBuffer(runIdOfBlock(runId, create.item, 1)).toString(
            "latin1",
            0,
            blockKeyBytes,
          );
        create.results = results;
        results.areAppliedHere &&= deps.routes.leads(create.shard);
        results.wait.add();
        this.submit(create, shouldForward);
        bytes += command.record.length;
      }
      if (sent < creates.length) return false;
      results.wait.start(deps);
      return true;
    };
  }

  private submit(create: UniqueCreate, shouldForward: boolean): void {
    const { routes, admission } = this.deps;
    const { command } = create;
    const { queue, rule } = command;
    try {
      const refusal = this.refused?.get(`${queue}\0${rule.key}`);
      if (refusal) throw refusal;
      const target = routes.target(create.shard, shouldForward);
      admission.submit(target, command, command.record.length, create);
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      if (rule.onDuplicate === "replace") {
        this.refused ??= new Map();
        this.refused.set(`${queue}\0${rule.key}`, error);
      }
      create.failed(error);
    }
  }
}

/** Encodes the task without its delay, which the command carries. */
function recordOf(task: TaskToCreate, bytes: Uint8Array, from: number, to: number): Buffer {
  const { maxAttempts, metadata } = task;
  const out = new ByteWriter(to - from + (metadata?.length ?? 0) + 32);
  encodeTaskRecord(out, { maxAttempts, delayMs: 0, runAtMs: 0, metadata }, bytes, from, to);
  return out.finish();
}

function homeOf({ tenant, queue, rule }: UniqueCommand, shardCount: number): number {
  if (shardCount === 1) return 0;
  return shardOfTaskId(keyedTaskId(tenant, `$unique/${queue}/${rule.key}`), 0, shardCount);
}

/** One unique task of a batch. */
class UniqueCreate implements CommandCallback {
  readonly command: { -readonly [Field in keyof UniqueCommand]: UniqueCommand[Field] };
  readonly shard: number;
  /** Its position in the batch. */
  readonly item: number;
  /** Set when it is sent. */
  results: UniqueResults | null = null;

  constructor(command: UniqueCommand, shard: number, item: number) {
    this.command = command;
    this.shard = shard;
    this.item = item;
  }

  done(result: CommandResult): void {
    const { results, item } = this;
    assert(result.kind === "unique" && results !== null, "result of a unique task", result.kind);
    const { code, outcome } = result;
    if (code === errorCodes.idempotency_conflict.number) results.fail(item, item + 1, heldError);
    else if (code === errorCodes.invalid_argument.number)
      results.fail(item, item + 1, priorityError);
    else results.codes[item] = code;
    if (code === 0) {
      const key = latin1Bytes(result.blockKey);
      writeTaskId(key, 0, this.shard, results.shardCount, results.ids, 16 * item);
      results.outcomes[item] = outcome;
      results.createdAtMs[item] = result.createdAtMs;
      results.runAtMs[item] = result.runAtMs;
      if (keepsExisting(outcome)) results.duplicates[item] = 1;
      else results.accepted++;
    }
    results.wait.completeOne();
  }

  failed(error: QueueError): void {
    this.results?.fail(this.item, this.item + 1, error);
    this.results?.wait.completeOne();
  }
}

class UniqueResults extends CreateResultColumns {
  readonly outcomes: (UniqueOutcome | undefined)[];
  readonly shardCount: number;
  readonly wait: Countdown;
  areAppliedHere = true;

  constructor(count: number, shardCount: number, done: () => void) {
    super(count, null);
    this.outcomes = new Array(count);
    this.shardCount = shardCount;
    this.wait = new Countdown(done);
  }

  /** Copies the results of the other tasks to the positions between the unique ones. */
  merge(others: CreateResults, creates: readonly UniqueCreate[]): void {
    for (let from = 0, passed = 0; from < others.count; from++) {
      while (creates[passed]?.item === from + passed) passed++;
      const to = from + passed;
      const error = others.error(from);
      if (error) {
        this.fail(to, to + 1, error);
        continue;
      }
      others.ids.copy(this.ids, 16 * to, 16 * from, 16 * from + 16);
      this.duplicates[to] = others.duplicates[from] as number;
      this.createdAtMs[to] = others.createdAtMs[from] as number;
      this.runAtMs[to] = others.runAtMs[from] as number;
    }
    this.wait.completeOne();
  }
}
