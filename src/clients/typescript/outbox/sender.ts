/**
 * Creates the tasks of a claim's rows.
 *
 * The server recognizes a repeated row by its task, so only while it retains that. Three rules make a row
 * create at most one task:
 *
 * 1. Its task is retained for at least `constants.repeatedCreateMs`, whatever the queue's retention.
 * 2. A row in doubt is sent again only while its task is certain to be retained.
 * 3. After that time it is deleted if the task still exists, and refused otherwise.
 */

import type { QueueRulesRecord } from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { blockKeyBytes, createBlockKeySource } from "../../../common/base/task/id.ts";
import { checkOptions, namesOf } from "../check-options.ts";
import type { ClusterConnection } from "../connection.ts";
import { asQuorumQError } from "../error-text.ts";
import { type ClientErrorCode, invalidArgument, QuorumQError } from "../errors.ts";
import { base64Bytes, sha256Hex } from "../host.ts";
import {
  checkQueueName,
  ownBlockKey,
  taskOptionNames,
  timeInputMs,
} from "../producer/create-input.ts";
import type { EnqueueCallOptions, TaskProducer } from "../producer/options.ts";
import { requirePayload } from "../tasks/prepare.ts";
import { hasPayload } from "../tasks/sender.ts";
import { decodeStored } from "../values/codec.ts";
import { EncodedPayload } from "../values/encoding.ts";
import { decodeRecords } from "../values/records.ts";
import type { RowHints, RowOptions } from "./format.ts";
import type { Deferral, OutboxRow, RowClaim } from "./store.ts";

type Options = {
  -readonly [Name in keyof EnqueueCallOptions]: EnqueueCallOptions[Name];
} & { [ownBlockKey]?: Uint8Array };

/** A row with what is needed to send it. */
export interface RowTask {
  readonly row: OutboxRow;
  readonly json: string;
  readonly options: Options;
  readonly hints: RowHints;
  /** Why the row is invalid. */
  readonly fault: QuorumQError | null;
  /** The rules of its queue, or why they are unknown. */
  readonly rules: QueueRulesRecord | QuorumQError;
  /** See `Deferral.orderKey`. */
  readonly orderKey: string | null;
  /** See `Deferral.retainedSeconds`. */
  retainedSeconds: number | null;
}

/** The errors that concern the row itself, and do not pass. All others are retried. */
const refusals: ReadonlySet<ClientErrorCode> = new Set([
  "invalid_argument",
  "payload_too_large",
  "idempotency_conflict",
  "batch_closed",
  "not_found",
  "precondition_failed",
]);

/** How long the rules of a queue are cached, in ms. */
const rulesMs = 5000;
/** The part of a lease that is left for ending the claim, in ms. */
const finishMs = 1000;
/** How long a new row may keep its claim open, and so delay the ordered rows of later ones, in ms. */
const freshCallMs = 2000;
/** After this time the remaining rows of a key are deferred, so that they delay no others, in ms. */
const keyMs = { fresh: 500, deferred: 3000 };
/** Allows for clocks that differ, and for the time of a request, in seconds. */
const retentionMarginSeconds = 60;
const retentionSecondsMin = constants.repeatedCreateMs / 1000;

const rowOptionNames: ReadonlySet<string> = new Set([...taskOptionNames, "sdk"]);
const hintNames = namesOf<RowHints>()(["definition", "isBase64", "isEncoded", "filled"]);
const noHints: RowHints = {};

export interface RowSenderDeps {
  readonly connection: ClusterConnection;
  readonly producer: TaskProducer;
  /** Whether the producer uses gRPC, which alone recognizes a repeated unique task. */
  readonly hasRunIds: boolean;
  /** The id of the outbox, which makes the keys of its rows unique among databases. */
  readonly outboxId: string;
  /** Called for a row that is deleted because it is too late to start its task. */
  onExpired(error: QuorumQError): void;
}

export class RowSender {
  private readonly deps: RowSenderDeps;
  /** By queue and declaration. */
  private readonly rules = new Map<string, Promise<QueueRulesRecord | QuorumQError>>();
  private rulesExpireMs = 0;

