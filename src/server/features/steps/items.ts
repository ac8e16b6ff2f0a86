/** Validates the items of `POST /tasks/steps`, and converts them to changes and loads. */

import type Type from "typebox";
import type { RawJson } from "../../../common/api/json/reader.ts";
import { ByteWriter } from "../../../common/base/bytes.ts";
import { encodeRow } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { boundException } from "../../../common/base/task/exception.ts";
import { pickTaskFields } from "../../../common/base/task/fields.ts";
import {
  addressOfId,
  parseTaskId,
  shardOfTask,
  taskIdBytes,
} from "../../../common/base/task/id.ts";
import { encodeMetadata } from "../../../common/base/task/metadata.ts";
import { finishOutcomes } from "../../../common/base/task/steps.ts";
import { encodeException } from "../../../engine/queue/state/task-exceptions.ts";
import { encodeTaskRecord } from "../../../engine/queue/state/task-record.ts";
import { identityAs } from "../../edge/http/authorize.ts";
import {
  delayMsOf,
  fieldTooLarge,
  leaseTokenOf,
  maxAttemptsOf,
  priorityOf,
  rejectDotSegment,
  timeFieldMs,
  validateNewTask,
} from "../../edge/http/fields.ts";
import type { HttpCall } from "../../edge/http/route.ts";
import { runAtMsOf, uniqueOf } from "../../edge/http/routes/create.ts";
import { fieldError, parseItem } from "../../edge/http/validation.ts";
import { homeOfUniqueKey } from "../unique/creates.ts";
import { changeFlags } from "./change.ts";
import { noSuchTask } from "./commands.ts";
import { failureCodec } from "./failure.ts";
import { encodeStepName } from "./names.ts";
import type { stepItemBody } from "./schema.ts";
import type { ShardItems, StepItemOutcome } from "./service.ts";

type Item = Type.Static<typeof stepItemBody>;
type Change = { -readonly [Key in keyof ShardItems["changes"][0]]: ShardItems["changes"][0][Key] };

const common = ["taskId", "leaseToken", "op"];

const beginning = [...common, "name", "cleanup", "leadMs"];
const attempt = [...beginning, "attempt", "durationMs"];
const backoff = ["maxAttempts", "backoffPolicy", "backoffSeconds", "backoffMaxSeconds"];

const fieldsOfOp: Readonly<Record<Item["op"], ReadonlySet<string>>> = {
  open: new Set([...common, "failureHook", "hasSteps"]),
  load: new Set([...common, "after"]),
  save: new Set([...attempt, "result"]),
  fail: new Set([
    ...attempt,
    ...backoff,
    "error",
    "exception",
    "errorData",
    "delaySeconds",
    "postpone",
    "repeat",
  ]),
  sleep: new Set([...beginning, "durationSeconds", "until"]),
  wait: new Set([...beginning, "signal", "timeoutSeconds"]),
  take: new Set([...common, "name", "signalNumber", "discard"]),
  invoke: new Set([...beginning, "task", "timeoutSeconds"]),
  wait_batch: new Set([...beginning, "batchId", "timeoutSeconds"]),
  refuse: new Set(beginning),
  cancel: new Set([...common, "name"]),
  checkpoint: new Set([...beginning, "rounds", "result", "done"]),
  confirm: new Set([...common, "names"]),
  suspend: new Set([...common, "names", "name", "tentative", "coalesce"]),
  stay: new Set(common),
  resume: new Set([...common, "leadMs"]),
  finish: new Set([...common, "outcome", "name", "hasBranches", "hasRunningSteps"]),
};

/** The ops that need no `name`. */
const unnamedOps = new Set<string>(["open", "confirm", "suspend", "stay", "resume", "finish"]);

/** The items that are validated without yielding, in about 200 µs. */
const itemsPerSlice = 50;
const noValue = Buffer.alloc(0);
const id = Buffer.alloc(taskIdBytes);

/** @param outcomes - receives the errors of invalid items */
export function* parseStepItems(
  call: HttpCall<unknown, { readonly items: readonly unknown[] }>,
  outcomes: StepItemOutcome[],
): Slices<Map<number, ShardItems>> {
  const byShard = new Map<number, ShardItems>();
  const { items } = call.body;
  for (let index = 0; index < items.length; index++) {
    if (index % itemsPerSlice === itemsPerSlice - 1) yield;
    try {
      addItem(call, items[index], index, byShard);
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      outcomes[index] = error;
    }
  }
  return byShard;
}

