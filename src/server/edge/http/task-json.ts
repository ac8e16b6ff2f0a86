/**
 * Serializes tasks and results by hand, so that payloads are copied verbatim from the record into
 * the response. Using JSON.stringify would require parsing every payload.
 */

import { isUtf8 } from "node:buffer";
import type { JsonReader } from "../../../common/api/json/reader.ts";
import type { Dialect } from "../../../common/api/schemas/common.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { splitResult } from "../../../common/base/task/artifacts.ts";
import { decodeDependencyResults } from "../../../common/base/task/dependency-results.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { decodeMetadata, internalItems, itemIn } from "../../../common/base/task/metadata.ts";
import { systemTenant, webhookQueue } from "../../../common/base/webhooks.ts";
import type { TaskHistoryView } from "../../router/admin/task-history.ts";
import type { Grant, ResultView, TaskState, TaskView } from "../../router/router.ts";

export class TaskSerializer {
  private readonly reader: JsonReader;
  private readonly dialect: Dialect;

  constructor(reader: JsonReader, dialect: Dialect) {
    this.reader = reader;
    this.dialect = dialect;
  }

  /** Serializes a new task, whose payload was just validated as JSON. */
  created(task: TaskView): string {
    const isText = this.dialect === "codeq";
    const payload = isText ? this.payload(task.payload) : `"payload":${task.payload.toString()}`;
    return this.write(task, payload, "");
  }

  /**
   * Serializes a task for any reader of its tenant. The lease token is omitted, because whoever
   * knows it can settle the task.
   * @param duplicate - marks the response to a repeated create
   */
  task(task: TaskView, duplicate = false): string {
    return this.write(task, this.payload(task.payload), duplicate ? ',"duplicate":true' : "");
  }

  /** Serializes a task in a list. A payload larger than `bytesMax` is replaced by its size. */
  listed(task: TaskView, bytesMax: number): string {
    const { length } = task.payload;
    return length > bytesMax ? this.write(task, `"payloadBytes":${length}`, "") : this.task(task);
  }

  /** Serializes a task with its progress and attempt history. */
  withHistory(task: TaskView, history: TaskHistoryView | null): string {
    const more =
      history === null
        ? ',"attemptHistory":[]'
        : exceptionMember(task, history) + historyMembers(history);
    return this.write(task, this.payload(task.payload), more);
  }

  /** Serializes a task with the exception of its last failed attempt. */
  withException(task: TaskView, history: TaskHistoryView | null): string {
    const more = history === null ? "" : exceptionMember(task, history);
    return this.write(task, this.payload(task.payload), more);
  }

  /** Serializes a task with these members for its payload, and any `more` that start with a comma. */
  write(task: TaskView, payload: string, more: string): string {
    // Webhook deliveries belong to the system tenant, in a queue named after the client's tenant.
    const isDelivery = task.tenant === systemTenant;
    const [queue, tenant] = isDelivery ? [webhookQueue, task.queue] : [task.queue, task.tenant];
    let json = `{"id":"${task.id}","queue":"${queue}"${payload && ","}${payload}`;
    json += `,"priority":${task.priority},"state":"${task.state}"`;
    if (task.failureReason !== null) json += `,"failureReason":"${task.failureReason}"`;
    json += `,"attempts":${task.attempts},"maxAttempts":${task.maxAttempts}`;
    if (task.workerId !== "") json += `,"workerId":${JSON.stringify(task.workerId)}`;
    if (task.leaseUntilMs !== 0) json += `,"leaseUntil":"${formatTime(task.leaseUntilMs)}"`;
    if (task.runAtMs !== 0) json += `,"runAt":"${formatTime(task.runAtMs)}"`;
    if (task.waitsFor) json += `,"waitsFor":"${task.waitsFor}"`;
    if (task.hasSteps) json += stepMembers(task);
    if (task.rank) json += `,"rank":${task.rank}`;
    if (task.expiredLeases) json += `,"expiredLeases":${task.expiredLeases}`;
    if (task.startedAtMs) json += `,"startedAt":"${formatTime(task.startedAtMs)}"`;
    if (task.error !== "") json += `,"error":${JSON.stringify(task.error)}`;
    json += `,"tenant":"${tenant}","createdAt":"${formatTime(task.createdAtMs)}"`;
    json += `,"updatedAt":"${formatTime(task.updatedAtMs)}"`;
    if (task.metadata !== null) json += fieldMembers(task.metadata);
    return `${json}${more}}`;
  }

  /** Serializes task `i` of a grant for its worker, including the lease token. */
  granted(grant: Grant, i: number): string {
    const task: TaskView = {
      id: formatTaskId(grant.ids, i * 16),
      tenant: grant.tenant,
      queue: grant.queue,
      priority: grant.priority,
      state: "leased",
      failureReason: null,
      attempts: grant.attempts[i] ?? 0,
      maxAttempts: grant.maxAttempts[i] ?? 0,
      payload: grant.payloads.subarray(grant.payloadFrom[i], grant.payloadTo[i]),
      workerId: grant.workerId,
      leaseToken: grant.leaseToken,
      leaseUntilMs: grant.leaseUntilMs,
      runAtMs: 0,
      createdAtMs: grant.createdAtMs[i] as number,
      updatedAtMs: grant.updatedAtMs,
      error: "",
      metadata: grant.metadata?.[i] ?? null,
    };
    const token = `,"leaseToken":"${grant.leaseToken}"`;
    return this.write(task, this.payload(task.payload), token + this.results(task.metadata));
  }