  constructor(deps: RowSenderDeps) {
    this.deps = deps;
  }

  forgetRules(): void {
    this.rules.clear();
    this.rulesExpireMs = this.nowMs() + rulesMs;
  }

  /** Parses the rows, and reads the rules of their queues. Never rejects. */
  async read(claim: RowClaim): Promise<RowTask[]> {
    if (this.nowMs() >= this.rulesExpireMs) this.forgetRules();
    const parsed = claim.rows.map(parseRow);
    const lookups = parsed.map(({ row, hints }) =>
      this.rulesOf(claim, row.queue, hints.definition),
    );
    const found = new Map<unknown, QueueRulesRecord | QuorumQError>();
    for (const lookup of new Set(lookups)) found.set(lookup, await lookup);
    return parsed.map(({ row, json, options, hints, fault }, i) => {
      const rules = found.get(lookups[i]) as QueueRulesRecord | QuorumQError;
      // While the rules are unknown, any queue may be ordered.
      const isOrdered = rules instanceof QuorumQError || rules.ordered || !!hints.definition;
      const orderKey = orderKeyOf(row.queue, options, isOrdered);
      return { row, json, options, hints, fault, rules, orderKey, retainedSeconds: null };
    });
  }

  private rulesOf(claim: RowClaim, queue: string, definition: string | undefined) {
    const name = definition === undefined ? queue : `${queue} ${definition}`;
    let rules = this.rules.get(name);
    if (rules !== undefined) return rules;
    rules = this.readRules(claim, queue, definition).catch((error: unknown) => {
      this.rules.delete(name);
      return asQuorumQError(error);
    });
    this.rules.set(name, rules);
    return rules;
  }

  private async readRules(claim: RowClaim, queue: string, definition: string | undefined) {
    const { http } = this.deps.connection;
    if (definition !== undefined) {
      const body = `{"mode":"ensure","definitions":[${definition}]}`;
      await http.call("publishDefinitions", [], { call: this.callOf(claim) }, { body });
    }
    return http.call("getQueueRules", [queue], { call: this.callOf(claim) });
  }

  /**
   * Sends the tasks, and returns those that were not acknowledged. Never rejects.
   * @param held - the order keys whose tasks must wait
   */
  async send(
    claim: RowClaim,
    tasks: readonly RowTask[],
    held?: ReadonlySet<string>,
  ): Promise<Deferral[]> {
    const deferrals: Deferral[] = [];
    const lines = new Map<unknown, RowTask[]>();
    for (const task of tasks) {
      const line = lines.get(task.orderKey);
      if (line) line.push(task);
      else lines.set(task.orderKey ?? task, [task]);
    }
    const endMs = this.nowMs() + (claim.isDeferred ? keyMs.deferred : keyMs.fresh);
    // A task that is sent together with an earlier one would be created even if that one is refused.
    const sendInOrder = async (line: readonly RowTask[]) => {
      let isHeld = held?.has(line[0]?.orderKey ?? "") === true;
      for (const task of line) {
        const error = isHeld ? null : await this.create(claim, task).catch(asQuorumQError);
        const deferral = error === undefined ? null : deferralOf(task, error);
        if (deferral) deferrals.push(deferral);
        isHeld ||= deferral !== null || this.nowMs() > endMs;
      }
    };
    await Promise.all([...lines.values()].map(sendInOrder));
    return deferrals;
  }

