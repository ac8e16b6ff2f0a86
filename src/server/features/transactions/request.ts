/** Validates and authorizes the parts of a request, and converts them to their form in the log. */

import type Type from "typebox";
import { isRawNull, type RawJson } from "../../../common/api/json/reader.ts";
import { taskOptionFields } from "../../../common/api/schemas/tasks.ts";
import { ByteWriter, exceedsBytes } from "../../../common/base/bytes.ts";
import type { ScheduleSpec } from "../../../common/base/calendar.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { finishSlices } from "../../../common/base/fair-scheduler.ts";
import { isJsonObjectText } from "../../../common/base/task/attributes.ts";
import { boundException } from "../../../common/base/task/exception.ts";
import { type TaskFields, taskFields } from "../../../common/base/task/fields.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { keyedIdIn, parseTaskId, shardOfTask, taskIdBytes } from "../../../common/base/task/id.ts";
import {
  encodeMetadata,
  internalItems,
  rulesIn,
  withItem,
  withNumberItem,
} from "../../../common/base/task/metadata.ts";
import { encodeProgressReport } from "../../../common/base/task/progress.ts";
import { isProvisional } from "../../../common/base/task/provisional-lease.ts";
import { inheritedAttempts } from "../../../common/base/task/queue-settings.ts";
import { SettleGroupWriter } from "../../../engine/queue/commands/settle-groups.ts";
import { encodeException } from "../../../engine/queue/state/task-exceptions.ts";
import { encodeTaskRecord } from "../../../engine/queue/state/task-record.ts";
import type { Identity, Scope } from "../../auth/authenticator.ts";
import {
  checkAttributes,
  clampOrDefault,
  delayMsOf,
  fieldTooLarge,
  leaseTokenOf,
  requireCallableUrl,
} from "../../edge/http/fields.ts";
import { runAtMsOf } from "../../edge/http/routes/create.ts";
import { fieldError, fieldPath, parseItem } from "../../edge/http/validation.ts";
import { externalTaskId } from "../../router/keyed-ids.ts";
import { locateTask } from "../../router/task-reads.ts";
import { identityIn, type QueueCall, type QueueRole } from "./calls.ts";
import type { LoggedClaim } from "./commands.ts";
import { transactionConstants } from "./constants.ts";
import {
  mayHaveDeferredTask,
  nextKeyPrefix,
  repeatKeyPrefix,
  repeatTimeDigits,
} from "./deferred-tasks.ts";
import {
  countNames,
  type LoggedCondition,
  type LoggedCreate,
  type LoggedDefer,
  type LoggedOperation,
  type LoggedSettle,
  type LoggedTransaction,
  rejectedTransaction,
  type TaskOperation,
} from "./operations.ts";
import {
  type claimBody,
  type conditionBody,
  conditionStates,
  type operationBody,
  type transactionBody,
} from "./schema.ts";
import type { QueueName } from "./single-shard.ts";
import { sizeOfConditions, sizeOfTransaction } from "./sizes.ts";

type OperationBody = Type.Static<typeof operationBody>;
type ConditionBody = Type.Static<typeof conditionBody>;
type TaskReference = Pick<OperationBody, "id" | "externalId">;

/** A role, or a scope of the role `worker`. */
type OperationRight = "producer" | "admin" | Scope;

interface OperationRule {
  /** Null if the rights of the route suffice. */
  readonly right: OperationRight | null;
  readonly required: readonly (keyof OperationBody)[];
  readonly allowed: ReadonlySet<string>;
}

function rule(
  right: OperationRight | null,
  required: OperationRule["required"],
  ...optional: (readonly string[])[]
): OperationRule {
  return { right, required, allowed: new Set(["op", ...required, ...optional.flat()]) };
}

const onTask = ["id", "externalId", "eventData"];
const onLease = [...onTask, "leaseToken", "workerId"];
const placed = ["runAt", "delaySeconds", "front"];
const retained = ["keepCount", "retentionSeconds"];
const ofNewTask = [
  "eventData",
  "priority",
  "maxAttempts",
  "rank",
  "keepCompleted",
  "keepFailed",
  "holds",
  ...Object.keys(taskOptionFields),
];

