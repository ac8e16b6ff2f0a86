/**
 * Reads workflows, and the results of a claimed task's dependencies. The query uses JSON, so
 * property names are wire names.
 */

import { asBuffer, ByteReader } from "../../../common/base/bytes.ts";
import { mapInSlices, oneSlice, type Slices } from "../../../common/base/fair-scheduler.ts";
import {
  type DependencyResult,
  encodeDependencyResults,
} from "../../../common/base/task/dependency-results.ts";
import type { Grant } from "../../../common/base/task/grant.ts";
import { formatTaskAt } from "../../../common/base/task/id.ts";
import { internalItems, withItem } from "../../../common/base/task/metadata.ts";
import { type TaskState, taskStates } from "../../../common/base/task/state.ts";
import type { ClaimedTasks } from "../../../engine/queue/command.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import {
  cancelReasonOf,
  col,
  isFinished,
  never,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import { keyBytes, u48String } from "../../../engine/queue/state/keys.ts";
import { FailureReader, type TaskFailure } from "../../../engine/shard/queries/failures.ts";
import { FirstKeys, readRange } from "../../../engine/shard/queries/listing.ts";
import {
  type PageArgs,
  pagePart,
  type Query,
  type ShardData,
} from "../../../engine/shard/queries/query.ts";
import { findBlock, readOutcome } from "../../../engine/shard/queries/task-reads.ts";
import { workflowConstants } from "./constants.ts";
import type { NewEdge } from "./new-tasks.ts";
import {
  decodeProgress,
  progressPrefix,
  type Workflow,
  type WorkflowEnding,
  type WorkflowMember,
  type WorkflowState,
  workflowId,
  workflowsOf,
} from "./state.ts";
import { readWorkflow } from "./store.ts";

/** Selects one workflow with its tasks by `key`, or a page of workflows without their tasks. */
export interface WorkflowsArgs {
  readonly tenant: string;
  readonly key?: string;
  /** Whether the tasks get their times and errors. */
  readonly withDetails?: boolean;
  readonly after: string;
  readonly limit: number;
}

export interface WorkflowView {
  readonly key: string;
  readonly state: WorkflowState;
  readonly ending: WorkflowEnding | null;
  /** Times are in ms since the epoch, or 0 if absent. */
  readonly createdMs: number;
  readonly finishedMs: number;
  readonly deadlineMs: number;
  readonly queues: readonly string[];
  readonly tasks: number;
  readonly completed: number;
  /** The number of tasks that finished without completing. */
  readonly failed: number;
  /** The name and error of the first of its tasks that has failed. */
  readonly error?: string;
  readonly list?: readonly WorkflowTask[];
}

/** Times are in ms since the epoch, or 0 if absent. */
export interface TaskDetails {
  readonly attempts: number;
  /** When the current or last attempt started. */
  readonly startedMs: number;
  readonly finishedMs: number;
  readonly error: string;
}

export interface WorkflowTask extends Partial<TaskDetails> {
  readonly name: string;
  readonly taskId: string;
  readonly queue: string;
  /** `waiting` means blocked by dependencies; `removed` means purged. */
  readonly state: TaskState | "removed";
  readonly after: readonly NewEdge[];
}

export const workflowsQuery: Query<WorkflowsArgs, readonly WorkflowView[]> = {
  name: "workflows",
  run: readWorkflows,
};

async function readWorkflows(
  shard: ShardData,
  { tenant, key, withDetails = false, after, limit }: WorkflowsArgs,
): Promise<WorkflowView[]> {
  if (key !== undefined)
    return shard.inSlices(tenant, readWithTasks(shard, workflowId(tenant, key), withDetails));
  const { rows } = await progressAfter(shard, workflowId(tenant, after), limit);
  return readSummaries(shard, tenant, [...rows.keys()]);
}

/** Reads workflows without their tasks, until they fill a page. */
async function readSummaries(
  shard: ShardData,
  tenant: string,
  ids: readonly string[],
): Promise<WorkflowView[]> {
  const view = (id: string) => {
    const workflow = findWorkflow(shard, id);
    return workflow ? [viewOf(shard, workflow)] : [];
  };
  const part = pagePart(ids, view, ([one]) => (one ? workflowViewBytes(one) : 0));
  return (await shard.inSlices(tenant, part)).flat();
}

