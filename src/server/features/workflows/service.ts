/** Workflows, each stored in the shard that its key hashes to. */

import { ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { codeOfNumber, QueueError } from "../../../common/base/errors.ts";
import { mapInSlices } from "../../../common/base/fair-scheduler.ts";
import { shardOfTaskId } from "../../../common/base/task/id.ts";
import { encodeTaskRecord } from "../../../engine/queue/state/task-record.ts";
import { keyedTaskId } from "../../router/keyed-ids.ts";
import {
  type CommandWith,
  mergePage,
  type PageBounds,
  pageArgs,
  type ShardClient,
} from "../../router/shard-client.ts";
import type { WorkflowAccess } from "./access.ts";
import type { WorkflowResult } from "./commands.ts";
import { workflowConstants } from "./constants.ts";
import { encodedTaskBytes, type NewEdge, type NewWorkflowTask, tooManyEdges } from "./new-tasks.ts";
import {
  findWorkflowsQuery,
  type WorkflowFilter,
  type WorkflowView,
  workflowsQuery,
  workflowViewBytes,
} from "./queries.ts";
import { type WorkflowSettings, waitsForOthers } from "./state.ts";

export type { WorkflowView } from "./queries.ts";

/** A workflow task as the edge provides it. */
export interface WorkflowTaskInput extends Omit<NewWorkflowTask, "record"> {
  readonly maxAttempts: number;
  /** The encoded task fields (common/base/task/fields.ts), including `workflow` and `slice`. */
  readonly metadata: Buffer;
  /** The payload is bytes[from..to). */
  readonly payload: { readonly bytes: Uint8Array; readonly from: number; readonly to: number };
}

export interface NewWorkflow {
  readonly key: string;
  readonly options: WorkflowSettings;
  readonly tasks: readonly WorkflowTaskInput[];
}

export interface WorkflowViewPage {
  readonly workflows: readonly WorkflowView[];
  readonly next: string | null;
  /** See `FoundWorkflows`. */
  readonly isExact?: boolean;
}

export class WorkflowService {
  private readonly shards: ShardClient;
  /** The total size of the payloads of one request. */
  private readonly bytesMax: number;

  constructor(shards: ShardClient, payloadBytes: number = constants.payloadBytes) {
    this.bytesMax = Math.max(workflowConstants.workflowBytes, payloadBytes);
    this.shards = shards;
  }

  /**
   * Creates all tasks of a workflow atomically.
   * @returns true if a workflow with that key already existed; it is left unchanged
   */
  async create(tenant: string, { key, options, tasks }: NewWorkflow): Promise<boolean> {
    checkSize(tasks, this.bytesMax);
    const command = {
      kind: "createWorkflow",
      tenant,
      key,
      options,
      tasks: await this.shards.inSlices(tenant, mapInSlices(tasks, withRecord)),
    } as const;
    return (await this.submit(tenant, key, command, encodedTaskBytes(command.tasks))).isDuplicate;
  }

  /**
   * Adds tasks to an active workflow, skipping names that it already has.
   * @param access - the caller's rights, which the command checks
   */
  async extend(
    tenant: string,
    key: string,
    items: readonly WorkflowTaskInput[],
    access: WorkflowAccess,
  ): Promise<void> {
    checkSize(items, this.bytesMax);
    const tasks = await this.shards.inSlices(tenant, mapInSlices(items, withRecord));
    const command = { kind: "extendWorkflow", tenant, key, tasks } as const;
    const isRestricted = access.queues !== null || access.cancelQueues !== null;
    const sent = isRestricted ? { ...command, access } : command;
    await this.submit(tenant, key, sent, encodedTaskBytes(tasks));
  }

  /** @param withDetails - whether to read the times and errors of its tasks */
  async get(tenant: string, key: string, withDetails = false): Promise<WorkflowView> {
    const args = { tenant, key, withDetails, after: "", limit: 1 };
    const [view] = await this.shards.query(this.shardOf(tenant, key), workflowsQuery, args);
    if (!view) throw new QueueError("not_found", "no such workflow");
    return view;
  }

  async list(tenant: string, page: PageBounds) {
    const parts = await this.shards.queryAvailable(workflowsQuery, pageArgs(tenant, page), page);
    const { items, next } = mergePage(parts, page, ({ key }) => key, workflowViewBytes);
    return { workflows: items, next };
  }

  /** Like `list`, with a filter or an order. */
  async find(tenant: string, filter: WorkflowFilter, page: PageBounds) {
    const args = { ...pageArgs(tenant, page), ...filter };
    const parts = await this.shards.queryAvailable(findWorkflowsQuery, args, page);
    const { items, next } = mergePage(
      parts.map(({ found }) => found),
      page,
      ({ position }) => position,
      ({ view }) => workflowViewBytes(view),
    );
    return {
      workflows: items.map(({ view }) => view),
      next,
      isExact: parts.every(({ isExact }) => isExact),
    };
  }

  async change(tenant: string, key: string, action: "cancel" | "retry"): Promise<void> {
    await this.submit(tenant, key, { kind: "changeWorkflow", tenant, key, action }, 0);
  }

  private async submit(
    tenant: string,
    key: string,
    command: CommandWith<WorkflowResult>,
    bytes: number,
  ): Promise<WorkflowResult> {
    const hasEffect = ({ isDuplicate }: WorkflowResult) => !isDuplicate;
    const options = { bytes, forward: "ifConcerned", hasEffect } as const;
    const result = await this.shards.submit(this.shardOf(tenant, key), command, options);
    if (result.code === 0) return result;
    throw new QueueError(codeOfNumber(result.code) ?? "internal", result.message);
  }

  private shardOf(tenant: string, key: string): number {
    return shardOfTaskId(keyedTaskId(tenant, `$workflow/${key}`), 0, this.shards.routes.shardCount);
  }
}

function withRecord({
  maxAttempts,
  metadata,
  payload,
  ...task
}: WorkflowTaskInput): NewWorkflowTask {
  const out = new ByteWriter(payload.to - payload.from + metadata.length + 32);
  const record = { maxAttempts, delayMs: 0, runAtMs: waitsForOthers, metadata };
  encodeTaskRecord(out, record, payload.bytes, payload.from, payload.to);
  return { ...task, record: out.finish() };
}

/**
 * Checks the bounds that keep the command of one call within a peer frame.
 * @throws QueueError payload_too_large, invalid_argument
 */
function checkSize(tasks: readonly WorkflowTaskInput[], bytesMax: number): void {
  let bytes = 0;
  let edges = 0;
  for (const { payload, after } of tasks) {
    bytes += payload.to - payload.from;
    edges += after.length;
  }
  if (edges > workflowConstants.workflowEdges) {
    throw new QueueError("invalid_argument", tooManyEdges, { field: "tasks" });
  }
  if (bytes <= bytesMax) return;
  const rule = `tasks: the payloads of one request total at most ${bytesMax} bytes`;
  const message = `${rule}; add the other tasks to the workflow in another request`;
  throw new QueueError("payload_too_large", message, { field: "tasks" });
}

export type { NewEdge };