const rules: Readonly<Record<OperationBody["op"], OperationRule>> = {
  create: rule("producer", ["externalId", "payload"], ofNewTask, placed, ["finished"]),
  defer: rule("producer", ["externalId", "payload", "holds"], ofNewTask, placed),
  repeat: rule("producer", ["externalId", "payload", "value", "timing"], ofNewTask, ["front"]),
  complete: rule("codeq:result", [], onLease, retained, ["result"]),
  fail: rule("codeq:result", ["error"], onLease, retained, ["exception"]),
  nack: rule("codeq:nack", ["error"], onLease, placed, ["exception"]),
  release: rule("codeq:abandon", [], onLease, placed),
  extend: rule("codeq:heartbeat", ["leaseSeconds"], onLease),
  reschedule: rule("producer", [], onTask, placed),
  rank: rule("producer", ["rank"], onTask, ["front"]),
  retry: rule("producer", [], onTask, ["front"]),
  remove: rule("producer", [], onTask),
  update: rule(null, [], onTask, ["payload", "attributes", "progress", "progressText"]),
  log: rule(null, [], ["id", "externalId", "lines", "keep"]),
  put: rule(null, ["key", "value"], ["ttlSeconds", "keepTtl"]),
  delete: rule(null, ["key"]),
  increment: rule(null, ["key", "by"], ["ttlSeconds"]),
  publish: rule(null, ["data"]),
  trimEvents: rule(null, ["keep"]),
  throttle: rule(null, ["delaySeconds"], ["resetStarts"]),
};

const recordChunkBytes = 64 * KiB;
const noTask: TaskAddress = { blockKey: "", offset: 0 };
const noBytes = Buffer.alloc(0);
/** The task of the settle group that is being written, or the id that is being parsed. */
const scratchId = Buffer.alloc(taskIdBytes);

/** Converts the parts of one request. Its methods throw QueueError. */
export class RequestConverter {
  private readonly call: QueueCall;
  private readonly name: QueueName;
  private readonly home: number;
  /** Has the records of the request's new tasks, which thus share few allocations. */
  private records = new ByteWriter(0);
  private readonly identities = new Map<QueueRole, Identity | null>();

  constructor(call: QueueCall, name: QueueName) {
    this.call = call;
    this.name = name;
    this.home = call.service.homeOf(name);
  }

  /** Does not throw: a transaction that is invalid or forbidden has the error as its result. */
  transaction(value: unknown, index: number): LoggedTransaction {
    const path = `transactions[${index}]`;
    try {
      const body = parseItem<Type.Static<typeof transactionBody>>(this.call, value, path);
      const transaction = {
        rejection: null,
        conditions: this.conditions(body.conditions, path),
        operations: body.operations.map((one, i) =>
          this.operation(one, `${path}.operations[${i}]`),
        ),
      };
      const { loggedBytes, storedBytes, grows } = sizeOfTransaction(transaction);
      if (loggedBytes > transactionConstants.transactionBytes)
        throw fieldTooLarge(path, transactionConstants.transactionBytes);
      const noSpace = !grows && this.call.service.checkResultSize(this.name.tenant, storedBytes);
      return noSpace ? rejectedTransaction(noSpace) : transaction;
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      return rejectedTransaction(error);
    }
  }

  claim(body: Type.Static<typeof claimBody>): LoggedClaim {
    const { window } = body;
    const leaseMs = delayMsOf(body.leaseSeconds);
    const conditions = this.conditions(body.conditions, "claim");
    if (sizeOfConditions(conditions) > transactionConstants.transactionCommandBytes)
      throw fieldTooLarge("claim.conditions", transactionConstants.transactionCommandBytes);
    return {
      count: body.count,
      bytesMax: this.call.deps.router.nodeBudget.buffers.claimHttpBytes,
      leaseMs: isProvisional(leaseMs) ? leaseMs + 1 : leaseMs,
      workerId: body.workerId ?? this.call.identity.subject,
      conditions,
      window: window
        ? {
            key: checkValueKey(window.key, "claim.window.key"),
            max: window.max,
            ttlMs: delayMsOf(window.ttlSeconds),
          }
        : null,
    };
  }

  /** Returns why the token lacks a right in this queue, or null. */
  denialOf(right: OperationRight, field: string): QueueError | null {
    const isRole = right === "producer" || right === "admin";
    const role = isRole ? right : "worker";
    const identity = this.identityOf(role);
    const { queue } = this.name;
    let text = `the token has no role ${role} for the queue ${queue}`;
    if (identity) {
      if (isRole || identity.can(right)) return null;
      text = `the token has no scope ${right}`;
    }
    return new QueueError("permission_denied", text, { field });
  }

  private identityOf(role: QueueRole): Identity | null {
    const { identities } = this;
    if (!identities.has(role)) identities.set(role, identityIn(this.call, role, this.name.queue));
    return identities.get(role) ?? null;
  }

