/** Validates the items of `POST /tasks/steps`, and converts them to changes and loads. */
import type Type from "typebox";
import type { RawJson } from "../../../common/api/json/reader.ts";
import { ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { pickTaskOptions } from "../../../common/base/task/fields.ts";
import {
  addressOfId,
  parseTaskId,
  shardOfTask,
  taskIdBytes,
} from "../../../common/base/task/id.ts";
import { encodeMetadata } from "../../../common/base/task/metadata.ts";
import { encodeTaskRecord } from "../../../engine/queue/state/task-record.ts";
import { identityAs } from "../../edge/http/authorize.ts";
import {
  checkAnyShardAllowed,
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
import { fieldError, parseItem } from "../../edge/http/validation.ts";
import { changeOps } from "./changes.ts";
import { noSuchTask } from "./commands.ts";
import { encodeStepName } from "./names.ts";
import type { stepItemBody } from "./schema.ts";
import type { ShardItems, StepItemOutcome } from "./service.ts";

type Item = Type.Static<typeof stepItemBody>;
type Change = { -readonly [Key in keyof ShardItems["changes"][0]]: ShardItems["changes"][0][Key] };

const common = ["taskId", "leaseToken", "op"];

const fieldsOfOp: Readonly<Record<Item["op"], ReadonlySet<string>>> = {
  load: new Set([...common, "skip"]),
  save: new Set([...common, "name", "result", "error", "errorName", "durationMs"]),
  variable: new Set([...common, "name", "result"]),
  sleep: new Set([...common, "name", "durationSeconds", "until"]),
  wait: new Set([...common, "name", "signal", "timeoutSeconds", "replaces", "confirm"]),
  invoke: new Set([...common, "name", "task"]),
  suspend: new Set([...common, "names"]),
};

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
  for (const name in item) {
    if (fieldsOfOp[item.op].has(name) || (name === "result" && !hasResult(item))) continue;
    throw fieldError(`${path}.${name}`, `is not allowed with the op ${item.op}`);
  }
  const shard = parseTaskId(item.taskId, id) ? shardOfTask(id, 0, call.deps.router.shardCount) : -1;
  if (shard < 0) throw noSuchTask;
  const { blockKey, offset } = addressOfId(id);
  const token = leaseTokenOf(item.leaseToken);
  let own = byShard.get(shard);
  if (!own) {
    own = { changes: [], loads: [] };
    byShard.set(shard, own);
  }
  if (item.op === "load") own.loads.push({ index, blockKey, offset, token, skip: item.skip ?? 0 });
  else {
    const name = item.op === "suspend" ? "" : checkStepName(item.name, path, "name");
    const change = {
      index,
      op: 0,
      blockKey,
      offset,
      token,
      name,
      amount: 0,
      subject: "",
      value: noValue,
    };
    completeChange(call, item, change, path);
    own.changes.push(change);
  }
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
      change.op = item.error === undefined ? changeOps.save : changeOps.fail;
      change.amount = Math.round(item.durationMs ?? 0);
      change.value =
        item.error === undefined
          ? rawBytesOf(call, item.result, path, "result")
          : errorOf(item, path);
      if (item.errorName === undefined) return;
      if (item.error === undefined) throw fieldError(`${path}.errorName`, "needs an error");
      change.subject = checkStepName(item.errorName, path, "errorName");
      return;
    case "variable":
      if (item.result === undefined) throw fieldError(`${path}.result`, "is required");
      change.op = changeOps.variable;
      change.value = rawBytesOf(call, item.result, path, "result");
      return;
    case "sleep":
      if ((item.until === undefined) === (item.durationSeconds === undefined)) {
        throw fieldError(`${path}.durationSeconds`, "or until is required, but not both");
      }
      change.op = item.until === undefined ? changeOps.sleep : changeOps.sleepUntil;
      change.amount =
        item.until === undefined
          ? delayMsOf(item.durationSeconds ?? 0)
          : untilMsOf(call, item.until, `${path}.until`);
      return;
    case "wait":
      change.op = item.confirm ? changeOps.confirm : changeOps.wait;
      change.subject = checkStepName(item.signal ?? item.name, path, "signal");
      if (item.replaces) change.value = Buffer.from(item.replaces.join("\n"));
      change.amount = item.timeoutSeconds === undefined ? 0 : 1 + delayMsOf(item.timeoutSeconds);
      return;
    case "invoke":
      addChild(call, item, change, `${path}.task`);
      return;
    default:
      if (item.names === undefined) throw fieldError(`${path}.names`, "is required");
      change.op = changeOps.suspend;
      change.value = Buffer.from(item.names.join("\n"));
  }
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

/** Where a result is not allowed, `null` stands for an absent field. */
function hasResult({ result }: Item): boolean {
  return result !== undefined && result.bytes[result.from] !== "n".charCodeAt(0);
}

function errorOf(item: Item, path: string): Buffer {
  if (hasResult(item)) throw fieldError(`${path}.result`, "must be absent with an error");
  const text = Buffer.from(item.error ?? "");
  if (text.length > constants.errorBytes)
    throw fieldTooLarge(`${path}.error`, constants.errorBytes);
  return text;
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
  checkAnyShardAllowed(call, task, "child tasks", path);
  const header = {
    maxAttempts: maxAttemptsOf(call, task),
    delayMs: delayMsOf(task.delaySeconds ?? 0),
    runAtMs: 0,
    metadata: encodeMetadata({ ...pickTaskOptions(task), parentId: taskId.toLowerCase() }),
  };
  const { bytes, from, to } = task.payload;
  const out = new ByteWriter(to - from + (header.metadata?.length ?? 0) + 48);
  encodeTaskRecord(out, header, bytes, from, to);
  change.op = changeOps.invoke;
  change.amount = priorityOf(task);
  change.subject = task.queue;
  change.value = out.finish();
}
