/**
 * The state of a workflow: its definition (tasks and dependencies) and its progress (their
 * outcomes). The tasks are ordinary tasks; a waiting one is delayed indefinitely
 * (engine/queue/state/block.ts). The objects in memory are a cache of the rows.
 *
 *   active → completed | failed | canceled | expired   (once all tasks have finished)
 *
 * A retry makes a workflow active again (guard.ts). It is deleted with its last task.
 */

import { asBuffer, ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import { type Pool, type PoolLedger, stringBytes } from "../../../engine/queue/pools.ts";
import { never, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { DueHeap, type DueItem } from "../../../engine/queue/state/due-heap.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { workflowConstants, workflowEndings } from "./constants.ts";

/**
 * What happens to a task when a predecessor fails. Stored by index.
 * - `cancel`: the task is canceled.
 * - `run`: the task runs anyway.
 * - `fail`: the workflow fails, with all its tasks.
 */
export const failureRules = ["cancel", "run", "fail"] as const;
export type FailureRule = (typeof failureRules)[number];
const ruleIndexes: Readonly<Record<FailureRule, number>> = { cancel: 0, run: 1, fail: 2 };

/** Stored by index. `expired` means that the workflow did not finish by its deadline. */
export const workflowStates = ["active", "completed", "failed", "canceled", "expired"] as const;
export type WorkflowState = (typeof workflowStates)[number];

export type WorkflowEnding = (typeof workflowEndings)[number];

export interface Edge {
  /** The predecessor's index in `members`. */
  readonly before: number;
  readonly onFailure: FailureRule;
}

/** A block that stores tasks of the workflow. */
export interface MemberBlock {
  readonly key: string;
  readonly queue: string;
}

export interface WorkflowMember {
  readonly name: string;
  /** The index of its block in `blocks`, and its offset in that block. */
  readonly blockIndex: number;
  readonly offset: number;
  /** The delay after all predecessors have finished. */
  readonly delayMs: number;
  /** The size of its task record. */
  readonly bytes: number;
  after: readonly Edge[];
  /** The `taskState` in which it finished; 0 while it is unfinished. */
  outcome: number;
  /** The size of its result and error. */
  resultBytes: number;
}

/** The members of one block by offset, laid out for the scan after each change. */
export interface BlockMembers {
  readonly members: Int32Array;
  /** Their outcomes. */
  readonly seen: Uint8Array;
}

/** The options of a workflow. */
export interface WorkflowSettings {
  /** The time from creation or retry to the deadline; 0 for no deadline. */
  readonly withinMs: number;
  /** The retention after it finishes; 0 for the server's task retention. */
  readonly keepMs: number;
}

export class Workflow {
  readonly tenant: string;
  readonly key: string;
  readonly options: WorkflowSettings;
  readonly blocks: MemberBlock[] = [];
  readonly members: WorkflowMember[] = [];
  readonly byName = new Map<string, number>();
  /** The indexes of each member's successors. */
  readonly next: number[][] = [];
  /** Those of them that cannot run if the member fails. */
  readonly dependents: number[][] = [];
  /** The members whose failure fails the whole workflow. */
  private readonly fatal = new Set<number>();
  /** By member: its unfinished predecessors, and the failed ones without which it cannot run. */
  private waitingFor = new Int32Array(0);
  private failedFor = new Int32Array(0);
  /** Parallel to `blocks`. */
  readonly byBlock: BlockMembers[] = [];
  /** The number of unfinished members. */
  open = 0;
  /** In row format: one outcome byte per member, then a 24-bit result size per member. */
  ends = Buffer.alloc(0);
  state: WorkflowState = "active";
  /** The state that an active workflow gets once its canceled tasks have run their cleanups. */
  ending: WorkflowEnding | null = null;
  createdMs = 0;
  /** 0 while it is active. */
  finishedMs = 0;
  /** 0 if it has no deadline or has finished. */
  deadlineMs = 0;

  constructor(tenant: string, key: string, options: WorkflowSettings) {
    this.tenant = tenant;
    this.key = key;
    this.options = options;
  }

  /** The key of its rows, without their prefixes. */
  get id(): string {
    return workflowId(this.tenant, this.key);
  }

  add(member: WorkflowMember): void {
    this.byName.set(member.name, this.members.length);
    this.members.push(member);
  }

  /**
   * Rebuilds the derived indexes. Call it after members or edges change. The loops over edges use
   * indexes, because this code often runs before it is optimized, when iterators are slow.
   */
  link(): void {
    const { members } = this;
    this.next.length = 0;
    this.dependents.length = 0;
    this.fatal.clear();
    const byOffset = this.blocks.map((): number[] => []);
    members.forEach(({ blockIndex, offset }, i) => {
      this.next.push([]);
      this.dependents.push([]);
      (byOffset[blockIndex] as number[])[offset] = i;
    });
    for (let i = 0; i < members.length; i++) this.linkEdges(i);
    this.byBlock.length = 0;
    for (const own of byOffset) {
      this.byBlock.push({ members: new Int32Array(own), seen: new Uint8Array(own.length) });
    }
    this.open = 0;
    this.ends = Buffer.alloc(4 * members.length);
    this.waitingFor = new Int32Array(members.length);
    this.failedFor = new Int32Array(members.length);
    for (let i = 0; i < members.length; i++) {
      this.writeOutcome(i);
      this.countOutcome(i, 1);
    }
  }

  private linkEdges(i: number): void {
    const { after } = this.members[i] as WorkflowMember;
    for (let n = 0; n < after.length; n++) {
      const { before, onFailure } = after[n] as Edge;
      this.next[before]?.push(i);
      if (onFailure !== "run") this.dependents[before]?.push(i);
      if (onFailure === "fail") this.fatal.add(before);
    }
  }

  /** Adds a member's outcome to `open` and to the counts of its successors, or removes it. */
  private countOutcome(i: number, change: 1 | -1): void {
    const { outcome } = this.members[i] as WorkflowMember;
    if (outcome === taskState.completed) return;
    this.open += outcome === 0 ? change : 0;
    const counts = outcome === 0 ? this.waitingFor : this.failedFor;
    const affected = (outcome === 0 ? this.next : this.dependents)[i] as number[];
    for (let n = 0; n < affected.length; n++) (counts[affected[n] as number] as number) += change;
  }

  private writeOutcome(i: number): void {
    const { outcome, resultBytes, blockIndex, offset } = this.members[i] as WorkflowMember;
    this.ends[i] = outcome;
    this.ends.writeUIntBE(resultBytes, this.members.length + 3 * i, 3);
    (this.byBlock[blockIndex] as BlockMembers).seen[offset] = outcome;
  }

  /** Records a member's outcome; 0 means that it was retried. */
  setOutcome(i: number, outcome: number, resultBytes: number): void {
    const member = this.members[i] as WorkflowMember;
    this.countOutcome(i, -1);
    member.outcome = outcome;
    this.countOutcome(i, 1);
    member.resultBytes = resultBytes;
    this.writeOutcome(i);
  }

  /** Decides what happens to a waiting task, given the outcomes of its predecessors. */
  actionFor({ name }: WorkflowMember): "release" | "wait" | "cancel" {
    const i = this.byName.get(name) as number;
    if (this.failedFor[i] !== 0) return "cancel";
    return this.waitingFor[i] === 0 ? "release" : "wait";
  }

  /** Returns whether the failure of this member fails the whole workflow. */
  failsWith(index: number): boolean {
    return this.fatal.has(index);
  }
}

/** Returns whether a member's outcome is that of a task that finished without completing. */
export function isFailure(outcome: number): boolean {
  return outcome !== 0 && outcome !== taskState.completed;
}

/** The run time in the record of a workflow task. */
export const waitsForOthers = never;

export function workflowId(tenant: string, key: string): string {
  return `${tenant}\0${key}`;
}

/** Returns the id of the workflow that the block's tasks belong to; null = none. */
export function workflowIdOf(block: TaskBlock): string | null {
  const key = ownerIdOf(block, "workflow");
  return key === null ? null : workflowId(block.queue.tenant.name, key);
}

export const definitionPrefix = "W";
export const progressPrefix = "w";
export const deadlinePrefix = "d";

export function encodeWorkflow(flow: Workflow): Buffer {
  const { options, blocks, members } = flow;
  const out = new ByteWriter(128 + 40 * members.length);
  out.latin1(flow.tenant);
  out.latin1(flow.key);
  out.varint(options.withinMs);
  out.varint(options.keepMs);
  out.varint(blocks.length);
  for (const { key, queue } of blocks) {
    out.latin1(key);
    out.latin1(queue);
  }
  out.varint(members.length);
  for (const { name, blockIndex, offset, delayMs, bytes, after } of members) {
    out.latin1(name);
    out.varint(blockIndex);
    out.u8(offset);
    out.varint(delayMs);
    out.varint(bytes);
    out.varint(after.length);
    for (let n = 0; n < after.length; n++) {
      const { before, onFailure } = after[n] as Edge;
      out.varint(before * failureRules.length + ruleIndexes[onFailure]);
    }
  }
  return out.finish();
}

/**
 * Decodes the definition. Call `readProgress` next.
 * @throws DecodeError
 */
export function decodeWorkflow(input: ByteReader): Workflow {
  const [tenant, key] = [input.latin1(), input.latin1()];
  const flow = new Workflow(tenant, key, { withinMs: input.varint(), keepMs: input.varint() });
  const blockCount = countOf(input);
  for (let i = 0; i < blockCount; i++)
    flow.blocks.push({ key: input.latin1(), queue: input.latin1() });
  const members = countOf(input);
  for (let i = 0; i < members; i++) {
    const [name, blockIndex, offset] = [input.latin1(), input.varint(), input.u8()];
    const [delayMs, bytes] = [input.varint(), input.varint()];
    const after = new Array<Edge>(countOf(input));
    for (let n = 0; n < after.length; n++) {
      const edge = input.varint();
      const onFailure = failureRules[edge % failureRules.length] as FailureRule;
      after[n] = { before: Math.floor(edge / failureRules.length), onFailure };
    }
    flow.add({ name, blockIndex, offset, delayMs, bytes, after, outcome: 0, resultBytes: 0 });
  }
  return flow;
}

function countOf(input: ByteReader): number {
  const count = input.varint();
  if (count > input.left) throw new DecodeError(`${count} parts of a workflow`);
  return count;
}

export function encodeProgress(flow: Workflow): Buffer {
  const out = new ByteWriter(32 + flow.ends.length);
  out.u8(workflowStates.indexOf(flow.state));
  out.u8(flow.ending === null ? 0 : 1 + workflowEndings.indexOf(flow.ending));
  for (const time of [flow.createdMs, flow.finishedMs, flow.deadlineMs]) out.u48(time);
  out.varint(flow.members.length);
  out.bytes(flow.ends);
  return out.finish();
}

/** The part of a progress row that can be decoded without the definition. */
export interface WorkflowProgress {
  readonly state: WorkflowState;
  readonly ending: WorkflowEnding | null;
  readonly createdMs: number;
  readonly finishedMs: number;
  readonly deadlineMs: number;
  /** By member, as `Member.outcome`. */
  readonly outcomes: readonly number[];
}

/** @throws DecodeError */
export function decodeProgress(input: ByteReader): WorkflowProgress {
  const state = workflowStates[input.u8()];
  if (!state) throw new DecodeError("unknown workflow state");
  const ending = workflowEndings[input.u8() - 1] ?? null;
  const [createdMs, finishedMs, deadlineMs] = [input.u48(), input.u48(), input.u48()];
  const outcomes = [...input.bytes(input.varint())];
  return { state, ending, createdMs, finishedMs, deadlineMs, outcomes };
}

/** @throws DecodeError */
function readProgress(flow: Workflow, input: ByteReader): void {
  const { outcomes, ...progress } = decodeProgress(input);
  if (outcomes.length !== flow.members.length) {
    throw new DecodeError(`${outcomes.length} outcomes of ${flow.members.length} tasks`);
  }
  Object.assign(flow, progress);
  for (const [i, member] of flow.members.entries()) {
    member.outcome = outcomes[i] ?? 0;
    const [high, low] = [input.u8(), input.u16()];
    member.resultBytes = high * 65_536 + low;
  }
  flow.link();
}

/** Decodes a workflow from both of its rows. @throws DecodeError */
export function decodeWorkflowRows(definition: Uint8Array, progress: Uint8Array): Workflow {
  const flow = decodeWorkflow(new ByteReader(asBuffer(definition)));
  readProgress(flow, new ByteReader(asBuffer(progress)));
  return flow;
}

/** The deadline of an active workflow. */
export interface Deadline extends DueItem {
  readonly tenant: string;
  readonly key: string;
}

export function deadlineBytes(tenant: string, key: string): number {
  return 160 + 2 * (stringBytes(tenant) + stringBytes(key));
}

/** A shard's workflow cache and deadlines. */
export class Workflows {
  /** The cached workflows and their weights by id, oldest first. */
  private readonly cached = new Map<string, { readonly flow: Workflow; readonly weight: number }>();
  private weight = 0;
  readonly due = new DueHeap<Deadline>();
  readonly deadlines = new Map<string, Deadline>();
  private readonly ledger: PoolLedger;

  constructor(ledger: PoolLedger) {
    this.ledger = ledger;
  }

  find(id: string): Workflow | undefined {
    return this.cached.get(id)?.flow;
  }

  /**
   * Caches a workflow or updates its weight, evicting the oldest entries if the cache is full.
   * @param slotsMax - `State.slotsMax`, so that the cache is smaller on a node with little memory
   */
  keep(flow: Workflow, slotsMax: number): void {
    const max = Math.min(workflowConstants.workflowCachedTasks, slotsMax);
    const { id } = flow;
    this.forget(id);
    const weight = flow.members.length + 4;
    this.cached.set(id, { flow, weight });
    this.weight += weight;
    for (const first of this.cached.keys()) {
      if (this.weight <= max || first === id) break;
      this.forget(first);
    }
  }

  forget(id: string): void {
    this.weight -= this.cached.get(id)?.weight ?? 0;
    this.cached.delete(id);
  }

  /** Sets a workflow's deadline; 0 clears it. */
  setDeadline(tenant: string, key: string, dueMs: number): void {
    const id = workflowId(tenant, key);
    const known = this.deadlines.get(id);
    const change = (dueMs === 0 ? 0 : 1) - (known ? 1 : 0);
    this.ledger.charge(deadlinePool, tenant, change * deadlineBytes(tenant, key));
    if (dueMs === 0) {
      if (known) this.due.remove(known);
      this.deadlines.delete(id);
      return;
    }
    const deadline = known ?? { tenant, key, dueMs, heapAt: -1 };
    this.deadlines.set(id, deadline);
    this.due.set(deadline, dueMs);
  }
}

export const deadlinePool: Pool = {
  name: "workflows",
  remedy: "finish or cancel workflows that have a deadline",
};

const workflows = { memory: deadlinePool, create: (ledger: PoolLedger) => new Workflows(ledger) };
export const workflowsOf = (state: State): Workflows => state.moduleState(workflows);