  address({ id, externalId }: TaskReference, path: string): TaskAddress {
    if ((id === undefined) === (externalId === undefined)) {
      throw fieldError(path, "must have either id or externalId");
    }
    const { home, name } = this;
    const { shardCount } = this.call.deps.router;
    if (externalId !== undefined) {
      const key = keyedIdIn(externalTaskId(name.tenant, name.queue, externalId), home, shardCount);
      return { blockKey: key.toString("latin1"), offset: 0 };
    }
    if (!parseTaskId(id ?? "", scratchId) || shardOfTask(scratchId, 0, shardCount) !== home)
      return noTask;
    const { blockKey, offset } = locateTask(scratchId, shardCount);
    return { blockKey, offset };
  }

  private conditions(all: readonly ConditionBody[] = [], path: string): LoggedCondition[] {
    return all.map((body, i) => this.condition(body, `${path}.conditions[${i}]`));
  }

  private condition(body: ConditionBody, path: string): LoggedCondition {
    const { states, key, revision, value, atMost } = body;
    const fields = Object.keys(body).length;
    if (states !== undefined && fields === 2) {
      const mask = states.reduce((bits, name) => bits | (1 << conditionStates.indexOf(name)), 0);
      return { kind: "states", ...this.address(body, path), states: mask };
    }
    if (key !== undefined && fields === 2) {
      checkValueKey(key, `${path}.key`);
      if (revision !== undefined) return { kind: "revision", key, revision };
      if (value !== undefined) return { kind: "value", key, value: this.value(value, path) };
    }
    if (atMost !== undefined && fields === 1) {
      const given = countNames.filter((name) => atMost[name] !== undefined);
      return { kind: "atMost", bounds: given.map((name) => ({ name, max: atMost[name] ?? 0 })) };
    }
    throw fieldError(
      path,
      "must have a task and states, key and revision, key and value, or atMost",
    );
  }

  private operation(body: OperationBody, path: string): LoggedOperation {
    const { right, required, allowed } = rules[body.op];
    for (const name in body) {
      if (allowed.has(name) || isRawNull(body[name as keyof OperationBody])) continue;
      throw fieldError(fieldPath(path, name), `is not a field of the operation ${body.op}`);
    }
    for (const name of required) {
      if (body[name] === undefined) throw fieldError(fieldPath(path, name), "is required");
    }
    const denial = right && this.denialOf(right, path);
    if (denial) throw denial;
    const key = body.key === undefined ? "" : checkValueKey(body.key, `${path}.key`);
    const ttlMs = delayMsOf(body.ttlSeconds ?? 0);
    switch (body.op) {
      case "put": {
        const value = this.value(body.value ?? "", path);
        return { kind: "put", key, value, ttlMs, keepTtl: body.keepTtl === true };
      }
      case "delete":
        return { kind: "delete", key };
      case "increment":
        return { kind: "increment", key, by: body.by ?? 0, ttlMs };
      case "publish": {
        const data = eventDataOf(body.data, path, "data");
        if (data === null) throw fieldError(`${path}.data`, "is required");
        return { kind: "publish", data };
      }
      case "trimEvents":
        return { kind: "trimEvents", keep: body.keep ?? 0 };
      case "throttle": {
        const resetsStarts = body.resetStarts === true;
        const refusal = resetsStarts && this.denialOf("admin", `${path}.resetStarts`);
        if (refusal) throw refusal;
        return { kind: "throttle", delayMs: delayMsOf(body.delaySeconds ?? 0), resetsStarts };
      }
      case "defer": {
        const task = this.taskOperation({ ...body, op: "create" }, path) as LoggedCreate;
        const next = checkValueKey(nextKeyPrefix + body.holds?.key, `${path}.holds.key`);
        return { kind: "defer", key: next, value: noBytes, task, repeat: null };
      }
      case "repeat":
        return this.repeat(body, path);
      default:
        return this.taskOperation(body, path);
    }
  }

  private repeat(body: OperationBody, path: string): LoggedDefer {
    const { externalId: key = "", value = "" } = body;
    const timing = body.timing as NonNullable<OperationBody["timing"]>;
    const { atMs, everyMs = 0, endAtMs = null, maxAdded = null, workerPrefix = "" } = timing;
    const charsMax = taskFields.externalId.charsMax - repeatTimeDigits - 1;
    if (!key.startsWith(repeatKeyPrefix) || key.length > charsMax) {
      const text = `must start with ${repeatKeyPrefix} and have at most ${charsMax} characters`;
      throw fieldError(`${path}.externalId`, text);
    }
    if (!isJsonObjectText(value)) throw fieldError(`${path}.value`, "must be a JSON object");
    const pending = { ...body, op: "create", externalId: `${key}:${atMs}` } as const;
    const task = this.taskOperation(pending, path) as LoggedCreate;
    const cron = everyMs > 0 ? "" : this.cronOf(timing, `${path}.timing`);
    const sinceMs = timing.sinceMs ?? Math.floor(this.call.service.context.clock.wallMs());
    const repeat = { atMs, sinceMs, everyMs, cron, endAtMs, added: 0, maxAdded, workerPrefix };
    return { kind: "defer", key, value: this.value(value, path), task, repeat };
  }