/** Copies the states in one slice, so that they are consistent, and formats the tasks afterwards. */
function* readWithTasks(
  shard: ShardData,
  id: string,
  withDetails: boolean,
): Slices<WorkflowView[]> {
  const workflow = findWorkflow(shard, id);
  if (!workflow) return [];
  const view = viewOf(shard, workflow);
  const blocks = workflow.blocks.map(({ key }) => findBlock(shard, key));
  const members = workflow.members.map((member) => {
    const state = stateOf(blocks[member.blockIndex] ?? null, member.offset);
    return { member, state, after: member.after };
  });
  const failures = new FailureReader(shard);
  const detailsOf = ({ blockIndex, offset }: WorkflowMember) => {
    const block = withDetails && blocks[blockIndex];
    return block ? readDetails(shard, failures, block, offset) : {};
  };
  const list = yield* mapInSlices(members, ({ member, state, after }) => ({
    name: member.name,
    taskId: idOf(shard, workflow, member),
    queue: workflow.blocks[member.blockIndex]?.queue ?? "",
    state,
    ...detailsOf(member),
    after: after.map(({ before, onFailure }) => {
      return { name: workflow.members[before]?.name ?? "", onFailure };
    }),
  }));
  return [{ ...view, list }];
}

function readDetails(
  { state: { wall } }: ShardData,
  failures: FailureReader,
  block: TaskBlock,
  offset: number,
): TaskDetails {
  const [state, attempts] = [block.get(col.STATE, offset), block.get(col.ATTEMPTS, offset)];
  const updatedMs = wall.of(block.get(col.UPDATED, offset));
  const last = attempts > 0 ? failures.lastAttempt(block, offset) : null;
  const startedMs = state === taskState.leased ? updatedMs : wall.of(last?.startedMs ?? 0);
  const error =
    cancelReasonOf(block.get(col.RESULT, offset)) ?? errorOf(failures.read(block, offset));
  return { attempts, startedMs, finishedMs: isFinished(state) ? updatedMs : 0, error };
}

function errorOf(failure: TaskFailure | null): string {
  return failure ? failure.error || failure.message : "";
}

function firstError(shard: ShardData, { members, blocks }: Workflow): Pick<WorkflowView, "error"> {
  const member = members.find(({ outcome }) => outcome === taskState.failed);
  const block = member && findBlock(shard, blocks[member.blockIndex]?.key ?? "");
  const error = block ? errorOf(new FailureReader(shard).read(block, member.offset)) : "";
  return error === "" ? {} : { error: `${member?.name}: ${error}` };
}

/** Returns the size of the part of a listed workflow that can be large. */
export function workflowViewBytes({ queues }: WorkflowView): number {
  return queues.reduce((bytes, queue) => bytes + queue.length, 0);
}

/** Returns the progress rows of the tenant's next workflows by id, in order. */
function progressAfter(shard: ShardData, id: string, limit: number) {
  const { overlay } = shard.state;
  const tenant = id.slice(0, id.indexOf("\0"));
  const [gte, lt] = [`${progressPrefix}${id}\0`, `${progressPrefix}${tenant}\x01`];
  let removed = 0;
  overlay.forRange(gte, lt, (_, row) => {
    if (row === null) removed++;
  });
  const range = { gte: keyBytes(gte), lt: keyBytes(lt), limit: limit + removed };
  return readRange(shard, range, (stored) => {
    const all = new Map<string, Uint8Array | null>(
      stored.map(({ key, value }) => [key.toString("latin1"), value]),
    );
    const end = stored.length < range.limit ? lt : `${stored.at(-1)?.key.toString("latin1")}\0`;
    overlay.forRange(gte, end, (key, row) => all.set(key, row));
    const first = new FirstKeys(limit, "ascending");
    for (const [key, row] of all) if (row !== null) first.add(key);
    const rows = new Map(first.sorted().map((key) => [key.slice(1), all.get(key) as Uint8Array]));
    return { rows, isAll: end === lt && rows.size < limit };
  });
}