  /** Resolves once the task has been created, now or earlier. */
  private async create(claim: RowClaim, task: RowTask): Promise<undefined> {
    const { row, options, fault, rules } = task;
    checkQueueName(row.queue);
    // Whether a refused row holds up its key depends on the rules.
    if (rules instanceof QuorumQError) throw rules;
    if (fault) throw fault;
    const { producer, hasRunIds, outboxId } = this.deps;
    const isUnique = options.uniqueKey !== undefined;
    const rowKey = `outbox:${outboxId}:${row.id}:${row.createdUs}`;
    if (isUnique) options[ownBlockKey] = await blockKeyOf(rowKey, row.createdUs);
    else options.idempotencyKey ??= rowKey;
    const retainedSeconds = retain(options, rules) - retentionMarginSeconds;
    task.retainedSeconds =
      isUnique && !hasRunIds ? -1 : Math.min(retainedSeconds, row.retainedSeconds);
    const doubtSeconds = (row.doubtSeconds ?? Number.NaN) + (this.nowMs() - claim.readMs) / 1000;
    if (doubtSeconds > task.retainedSeconds) {
      if (!isUnique && (await this.find(claim, task)) !== null) return;
      const text = `the row was sent ${Math.round(doubtSeconds)} s ago without an acknowledgement`;
      const rule = "its task may have run and been removed since, so it is not sent again";
      throw new QuorumQError("precondition_failed", `${text}; ${rule}`);
    }
    if (!deductAge(options, rules, row.ageSeconds, this.deps.connection.effects.clock.wallMs())) {
      const text = `row ${row.id} of ${row.queue} has expired: its startWithinSeconds have passed`;
      return void this.deps.onExpired(new QuorumQError("precondition_failed", text));
    }
    options.timeoutMs = this.callOf(claim).timeoutMs;
    try {
      await producer.enqueueAs(ignore, row.queue, payloadOf(task), options);
    } catch (error) {
      const isConflict = error instanceof QuorumQError && error.code === "idempotency_conflict";
      if (!isConflict || !(await this.isRepeat(claim, task))) throw error;
    }
  }

  /** Returns whether the task of the row's key differs only by computed defaults or by the codec. */
  private async isRepeat(claim: RowClaim, task: RowTask): Promise<boolean> {
    const { row, hints } = task;
    const { codec } = this.deps.connection.extensions;
    const found = hints.filled || hints.isEncoded ? await this.find(claim, task) : null;
    if (found === null) return false;
    // Without the codec, only the key can be compared.
    if (hints.isEncoded && codec === undefined) return true;
    const stored = { data: JSON.parse(task.json), json: task.json };
    const { json = task.json } = decodeStored(codec, stored, {
      kind: "payload",
      queue: row.queue,
    });
    return hasPayload(decodeRecords(found, codec), new EncodedPayload(json, hints.filled ?? []));
  }

  private async find(claim: RowClaim, { row, options }: RowTask) {
    const fields = { idempotencyKey: options.idempotencyKey, queue: row.queue };
    const input = { fields, call: this.callOf(claim) };
    return this.deps.connection.http.call("getTaskByIdempotencyKey", [], input).catch((error) => {
      if (error instanceof QuorumQError && error.code === "not_found") return null;
      throw error;
    });
  }

  /** No request may outlast the lease, after which another relay decides about the row. */
  private callOf({ expiresMs, isDeferred }: RowClaim) {
    const timeoutMs = expiresMs - finishMs - this.nowMs();
    if (timeoutMs > 0)
      return { timeoutMs: isDeferred ? timeoutMs : Math.min(timeoutMs, freshCallMs) };
    throw new QuorumQError("timeout", "the relay's lease on the row has ended");
  }

  private nowMs(): number {
    return this.deps.connection.effects.clock.monotonicMs();
  }
}

const ignore = (): undefined => undefined;

/** Any program may have inserted the row. */
function parseRow(row: OutboxRow) {
  const json = row.payload ?? "";
  let given: RowOptions = {};
  try {
    if (row.payload === null) throw invalidArgument("payload: the row is larger than any task");
    given = JSON.parse(row.options ?? "null") ?? {};
    const { sdk, ...options } = checkOptions(given, rowOptionNames);
    if (json.length < 64) requirePayload(JSON.parse(json));
    const hints: RowHints = sdk ? checkOptions(sdk, hintNames, "sdk") : noHints;
    return { row, json, options: options as Options, hints, fault: null };
  } catch (error) {
    const fault = invalidArgument(asQuorumQError(error).message);
    return { row, json, options: { fairnessKey: given.fairnessKey }, hints: noHints, fault };
  }
}

function payloadOf({ json, hints }: RowTask): unknown {
  return hints.isBase64 ? base64Bytes(json.slice(1, -1)) : new EncodedPayload(json, []);
}