  private cronOf({ cron, timeZone }: ScheduleSpec, path: string): string {
    if (cron === undefined) return "";
    try {
      return finishSlices(this.call.service.context.calendar.normalize({ cron, timeZone }, true));
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      throw new QueueError(error.code, `${path}.${error.message}`, { field: path });
    }
  }

  private taskOperation(body: OperationBody, path: string): TaskOperation {
    const { blockKey, offset } = this.address(body, path);
    const eventData = eventDataOf(body.eventData, path, "eventData");
    const front = body.front === true;
    if (body.attributes !== undefined) checkAttributes(body.attributes, path);
    switch (body.op) {
      case "create":
        return this.create(body, path, blockKey, eventData);
      case "reschedule":
        return {
          kind: "reschedule",
          blockKey,
          offset,
          eventData,
          front,
          ...this.timeOf(body, path),
        };
      case "rank":
        return { kind: "rank", blockKey, offset, eventData, rank: body.rank ?? 0, front };
      case "retry":
        return { kind: "retry", blockKey, offset, eventData, front };
      case "remove":
        return { kind: "remove", blockKey, offset, eventData };
      case "update": {
        const { progress, progressText, attributes = null } = body;
        if (progressText !== undefined && progress === undefined) {
          throw fieldError(`${path}.progress`, "is required with progressText");
        }
        const report =
          progress === undefined ? null : encodeProgressReport({ progress, progressText });
        const payload = this.bytes(body.payload, path, "payload");
        const onlyIfLeased =
          payload !== null && !this.identityOf("producer") && !this.identityOf("admin");
        return {
          kind: "update",
          blockKey,
          offset,
          eventData,
          payload,
          attributes,
          report,
          onlyIfLeased,
        };
      }
      case "log": {
        const keep = Math.min(body.keep ?? constants.taskLogLines, constants.taskLogLines);
        return {
          kind: "log",
          blockKey,
          offset,
          report: encodeProgressReport({ log: body.lines }),
          keep,
        };
      }
      default:
        return this.settle(body, path, { blockKey, offset }, eventData);
    }
  }

  private create(
    body: OperationBody,
    path: string,
    blockKey: string,
    eventData: Buffer | null,
  ): LoggedCreate {
    const { call } = this;
    const { finished, webhook, leaseSeconds = 1 } = body;
    if (webhook !== undefined) requireCallableUrl(call, webhook, `${path}.webhook`);
    if (leaseSeconds < taskFields.leaseSeconds.minimum)
      throw fieldError(`${path}.leaseSeconds`, "must be >= 1");
    const payload = this.bytes(body.payload, path, "payload") as Buffer;
    let metadata = encodeMetadata(body as TaskFields) as Buffer;
    metadata = withNumberItem(metadata, internalItems.keepCompleted, body.keepCompleted);
    metadata = withNumberItem(metadata, internalItems.keepFailed, body.keepFailed);
    if (body.holds !== undefined) {
      const key = checkValueKey(body.holds.key, `${path}.holds.key`);
      if (mayHaveDeferredTask(key)) {
        const text = `must not start with ${repeatKeyPrefix} or ${nextKeyPrefix}`;
        throw fieldError(`${path}.holds.key`, text);
      }
      metadata = withItem(metadata, internalItems.heldKey, Buffer.from(key));
      metadata = withItem(metadata, internalItems.heldValue, Buffer.from(body.holds.value));
    }
    const { maxAttemptsDefault } = call.context.options;
    const inherited = inheritedAttempts(maxAttemptsDefault);
    const maxAttempts = clampOrDefault(body.maxAttempts, constants.maxAttemptsMax, inherited);
    const { runAtMs, delayMs } = this.timeOf(body, path);
    const out = this.recordWriter(payload.length + metadata.length + 48);
    const from = out.length;
    encodeTaskRecord(out, { maxAttempts, delayMs, runAtMs, metadata }, payload, 0, payload.length);
    return {
      kind: "create",
      blockKey,
      offset: 0,
      eventData,
      priority: Math.min(Math.max(body.priority ?? 0, 0), constants.priorityMax),
      rank: body.rank ?? 0,
      front: body.front === true,
      record: out.buffer.subarray(from, out.length),
      rules: rulesIn(metadata),
      outcome: finished ? this.outcome(finished, `${path}.finished`) : null,
    };
  }