function addItem(call: HttpCall, value: unknown, index: number, byShard: Map<number, ShardItems>) {
  const path = `items[${index}]`;
  const item = parseItem<Item>(callFor(call, value, path), value, path);
  const allowed = fieldsOfOp[item.op];
  for (const name in item) {
    if (allowed.has(name) || isNull(item[name as keyof Item])) continue;
    throw fieldError(`${path}.${name}`, `is not allowed with the op ${item.op}`);
  }
  const shard = parseTaskId(item.taskId, id) ? shardOfTask(id, 0, call.deps.router.shardCount) : -1;
  if (shard < 0) throw noSuchTask;
  const { blockKey, offset } = addressOfId(id);
  if (item.leaseToken === undefined && item.op !== "load")
    throw fieldError(`${path}.leaseToken`, "is required");
  const token = leaseTokenOf(item.leaseToken);
  let own = byShard.get(shard);
  if (!own) {
    own = { changes: [], loads: [] };
    byShard.set(shard, own);
  }
  const { op } = item;
  if (op !== "load") {
    const isUnnamed = item.name === undefined && unnamedOps.has(op);
    const change: Change = {
      index,
      op,
      flags: flagsOf(item),
      blockKey,
      offset,
      token,
      name: isUnnamed ? "" : checkStepName(item.name, path, "name"),
      leadMs: Math.round(item.leadMs ?? 0),
      amount: item.timeoutSeconds === undefined ? 0 : 1 + delayMsOf(item.timeoutSeconds),
      number: 0,
      subject: "",
      value: item.names ? Buffer.from(item.names.join("\n")) : noValue,
      retry: null,
    };
    completeChange(call, item, change, path);
    own.changes.push(change);
  }
  if (op === "load" || op === "open")
    own.loads.push({ index, blockKey, offset, token, after: item.after ?? 0 });
}

function flagsOf(item: Item): number {
  return (
    (item.cleanup ? changeFlags.isCleanup : 0) |
    (item.until === undefined ? 0 : changeFlags.isTime) |
    (item.done ? changeFlags.isDone : 0) |
    (item.discard ? changeFlags.discards : 0) |
    (item.tentative ? changeFlags.isTentative : 0) |
    (item.coalesce ? changeFlags.coalesces : 0) |
    (item.repeat ? changeFlags.repeats : 0) |
    (item.hasSteps ? changeFlags.hasSteps : 0) |
    (item.hasBranches ? changeFlags.hasBranches : 0) |
    (item.hasRunningSteps ? changeFlags.hasRunningSteps : 0) |
    (item.failureHook ? changeFlags.hasFailureHook : 0)
  );
}

function required<Value>(value: Value | undefined, path: string, field: string): Value {
  if (value === undefined) throw fieldError(`${path}.${field}`, "is required");
  return value;
}

/**
 * Returns the call whose identity must allow the item's fields. A child needs the token's producer
 * entry, or else its worker entry with the right to claim.
 */
function callFor(call: HttpCall, value: unknown, path: string): HttpCall {
  const queue = (value as { readonly task?: { readonly queue?: unknown } } | null)?.task?.queue;
  if (typeof queue !== "string") return call;
  const producer = identityAs(call, "producer");
  if (producer?.mayUse(queue)) return { ...call, identity: producer };
  if (call.identity.can("codeq:claim")) return call;
  const field = `${path}.task.queue`;
  const message = `${field} needs the role producer, or the scope codeq:claim`;
  throw new QueueError("permission_denied", message, { field });
}

/**
 * Returns the stored form of a name.
 * @throws QueueError invalid_argument
 */
export function checkStepName(name: string | undefined, path: string, field: string): string {
  const stored = encodeStepName(name ?? "");
  const isShort = stored.length <= constants.stepNameBytes;
  if (name !== undefined && isShort && name[0] !== ".") return stored;
  const whole = path === "" ? field : `${path}.${field}`;
  if (name === undefined) throw fieldError(whole, "is required");
  if (!isShort) throw fieldError(whole, `must have at most ${constants.stepNameBytes} bytes`);
  rejectDotSegment(whole, name);
  return stored;
}