  /** Serializes the outcomes of a task's dependencies. */
  private results(metadata: Buffer | null): string {
    const item = metadata && itemIn(metadata, internalItems.results);
    if (!item) return "";
    const members = decodeDependencyResults(item).map((one) => {
      let json = `"${one.name}":{"taskId":"${one.taskId}","state":"${one.state}"`;
      if (one.result !== null && one.result.length > 0) json += `,${this.resultValue(one.result)}`;
      if (one.error !== "") json += `,"error":${JSON.stringify(one.error)}`;
      return `${json}${one.isLeftOut ? ',"omitted":true' : ""}}`;
    });
    return `,"results":{${members.join()}}`;
  }

  /** Serializes a result as {taskId, state, result?, error?, finishedAt}. */
  result(taskId: string, state: TaskState, view: Omit<ResultView, "status">): string {
    let json = `{"taskId":"${taskId}","state":"${state}"`;
    const { result, artifacts } = splitResult(view.result);
    if (result !== null && result.length > 0) json += `,${this.resultValue(result)}`;
    if (artifacts !== "") json += `,"artifacts":${artifacts}`;
    if (view.error !== "") json += `,"error":${JSON.stringify(view.error)}`;
    return `${json},"finishedAt":"${formatTime(view.completedAtMs)}"}`;
  }

  /**
   * Serializes the payload field. A payload sent over gRPC may be empty (null) or not JSON (base64,
   * or a string for codeQ).
   */
  payload(bytes: Buffer): string {
    if (this.dialect === "codeq") {
      if (bytes.length === 0) return '"payload":"null"';
      if (isUtf8(bytes)) return `"payload":${JSON.stringify(bytes.toString("utf8"))}`;
      return `"payloadBase64":"${bytes.toString("base64")}"`;
    }
    if (bytes.length === 0) return '"payload":null';
    return this.reader.isJson(bytes, 0, bytes.length)
      ? `"payload":${bytes.toString("utf8")}`
      : `"payloadBase64":"${bytes.toString("base64")}"`;
  }

  /** Serializes the field `result`, or `resultBase64` if the bytes are not JSON. */
  resultValue(bytes: Buffer): string {
    return this.reader.isJson(bytes, 0, bytes.length)
      ? `"result":${bytes.toString("utf8")}`
      : `"resultBase64":"${bytes.toString("base64")}"`;
  }
}

function stepMembers({ hasSteps, step, stepAttempts, unreadSignals, ending }: TaskView): string {
  return membersOf({ hasSteps, step, stepAttempts, unreadSignals, ending });
}

/** Like the task's `error`, the exception disappears when the task waits, completes or is retried. */
function exceptionMember(task: TaskView, { attempts }: TaskHistoryView): string {
  if (task.state === "waiting") return "";
  const last = attempts.findLast(({ outcome }) => outcome !== "canceled");
  const pastAttempts = task.attempts - (task.state === "leased" ? 1 : 0);
  if (last === undefined) return "";
  // The retry of a step and a cleanup keep the error, but not the count of attempts.
  const isStepError = task.hasSteps && last.error !== "" && task.error.startsWith(last.error);
  const isCaught = last.step !== undefined && last.outcome === "failed" && task.state !== "failed";
  const isCurrent = isStepError || (!isCaught && pastAttempts > 0 && last.number <= pastAttempts);
  return isCurrent ? membersOf({ exception: last.exception }) : "";
}

function historyMembers({ progress, attempts }: TaskHistoryView): string {
  const report = progress && {
    progress: progress.share,
    ...(progress.text !== "" && { progressText: progress.text }),
    progressAt: formatTime(progress.atMs),
  };
  // A step can have several attempts under one lease.
  const endBefore = (index: number, name: string) =>
    attempts.findLast(({ step }, i) => i < index && step?.name === name)?.finishedMs ?? 0;
  const attemptHistory = attempts.map(
    ({ number, outcome, startedMs, finishedMs, worker, error, exception, step }, i) => ({
      number,
      workerId: worker,
      startedAt: formatTime(Math.max(startedMs, step?.attempt ? endBefore(i, step.name) : 0)),
      finishedAt: formatTime(finishedMs),
      outcome,
      step: step?.name,
      stepAttempt: step?.attempt || undefined,
      ...(error !== "" && { error }),
      exception,
    }),
  );
  return membersOf({ ...report, attemptHistory });
}

/** Serializes a task's optional fields, each preceded by a comma. The attributes are verbatim. */
export function fieldMembers(metadata: Buffer): string {
  const fields = decodeMetadata(metadata);
  if (fields.attributes === undefined) return membersOf(fields);
  return `${membersOf({ ...fields, attributes: undefined })},"attributes":${fields.attributes}`;
}

/** Serializes an object's fields, each preceded by a comma. */
function membersOf(fields: object): string {
  const json = JSON.stringify(fields);
  return json === "{}" ? "" : `,${json.slice(1, -1)}`;
}