  /** Returns a writer that need not grow for this many bytes. */
  private recordWriter(bytes: number): ByteWriter {
    const { buffer, length } = this.records;
    if (length + bytes > buffer.length)
      this.records = new ByteWriter(Math.max(bytes, Math.min(4 * buffer.length, recordChunkBytes)));
    return this.records;
  }

  private outcome(finished: NonNullable<OperationBody["finished"]>, path: string): Buffer {
    const group = new SettleGroupWriter();
    const result = this.bytes(finished.result, path, "result");
    if (finished.state === "failed")
      group.fail(idWithOffset(0), 0, 0, errorOf(finished, path), result);
    else if (finished.error === undefined) group.complete(idWithOffset(0), 0, 0, result);
    else throw fieldError(`${path}.error`, "must be absent when state is completed");
    return group.finish();
  }

  private settle(
    body: OperationBody,
    path: string,
    task: TaskAddress,
    eventData: Buffer | null,
  ): LoggedSettle {
    const writer = new SettleGroupWriter();
    const id = idWithOffset(task.offset);
    if (body.op === "complete") writer.complete(id, 0, 0, this.bytes(body.result, path, "result"));
    else if (body.op === "fail") writer.fail(id, 0, 0, errorOf(body, path), null);
    else if (body.op === "nack") writer.nack(id, 0, 0, 0, errorOf(body, path));
    else if (body.op === "release") writer.postpone(id, 0, 0, 0, noBytes);
    else writer.heartbeat(id, 0, 0, delayMsOf(body.leaseSeconds ?? 0));
    const group = writer.finish();
    const exception = body.exception && boundException(body.exception);
    const { runAtMs, delayMs } = this.timeOf(body, path);
    return {
      kind: "settle",
      blockKey: task.blockKey,
      offset: task.offset,
      eventData,
      runAtMs,
      delayMs,
      front: body.front === true,
      op: group[0] as number,
      group,
      token: leaseTokenOf(body.leaseToken),
      workerId: body.leaseToken === undefined ? (body.workerId ?? this.call.identity.subject) : "",
      exception: exception ? encodeException(exception) : null,
      keepCount: body.keepCount ?? null,
      retentionMs: body.retentionSeconds === undefined ? null : delayMsOf(body.retentionSeconds),
    };
  }

  private timeOf({ runAt, delaySeconds = 0 }: OperationBody, path: string) {
    const runAtMs = runAt === undefined ? 0 : runAtMsOf(this.call, runAt, `${path}.runAt`);
    return { runAtMs, delayMs: delayMsOf(delaySeconds) };
  }

  private bytes(json: RawJson | undefined, path: string, name: string): Buffer | null {
    if (json === undefined) return null;
    const { payloadBytes } = this.call.context.options;
    if (json.to - json.from > payloadBytes) throw fieldTooLarge(`${path}.${name}`, payloadBytes);
    return json.bytes.subarray(json.from, json.to);
  }

  private value(text: string, path: string): Buffer {
    const { payloadBytes } = this.call.context.options;
    if (exceedsBytes(text, payloadBytes)) throw fieldTooLarge(`${path}.value`, payloadBytes);
    return Buffer.from(text);
  }
}

/** Returns an id for a settle group, of which only the task's offset is read. */
function idWithOffset(offset: number): Buffer {
  scratchId.fill(0);
  scratchId[14] = offset;
  return scratchId;
}

function errorOf({ error = "" }: { readonly error?: string }, path: string): Buffer {
  if (exceedsBytes(error, constants.errorBytes))
    throw fieldTooLarge(`${path}.error`, constants.errorBytes);
  return Buffer.from(error);
}

function eventDataOf(json: RawJson | undefined, path: string, name: string): Buffer | null {
  if (json === undefined || isRawNull(json)) return null;
  const { bytes, from, to } = json;
  if (bytes[from] !== 123) throw fieldError(`${path}.${name}`, "must be a JSON object");
  if (to - from > transactionConstants.eventDataBytes)
    throw fieldTooLarge(`${path}.${name}`, transactionConstants.eventDataBytes);
  return bytes.subarray(from, to);
}

/** @throws QueueError invalid_argument */
export function checkValueKey(key: string, field: string): string {
  if (!exceedsBytes(key, constants.valueKeyBytes)) return key;
  throw fieldError(field, `must have at most ${constants.valueKeyBytes} bytes`);
}
