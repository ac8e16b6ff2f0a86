/**
 * Each webhook delivery is a task, created by the same command that finishes the task it reports.
 * Every finish therefore has exactly one delivery, even if the leader changes. Nodes claim these
 * tasks as workers do (delivery/).
 */

import { asBuffer, ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { splitResult } from "../../../common/base/task/artifacts.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { encodeMetadata } from "../../../common/base/task/metadata.ts";
import {
  type FinalState,
  finalStates,
  systemTenant,
  webhookDefaults,
} from "../../../common/base/webhooks.ts";
import { createBlock, hasKeyCapacity } from "../../../engine/queue/commands/create.ts";
import { readResultRow } from "../../../engine/queue/commands/settle-groups.ts";
import type { FollowUp, QueueModule } from "../../../engine/queue/module.ts";
import {
  cancelReasonOf,
  col,
  failureReasonOf,
  leaseExpiredResult,
  type TaskBlock,
  type TaskPlace,
  taskState,
} from "../../../engine/queue/state/block.ts";
import { followUpPrefixes } from "../../../engine/queue/state/keys.ts";
import { webhookOf } from "../../../engine/queue/state/on-finish.ts";
import { resultKey, type State } from "../../../engine/queue/state/state.ts";
import { encodeTaskRecord } from "../../../engine/queue/state/task-record.ts";

/** Deliveries that are stored as one block. */
interface Batch {
  readonly tenant: string;
  /** The receiving host and port. Deliveries to different hosts are claimed round robin. */
  readonly fairnessKey: string;
  readonly records: ByteWriter;
  count: number;
}

const priority = 5;

const followUp: FollowUp = {
  prefix: followUpPrefixes.webhook,
  prefetch: () => null,
  apply(state) {
    const batches = new Map<string, Batch>();
    for (const task of state.finishedTasks.splice(0)) {
      const end = finalStateOf(task);
      const url = end && urlFor(task.block, end);
      if (url) add(state, batches, task, { end, url });
    }
    for (const batch of batches.values()) flush(state, batch);
  },
};

/** Returns the task's final state, or null if a follow-up has already retried it. */
function finalStateOf({ block, offset }: TaskPlace): FinalState | null {
  const current = block.get(col.STATE, offset);
  return finalStates[current - taskState.completed] ?? null;
}

/** A task's own webhook fires for every final state, a queue's only for those in `webhookStates`. */
function urlFor(block: TaskBlock, end: FinalState): string | null {
  const own = block.rules?.fields.webhook;
  if (own !== undefined) return own;
  const { webhookStates = finalStates } = block.queue.settings ?? {};
  return webhookStates.includes(end) ? (webhookOf(block) ?? null) : null;
}

interface Delivery {
  readonly end: FinalState;
  readonly url: string;
}

function add(state: State, batches: Map<string, Batch>, task: TaskPlace, delivery: Delivery): void {
  const tenant = task.block.queue.tenant.name;
  const host = hostOf(delivery.url);
  const name = `${tenant} ${host}`;
  let batch = batches.get(name);
  if (batch?.count === constants.blockTasks) {
    flush(state, batch);
    batch = undefined;
  }
  // Once the shard has too many keys, deliveries are no longer claimed round robin by host.
  batch ??= {
    tenant,
    fairnessKey: hasKeyCapacity(state, batches.size + 1) ? host : "",
    records: new ByteWriter(512),
    count: 0,
  };
  batches.set(name, batch);
  batch.count++;
  const taskId = formatTaskId(task.block.idOf(task.offset, state.home));
  const body = bodyOf(state, task, taskId, delivery.end);
  const { maxAttempts = webhookDefaults.maxAttempts } = settingsOf(state, tenant);
  const metadata = encodeMetadata({
    webhook: delivery.url,
    fairnessKey: batch.fairnessKey,
    tags: [taskId],
  });
  const record = { maxAttempts, delayMs: 0, runAtMs: 0, metadata };
  encodeTaskRecord(batch.records, record, body, 0, body.length);
}

/** Returns the settings of the delivery queue, which is configured like any other queue. */
function settingsOf(state: State, tenant: string) {
  return state.findQueue(systemTenant, tenant)?.settings ?? {};
}

function flush(state: State, { tenant, records, count }: Batch): void {
  const { maxAttempts: _, ...defaults } = webhookDefaults;
  const { backoffPolicy, backoffSeconds, backoffMaxSeconds, doneRetentionSeconds } = {
    ...defaults,
    ...settingsOf(state, tenant),
  };
  const rules = encodeMetadata({
    backoffPolicy,
    backoffSeconds,
    backoffMaxSeconds,
    doneRetentionSeconds,
  });
  createBlock(state, {
    tenant: systemTenant,
    queue: tenant,
    priority,
    count,
    records: records.finish(),
    rules,
  });
}

/** Returns the host of an HTTP(S) URL, without user info. */
function hostOf(url: string): string {
  const [, name = "", port = ""] = /^https?:\/\/(?:[^/?#]*@)?([^/?#:]*)([^/?#]*)/u.exec(url) ?? [];
  return (name + port).toLowerCase().slice(0, 128) || "-";
}

/**
 * Returns the JSON body, with `type` and `timestamp` of Standard Webhooks. A receiver cannot say
 * which names it expects, so the body also has codeQ's.
 */
function bodyOf(state: State, task: TaskPlace, taskId: string, end: FinalState): Buffer {
  const { block } = task;
  const time = formatTime(state.wallMs);
  const status = end === "completed" ? "COMPLETED" : "FAILED";
  const { result, error } = outcomeOf(state, task, end);
  let json = `{"type":"task.${end}","timestamp":"${time}","taskId":"${taskId}"`;
  json += `,"queue":"${block.queue.name}","state":"${end}","finishedAt":"${time}"`;
  json += `,"eventType":"${block.queue.name}","status":"${status}",${resultOf(result)}`;
  const reason = failureReasonOf(block, task.offset);
  if (reason !== null) json += `,"failureReason":"${reason}"`;
  if (error !== "") json += `,"error":${JSON.stringify(error)}`;
  return Buffer.from(`${json},"completedAt":"${time}"}`);
}

interface Outcome {
  readonly result: Buffer | null;
  readonly error: string;
}

/** Reads the result from the overlay, where the finishing command has just written it. */
function outcomeOf(state: State, { block, offset }: TaskPlace, end: FinalState): Outcome {
  const reference = block.get(col.RESULT, offset);
  const reason = cancelReasonOf(reference);
  if (reason !== null) return { result: null, error: reason };
  if (end === "canceled" || end === "expired") return { result: null, error: end.toUpperCase() };
  if (reference === leaseExpiredResult) return { result: null, error: "LEASE_EXPIRED" };
  const row = reference === 0 ? null : state.overlay.get(resultKey(Math.floor(reference / 256)));
  if (!row) return { result: null, error: "" };
  const { result, error } = readResultRow(asBuffer(row), reference % 256);
  return { result, error: error?.toString() ?? "" };
}

/** Formats the result. One that is not JSON is sent as base64, so that the body stays valid. */
function resultOf(stored: Buffer | null): string {
  const { result, artifacts } = splitResult(stored);
  const files = artifacts === "" ? "" : `,"artifacts":${artifacts}`;
  if (result === null || result.length === 0) return `"result":null${files}`;
  const text = result.toString();
  try {
    JSON.parse(text);
    return `"result":${text}${files}`;
  } catch {
    return `"resultBase64":"${result.toString("base64")}"`;
  }
}

export const webhookModule = {
  commands: [],
  followUp,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    webhook: typeof webhookModule;
  }
}