export const workflowOrders = ["id", "oldest", "newest"] as const;

export interface WorkflowFilter {
  readonly state: WorkflowState | null;
  /** A part of the id. */
  readonly text: string | null;
  readonly order: (typeof workflowOrders)[number];
}

export interface FoundWorkflows {
  /** In order. A list continues after a position. */
  readonly found: readonly { readonly position: string; readonly view: WorkflowView }[];
  /** False if the scan has reached its bound. */
  readonly isExact: boolean;
}

const windowRows = 512;
/** The workflows per shard that one page examines, in about half a second. */
const rowsMax = 100_000;
const lastMs = 2 ** 48 - 1;

/** Workflows are stored by id, so a filter or an order by time scans them, up to a bound. */
export const findWorkflowsQuery: Query<PageArgs & WorkflowFilter, FoundWorkflows> = {
  name: "findWorkflows",
  run: findWorkflows,
};

async function findWorkflows(
  shard: ShardData,
  args: PageArgs & WorkflowFilter,
): Promise<FoundWorkflows> {
  const { tenant, after, limit, state, text, order } = args;
  const first = new FirstKeys(limit, "ascending");
  let from = workflowId(tenant, order === "id" ? after : "");
  const examine = ([id, row]: readonly [string, Uint8Array]) => {
    from = id;
    const key = id.slice(tenant.length + 1);
    if (text !== null && !key.includes(text)) return;
    const progress = decodeProgress(new ByteReader(asBuffer(row)));
    const position = timeOf(order, progress.createdMs) + key;
    if (position > after && (state ?? progress.state) === progress.state) first.add(position);
  };
  let isExact = false;
  for (let scanned = 0; scanned < rowsMax && !isExact; scanned += windowRows) {
    const { rows, isAll } = await progressAfter(shard, from, windowRows);
    await shard.inSlices(tenant, mapInSlices(rows, examine));
    isExact = isAll || (order === "id" && first.sorted().length === limit);
  }
  const timeChars = timeOf(order, 0).length;
  const positions = new Map(
    first.sorted().map((position) => [position.slice(timeChars), position]),
  );
  const ids = [...positions.keys()].map((key) => workflowId(tenant, key));
  const views = await readSummaries(shard, tenant, ids);
  return {
    found: views.map((view) => ({ position: positions.get(view.key) as string, view })),
    isExact,
  };
}

/** Returns the part of a position that precedes the id. */
function timeOf(order: WorkflowFilter["order"], createdMs: number): string {
  if (order === "id") return "";
  return u48String(order === "oldest" ? createdMs : lastMs - createdMs);
}

/** Returns a workflow from memory, or decodes both of its rows synchronously without caching it. */
function findWorkflow({ state }: ShardData, id: string): Workflow | null {
  return (
    workflowsOf(state).find(id) ?? readWorkflow({ row: (key) => state.readRow(key) ?? null }, id)
  );
}

function viewOf(shard: ShardData, workflow: Workflow): WorkflowView {
  const { wall } = shard.state;
  const { key, state, ending, createdMs, finishedMs, deadlineMs, members, blocks } = workflow;
  const queues = [...new Set(blocks.map(({ queue }) => queue))];
  const completed = members.filter(({ outcome }) => outcome === taskState.completed).length;
  const open = members.filter(({ outcome }) => outcome === 0).length;
  const counts = { tasks: members.length, completed, failed: members.length - completed - open };
  return {
    key,
    state,
    ending,
    createdMs: wall.of(createdMs),
    finishedMs: wall.of(finishedMs),
    deadlineMs: wall.of(deadlineMs),
    queues,
    ...counts,
    ...firstError(shard, workflow),
  };
}

function stateOf(block: TaskBlock | null, offset: number): WorkflowTask["state"] {
  const state = taskStates[(block?.get(col.STATE, offset) ?? 0) - 1];
  if (!block || !state) return "removed";
  return state === "delayed" && block.get(col.DUE, offset) === never ? "waiting" : state;
}

