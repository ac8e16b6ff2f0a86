/** Converts between a worker's messages, which follow the gRPC stream, and the bodies of HTTP. */
import type { WireCluster } from "../../../common/api/protobuf/events.ts";
import type { ResultInput } from "../../../common/api/protobuf/settle-coder.ts";
import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { DependencyResult } from "../../../common/base/task/dependency-results.ts";
import { boundException, type TaskException } from "../../../common/base/task/exception.ts";
import { pickTaskFields, type TaskFieldValues } from "../../../common/base/task/fields.ts";
import type { TaskState } from "../../../common/base/task/state.ts";
import { base64Bytes, utf8Bytes } from "../host.ts";
import { withValue } from "../http/encode.ts";
import type { Claim, DeliveredTasks, WorkerTransport } from "./transport.ts";

/** A task in the response to a claim. `payloadText` is added by http/json-source.ts. */
interface ClaimedJson extends TaskFieldValues {
  readonly id: string;
  readonly queue: string;
  readonly payloadText?: string;
  readonly payloadBase64?: string;
  readonly priority: number;
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly workerId: string;
  readonly tenant: string;
  readonly createdAt: string;
  readonly updatedAt: string;
  readonly leaseUntil: string;
  readonly leaseToken: string;
  readonly results?: Readonly<Record<string, OutcomeJson>>;
}

interface OutcomeJson {
  readonly taskId: string;
  readonly state: TaskState;
  readonly result?: unknown;
  readonly resultBase64?: string;
  readonly error?: string;
  readonly omitted?: boolean;
}

export function deliveryOf(items: readonly unknown[]): DeliveredTasks {
  const tasks = items as readonly ClaimedJson[];
  return {
    count: tasks.length,
    needsSlots: false,
    needsReceipt: false,
    isSuspect: false,
    task: (i) => receivedTaskOf(tasks[i] as ClaimedJson),
    claim: (i) => ({ id: String(tasks[i]?.id), leaseToken: Number(tasks[i]?.leaseToken) }),
  };
}

function receivedTaskOf(task: ClaimedJson): ReceivedTask {
  const { id, queue, priority, attempts, maxAttempts, workerId, leaseUntil, results } = task;
  // biome-ignore lint/style/noRestrictedGlobals: parses times and reads no clock
  const timesMs = [task.createdAt, task.updatedAt, leaseUntil].map(Date.parse);
  const [createdAtMs = 0, updatedAtMs = 0, leaseUntilMs = 0] = timesMs;
  return {
    id,
    queue,
    payload: bytesOf(task.payloadText, task.payloadBase64) ?? (utf8Bytes("") as Buffer),
    priority,
    maxAttempts,
    workerId,
    leaseUntil,
    attempts,
    tenant: task.tenant,
    createdAtMs,
    updatedAtMs,
    leaseToken: Number(task.leaseToken),
    fullLeaseMs: leaseUntilMs - updatedAtMs,
    fields: pickTaskFields(task),
    results: results === undefined ? null : Object.entries(results).map(dependencyOf),
  };
}

function dependencyOf([name, outcome]: [string, OutcomeJson]): DependencyResult {
  const { taskId, state, error = "", omitted = false } = outcome;
  const result = bytesOf(JSON.stringify(outcome.result), outcome.resultBase64);
  return { name, taskId, state, result, error, isLeftOut: omitted };
}

function bytesOf(json: string | undefined, base64: string | undefined): Buffer | null {
  if (base64 !== undefined) return base64Bytes(base64) as Buffer;
  return json === undefined ? null : (utf8Bytes(json) as Buffer);
}

/** Converts the response of `GET /cluster/nodes`. */
export function wireClusterOf(body: unknown): WireCluster {
  const { nodes = [] } = Object(body) as { readonly nodes?: readonly NodeJson[] };
  return {
    nodeId: "",
    shards: 1,
    nodes: nodes.map(({ id, grpc = "", http = "", shardsLed = [] }) => {
      return { id, grpcAddr: grpc, httpAddr: http, shardsLed };
    }),
    // Each node rejects the results that exceed its own limit.
    maxPayloadBytes: constants.payloadBytesMax,
  };
}

interface NodeJson {
  readonly id: string;
  readonly grpc?: string;
  readonly http?: string;
  readonly shardsLed?: readonly number[];
}

/** @throws QuorumQError invalid_argument if the result is bytes that are not JSON */
export function resultRequestOf(input: ResultInput): string {
  const isFailed = input.status === "FAILED";
  const fields = {
    taskId: input.taskId,
    leaseToken: String(input.leaseToken),
    state: isFailed ? "failed" : "completed",
    error: isFailed ? input.error || "failed" : undefined,
    exception: exceptionField(input.exception),
    cost: input.cost || undefined,
  };
  return withValue(fields, "result", input.result?.length ? input.result : undefined);
}

export function nackRequestOf(claim: Claim, nack: Parameters<WorkerTransport["nack"]>[1]): object {
  return {
    leaseToken: String(claim.leaseToken),
    delaySeconds: nack.delaySeconds === 0 ? undefined : Math.max(nack.delaySeconds, 0),
    error: nack.reason,
    exception: exceptionField(nack.exception),
    postpone: nack.postpone || undefined,
  };
}

export function heartbeatRequestOf(
  claim: Claim,
  { extendSeconds, note = {} }: Parameters<WorkerTransport["heartbeat"]>[1],
): object {
  const { progress, progressText, log } = note;
  const share = progress === undefined ? undefined : Math.min(Math.max(progress || 0, 0), 1);
  return {
    leaseToken: String(claim.leaseToken),
    extendSeconds,
    progress: share,
    progressText,
    log,
  };
}

function exceptionField(exception: TaskException | undefined): TaskException | undefined {
  return (exception && boundException(exception)) ?? undefined;
}