/** Sets the fields of a change that depend on its op. */
function completeChange(call: HttpCall, item: Item, change: Change, path: string): void {
  switch (item.op) {
    case "save":
    case "fail":
      change.amount = Math.round(item.durationMs ?? 0);
      change.number = item.attempt ?? 1;
      if (item.op === "fail") addFailure(item, change, path);
      else change.value = rawBytesOf(call, item.result, path, "result");
      return;
    case "sleep":
      if ((item.until === undefined) === (item.durationSeconds === undefined)) {
        throw fieldError(`${path}.durationSeconds`, "or until is required, but not both");
      }
      change.amount =
        item.until === undefined
          ? delayMsOf(item.durationSeconds ?? 0)
          : untilMsOf(call, item.until, `${path}.until`);
      return;
    case "wait":
      change.subject = checkStepName(item.signal ?? item.name, path, "signal");
      return;
    case "take":
      change.number = required(item.signalNumber, path, "signalNumber");
      return;
    case "invoke":
      addChild(call, item, change, `${path}.task`);
      return;
    case "wait_batch":
      change.subject = required(item.batchId, path, "batchId");
      change.batchId = change.subject;
      return;
    case "checkpoint":
      change.number = required(item.rounds, path, "rounds");
      change.value = rawBytesOf(call, item.result, path, "result");
      return;
    case "suspend":
      required(item.names, path, "names");
      return;
    case "finish":
      change.number = finishOutcomes.indexOf(required(item.outcome, path, "outcome"));
      if (item.outcome === "failed") required(item.name, path, "name");
      return;
    default:
  }
}

function addFailure(item: Item, change: Change, path: string): void {
  const error = Buffer.from(item.error ?? "");
  if (error.length > constants.reasonBytes)
    throw fieldTooLarge(`${path}.error`, constants.reasonBytes);
  const raw = item.errorData;
  const data = raw === undefined ? noValue : raw.bytes.subarray(raw.from, raw.to);
  if (data.length > constants.stepErrorDataBytes)
    throw fieldTooLarge(`${path}.errorData`, constants.stepErrorDataBytes);
  const bounded = item.exception && boundException(item.exception);
  const exception = bounded ? encodeException(bounded) : noValue;
  change.value = encodeRow(failureCodec, { error, exception, data });
  const msOf = (seconds: number | undefined) => (seconds === undefined ? null : delayMsOf(seconds));
  change.retry = {
    maxAttempts: item.maxAttempts ?? null,
    backoffPolicy: item.backoffPolicy ?? null,
    backoffMs: msOf(item.backoffSeconds),
    backoffMaxMs: msOf(item.backoffMaxSeconds),
    delayMs: msOf(item.delaySeconds),
    postpones: item.postpone === true,
  };
}

/**
 * Returns the bytes of a result or payload; empty if it is absent.
 * @throws QueueError payload_too_large
 */
export function rawBytesOf(call: HttpCall, raw: RawJson | undefined, path: string, field: string) {
  if (raw === undefined) return noValue;
  const { payloadBytes } = call.context.options;
  if (raw.to - raw.from <= payloadBytes) return raw.bytes.subarray(raw.from, raw.to);
  throw fieldTooLarge(path === "" ? field : `${path}.${field}`, payloadBytes);
}

/** Where raw JSON is not allowed, `null` stands for an absent field. */
function isNull(value: unknown): boolean {
  const { bytes, from = 0 } = value as Partial<RawJson>;
  return bytes?.[from] === "n".charCodeAt(0);
}

function untilMsOf({ deps }: HttpCall, text: string, field: string): number {
  const untilMs = timeFieldMs(field, text);
  if (untilMs <= deps.clock.wallMs() + constants.delaySecondsMax * 1000)
    return Math.max(untilMs, 1);
  throw fieldError(field, "must be at most ten years from now");
}

function addChild(call: HttpCall, { task, taskId }: Item, change: Change, path: string): void {
  if (task === undefined) throw fieldError(path, "is required");
  validateNewTask(call, task, path);
  const unique = uniqueOf(call, task, false, path);
  if (unique && task.batchId !== undefined)
    throw fieldError(`${path}.batchId`, "is not allowed for unique tasks");
  const { shardCount } = call.deps.router;
  const uniqueShard = unique ? homeOfUniqueKey(call.tenant, task.queue, unique.key, shardCount) : 0;
  change.child = { hasPriority: task.priority !== undefined, unique, uniqueShard };
  change.batchId = task.batchId;
  const header = {
    maxAttempts: maxAttemptsOf(call, task),
    delayMs: delayMsOf(task.delaySeconds ?? 0),
    runAtMs: task.runAt === undefined ? 0 : runAtMsOf(call, task.runAt, `${path}.runAt`),
    metadata: encodeMetadata({ ...pickTaskFields(task), parentId: taskId.toLowerCase() }),
  };
  const { bytes, from, to } = task.payload;
  const out = new ByteWriter(to - from + (header.metadata?.length ?? 0) + 48);
  encodeTaskRecord(out, header, bytes, from, to);
  change.number = priorityOf(task);
  change.subject = task.queue;
  change.value = out.finish();
}