/** The last of several replacements must win, so a unique key orders them as well. */
function orderKeyOf(queue: string, options: Options, isOrdered: boolean): string | null {
  const { fairnessKey, uniqueKey, onDuplicate } = options;
  const key = onDuplicate === "replace" ? uniqueKey : isOrdered ? fairnessKey : undefined;
  // JSON escapes what a column cannot hold. An invalid key must still fit into the index.
  return typeof key === "string" ? JSON.stringify([queue.slice(0, 128), key.slice(0, 256)]) : null;
}

function deferralOf(task: RowTask, error: QuorumQError | null): Deferral {
  const { row, options, rules, orderKey } = task;
  const code = error === rules ? undefined : error?.code;
  const isRefused = code !== undefined && refusals.has(code);
  return {
    id: row.id,
    orderKey: isRefused && options.onDuplicate === "replace" ? null : orderKey,
    error: error && `${error.code}: ${error.message}`,
    isRefused,
    retainedSeconds: task.retainedSeconds,
    isInDoubt: row.doubtSeconds !== null || code === "unknown_outcome" || code === "internal",
  };
}

type RuleName = "doneRetentionSeconds" | "failedRetentionSeconds" | "startWithinSeconds";

/** Returns the value that the task or its queue sets, as the server will resolve it. */
function ruleOf(options: Options, rules: QueueRulesRecord, name: RuleName): number | undefined {
  const isDefault = Array.isArray(options.defaults) && options.defaults.includes(name);
  return isDefault ? (rules[name] ?? options[name]) : (options[name] ?? rules[name]);
}

function override(options: Options, name: RuleName, seconds: number): void {
  options[name] = seconds;
  if (Array.isArray(options.defaults))
    options.defaults = options.defaults.filter((other) => other !== name);
}

/** Extends a task's retention to the minimum, and returns for how many seconds it is certain to last. */
function retain(options: Options, rules: QueueRulesRecord): number {
  let seconds = rules.retainsByCount ? retentionSecondsMin : Number.POSITIVE_INFINITY;
  for (const name of ["doneRetentionSeconds", "failedRetentionSeconds"] as const) {
    const effective = ruleOf(options, rules, name) ?? rules.server[name];
    seconds = Math.min(seconds, Math.max(effective, retentionSecondsMin));
    // A value that is invalid is left for the producer to refuse.
    if (effective >= 1 && effective < retentionSecondsMin)
      override(options, name, retentionSecondsMin);
  }
  return seconds;
}

/**
 * Makes a task's delay and its time to start count from the insert. Returns false if that time has passed.
 * Only whole seconds are deducted, so that the server times a whole delay.
 */
function deductAge(options: Options, rules: QueueRulesRecord, ageSeconds: number, nowMs: number) {
  const { delaySeconds = 0, runAt } = options;
  const age = Math.floor(ageSeconds);
  if (age < 1 || typeof delaySeconds !== "number" || delaySeconds < 0) return true;
  if (delaySeconds > 0) options.delaySeconds = Math.max(delaySeconds - age, 0);
  const lateSeconds =
    runAt === undefined
      ? age - delaySeconds
      : Math.min(age, (nowMs - timeInputMs("runAt", runAt)) / 1000);
  const limit = ruleOf(options, rules, "startWithinSeconds") ?? 0;
  if (!(limit > 0 && lateSeconds > 0)) return true;
  override(options, "startWithinSeconds", limit - lateSeconds);
  return limit - lateSeconds >= taskFields.startWithinSeconds.minimum;
}

/** Derives the block key of a unique task from its row, so that every relay gives it the same id. */
async function blockKeyOf(rowKey: string, createdUs: string): Promise<Uint8Array> {
  const hash = await sha256Hex(rowKey);
  const fill = (bytes: Uint8Array) =>
    bytes.set(hash.match(/../gu)?.map((pair) => Number.parseInt(pair, 16)) ?? []);
  const key = new Uint8Array(blockKeyBytes);
  createBlockKeySource({ fill }).next(Math.floor(Number(createdUs) / 1000), key, 0);
  return key;
}
