/**
 * Sends the unique tasks of a batch of creates. Each becomes a command in the shard that its key
 * hashes to, or in the one that its queue requires.
 */

import { assert } from "../../../common/base/assert.ts";
import { asBuffer, ByteWriter, latin1Bytes } from "../../../common/base/bytes.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import { errorCodes, QueueError } from "../../../common/base/errors.ts";
import type { WorkSlice } from "../../../common/base/fair-scheduler.ts";
import {
  blockKeyBytes,
  runIdOfBlock,
  shardOfTaskId,
  writeTaskId,
} from "../../../common/base/task/id.ts";
import { rulesIn, taskKeyIn } from "../../../common/base/task/metadata.ts";
import { ownerIn } from "../../../common/base/task/owner.ts";
import { keepsKeyOrder } from "../../../common/base/task/queue-settings.ts";
import { keepsExisting, type UniqueOutcome } from "../../../common/base/task/unique.ts";
import type { Command, CommandResult } from "../../../engine/queue/registry.ts";
import { encodeTaskRecord } from "../../../engine/queue/state/task-record.ts";
import type { CommandCallback } from "../../../engine/shard/proposer.ts";
import {
  Countdown,
  CreateResultColumns,
  checkRunIdFormat,
  invalidPriorityMessage,
  queueHomeOf,
} from "../../router/create-batch.ts";
import type { BatchOrigin, CreateHandler, HandledTasks } from "../../router/create-handler.ts";
import { keyedTaskId } from "../../router/keyed-ids.ts";
import type { CreateBatch, CreateResults, TaskToCreate } from "../../router/router.ts";
import type { BatchTraces } from "../../router/task-traces.ts";

type UniqueCommand = Extract<Command, { readonly kind: "createUnique" }>;

/** The work done in one slice of sending: a number of commands, and roughly a number of bytes. */
const sliceCommands = 64;
const sliceBytes = 256 * KiB;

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

export const uniqueCreateHandler: CreateHandler = {
  field: "unique",
  open: (origin) => new UniqueTasks(origin),
};

class UniqueTasks implements HandledTasks {
  private readonly origin: BatchOrigin;
  private readonly creates: UniqueCreate[] = [];
  private traces: BatchTraces | null = null;
  /** The error of each key whose replacement was not sent, so that no later one overtakes it. */
  private refused: Map<string, QueueError> | null = null;

  constructor(origin: BatchOrigin) {
    this.origin = origin;
  }

  get count(): number {
    return this.creates.length;
  }

  nextPart(): HandledTasks {
    const next = new UniqueTasks(this.origin);
    next.refused = this.refused;
    return next;
  }

  add(item: number, task: TaskToCreate, payload: Uint8Array): QueueError | null {
    const { deps, tenant } = this.origin;
    const { queue, priority, delayMs, metadata, unique: rule } = task;
    assert(!!rule, "a unique task has a rule");
    const rules = metadata && rulesIn(metadata);
    // The unique key is the task's owner.
    const field = rules && ownerIn(rules)?.field;
    if (field) {
      const text = `${field}: is not allowed for unique tasks; use an idempotency key instead`;
      return new QueueError("invalid_argument", text, { field });
    }
    // The task cannot be stored in the home shard of its `key`.
    if (taskKeyIn(rules) !== "" && keepsKeyOrder(queue, (q) => deps.queueSettings(tenant, q))) {
      return orderedKeyError;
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
      record: recordOf(task, payload),
      rules,
      key: null,
    } as const;
    const shard = queueHomeOf(deps, tenant, queue) ?? homeOf(command, deps.shardCount);
    this.creates.push(new UniqueCreate(command, shard, item));
    return null;
  }

  sendAfter(
    others: CreateBatch,
    runId: Uint8Array | null,
    done: (results: CreateResults) => void,
  ): WorkSlice {
    const { creates } = this;
    const { deps } = this.origin;
    const count = others.count + creates.length;
    const startedMs = deps.nowMs();
    const results = new UniqueResults(count, deps.shardCount, () => {
      deps.metrics.create.tasks.add(results.accepted);
      const durationMs = deps.nowMs() - startedMs;
      deps.metrics.create.seconds.observe(durationMs / 1000);
      this.traces?.end({ tasks: creates.length, accepted: results.accepted, durationMs });
      done(results);
    });
    const isMixed = others.blocks > 0 || count > constants.blockTasks;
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
    const { creates } = this;
    const { deps, forwardPolicy } = this.origin;
    const shards = creates.map(({ shard }) => shard);
    const shouldForward = deps.routes.shouldForward(shards, forwardPolicy);
    let sent = 0;
    return () => {
      const to = Math.min(creates.length, sent + sliceCommands);
      for (let bytes = 0; sent < to && bytes < sliceBytes; sent++) {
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
    const { routes, admission } = this.origin.deps;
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
function recordOf(task: TaskToCreate, payload: Uint8Array): Buffer {
  const { maxAttempts, metadata } = task;
  const out = new ByteWriter(payload.length + (metadata?.length ?? 0) + 32);
  encodeTaskRecord(
    out,
    { maxAttempts, delayMs: 0, runAtMs: 0, metadata },
    payload,
    0,
    payload.length,
  );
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