function idOf(
  shard: ShardData,
  workflow: Workflow,
  { blockIndex, offset }: WorkflowMember,
): string {
  return formatTaskAt(
    { blockKey: workflow.blocks[blockIndex]?.key ?? "", offset },
    shard.state.home,
  );
}

/** Adds the results of their dependencies to claimed workflow tasks. */
export function withResults(
  shard: ShardData,
  claimed: ClaimedTasks,
  grant: Grant | Promise<Grant | null>,
): Grant | Promise<Grant | null> {
  const key = ownerIdOf(claimed.block, "workflow");
  return key === null ? grant : addResults(shard, claimed, { key, given: grant });
}

async function addResults(
  shard: ShardData,
  { block, offsets }: ClaimedTasks,
  { key, given }: { readonly key: string; readonly given: Grant | Promise<Grant | null> },
): Promise<Grant | null> {
  const grant = await given;
  const workflow = findWorkflow(shard, workflowId(block.queue.tenant.name, key));
  if (!grant || !workflow) return grant;
  // A claim can have 1,000 grants of one workflow, which must not be decoded for each of them.
  workflowsOf(shard.state).keep(workflow, shard.state.slotsMax);
  const at = workflow.blocks.findIndex((own) => own.key === block.key);
  const indexes = workflow.byBlock[at]?.members;
  const reader = new ResultReader(shard, workflow);
  const metadata: (Buffer | null)[] = [];
  for (const [i, offset] of offsets.entries()) {
    const own = grant.metadata?.[i] ?? null;
    const member = workflow.members[indexes?.[offset] ?? -1];
    const results = member ? await reader.before(member) : [];
    const isEmpty = results.length === 0;
    metadata.push(
      isEmpty ? own : withItem(own, internalItems.results, encodeDependencyResults(results)),
    );
  }
  return { ...grant, metadata };
}

class ResultReader {
  private readonly shard: ShardData;
  private readonly workflow: Workflow;
  private readonly blocks = new Map<number, TaskBlock | null>();

  constructor(shard: ShardData, workflow: Workflow) {
    this.shard = shard;
    this.workflow = workflow;
  }

  async before({ after }: WorkflowMember): Promise<DependencyResult[]> {
    const results: DependencyResult[] = [];
    let left: number = workflowConstants.workflowResultBytes;
    for (const { before } of after) {
      const member = this.workflow.members[before];
      if (!member) continue;
      // A claim may include ten tasks with 1,999 dependencies each.
      const reading = oneSlice(() => this.read(member));
      const read = await this.shard.inSlices(this.workflow.tenant, reading);
      const { taskId, state, result, error, isPurged } = read;
      const size = (result?.length ?? 0) + Buffer.byteLength(error);
      const isLeftOut = size > left;
      if (!isLeftOut) left -= size;
      results.push({
        name: member.name,
        taskId,
        state,
        result: isLeftOut ? null : result,
        error: isLeftOut && !isPurged ? "" : error,
        isLeftOut: isLeftOut || isPurged,
      });
    }
    return results;
  }

  private async read(member: WorkflowMember) {
    const { blockIndex: at, offset, outcome } = member;
    const taskId = idOf(this.shard, this.workflow, member);
    let block = this.blocks.get(at);
    if (block === undefined) {
      block = findBlock(this.shard, this.workflow.blocks[at]?.key ?? "");
      this.blocks.set(at, block);
    }
    const stored = block?.get(col.STATE, offset) ?? taskState.removed;
    const state = taskStates[(stored || outcome) - 1] ?? "canceled";
    if (stored === taskState.removed)
      return { taskId, state, result: null, error: "PURGED", isPurged: true };
    const reference = block?.get(col.RESULT, offset) ?? 0;
    const known = await readOutcome(this.shard, reference);
    const isEnded = state === "canceled" || state === "expired";
    const error = known?.error || (isEnded ? state.toUpperCase() : "");
    return { taskId, state, result: known?.result ?? null, error, isPurged: false };
  }
}
