/** The invariants between a shard's workflows and their tasks, for tests and the simulator. */
import { asBuffer } from "../../../common/base/bytes.ts";
import { col, isFinished, never, taskState } from "../../../engine/queue/state/block.ts";
import { decodeBlock } from "../../../engine/queue/state/block-codec.ts";
import { prefixes } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  deadlinePrefix,
  decodeWorkflowRows,
  definitionPrefix,
  progressPrefix,
  workflowsOf,
} from "./state.ts";

type Rows = ReadonlyMap<string, Uint8Array>;

/** @throws Error naming the workflow, its task and the rule */
export function checkWorkflows(state: State, rows: Rows): void {
  let deadlines = 0;
  for (const [key, value] of rows) {
    if (key.startsWith(definitionPrefix)) deadlines += checkWorkflow(state, rows, key, value);
    const hasDefinition = rows.has(definitionPrefix + key.slice(1));
    must(!key.startsWith(progressPrefix) || hasDefinition, key, "progress row without a workflow");
    must(!key.startsWith(deadlinePrefix) || hasDefinition, key, "deadline row without a workflow");
  }
  must(workflowsOf(state).deadlines.size === deadlines, "", "deadlines in memory", deadlines);
}

/** Returns 1 if the workflow has a deadline, otherwise 0. */
function checkWorkflow(state: State, rows: Rows, key: string, value: Uint8Array): number {
  const id = key.slice(1);
  const progress = rows.get(progressPrefix + id);
  if (!progress) throw new Error(`workflow ${id}: no progress`);
  const flow = decodeWorkflowRows(value, progress);
  const blocks = flow.blocks.map((block) => {
    const row = rows.get(prefixes.block + block.key);
    return row && decodeBlock(block.key, asBuffer(row), (queue) => state.queues.get(queue));
  });
  for (const member of flow.members) {
    const { name, offset, outcome } = member;
    const block = blocks[member.blockIndex];
    const now = block?.get(col.STATE, offset) ?? taskState.removed;
    const seen = isFinished(now) ? now : 0;
    if (now === taskState.removed) must(outcome !== 0, id, name, "a removed task has an outcome");
    else must(outcome === seen, id, name, "the outcome matches the task", outcome, seen);
    if (!block || now === taskState.removed) continue;
    const isWaiting = now === taskState.delayed && block.get(col.DUE, offset) === never;
    const action = flow.actionFor(member);
    must(!isWaiting || action === "wait", id, name, "a task waits only for others", action);
    const isKept = isFinished(now) && block.get(col.DUE, offset) === never;
    must(
      !isFinished(now) || isKept === (flow.state === "active"),
      id,
      name,
      "retained while active",
    );
  }
  const isOpen = flow.open > 0;
  must(isOpen === (flow.state === "active"), id, "active while a task is unfinished", flow.state);
  must(isOpen || flow.ending === null, id, "ending only while active", flow.ending);
  must(isOpen || blocks.some((block) => block), id, "deleted with its last task");
  const hasRow = rows.has(deadlinePrefix + id);
  must(hasRow === flow.deadlineMs > 0, id, "row of its deadline", hasRow);
  return hasRow ? 1 : 0;
}

function must(holds: boolean, ...what: readonly unknown[]): void {
  if (!holds) throw new Error(`workflow ${what.join(" ")}`);
}
