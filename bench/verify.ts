/**
 * Checks whether a run lost a task or completed one twice, by comparing the load generator's ledger
 * with the node's counters.
 */
import { numberOf } from "./load/payload.ts";
import type { LoadResult } from "./load/protocol.ts";
import type { LoadOutcome } from "./load-process.ts";
import { metricSum } from "./measure/exposition.ts";
import type { NodeProcess } from "./node-process.ts";

export interface Expected {
  /** The plan's `existing` tasks, which another process created. */
  readonly existing: number;
  /** Whether finished tasks are kept until the end, so that samples can be read. */
  readonly keepsDone: boolean;
}

/**
 * Longest normal gap between two usage samples, even on a busy machine. A longer gap means that the
 * machine was paused.
 */
const pauseThresholdMs = 2_000;

/** Returns a description of each problem. The list is empty for a valid run. */
export async function verify(
  node: NodeProcess,
  outcome: LoadOutcome,
  expected: Expected,
): Promise<string[]> {
  const problems = ledgerProblems(outcome);
  const metrics = await node.get("/metrics");
  for (const state of ["ready", "leased", "delayed", "failed"]) {
    const left = metricSum(metrics, "quorumq_queue_tasks", { state });
    if (left > 0) problems.push(`${left} tasks are ${state} after the drain`);
  }
  const { created, completed } = outcome.counts;
  const atNode = (op: string) => metricSum(metrics, "quorumq_tasks_total", { op });
  if (expected.existing === 0 && atNode("create") !== created) {
    problems.push(`the node created ${atNode("create")} tasks, ${created} were acknowledged`);
  }
  if (expected.existing === 0 && atNode("settle") !== completed) {
    problems.push(`the node settled ${atNode("settle")} tasks, ${completed} were acknowledged`);
  }
  if (expected.keepsDone) problems.push(...(await sampleProblems(node, outcome)));
  return problems;
}

/**
 * Returns the problems that can be detected without the node: wrong counts and a paused machine.
 */
export function ledgerProblems(outcome: LoadOutcome): string[] {
  const { counts, unfinished, server, refusals } = outcome;
  const { sent, created, completed, cycles, redelivered, completedTwice, unknown } = counts;
  const problems: string[] = [];
  if (server.longestGapMs > pauseThresholdMs) {
    problems.push(`the machine was paused for ${Math.round(server.longestGapMs)} ms`);
  }
  for (const { reason, times } of refusals) problems.push(`${times} times ${reason}`);
  if (sent !== created) problems.push(`${sent - created} creates were never acknowledged`);
  if (unfinished.length > 0) {
    const lost = created - cycles;
    problems.push(`${lost} tasks were created and never completed: ${unfinished.join(", ")}, …`);
  }
  if (completed !== cycles) problems.push(`${completed - cycles} results without a create`);
  if (completedTwice > 0) problems.push(`${completedTwice} tasks were completed twice`);
  if (redelivered > 0) problems.push(`${redelivered} tasks were delivered twice`);
  if (unknown > 0) problems.push(`${unknown} deliveries of unknown tasks`);
  return problems;
}

async function sampleProblems(node: NodeProcess, result: LoadResult): Promise<string[]> {
  const problems: string[] = [];
  for (const { id, task } of result.samples) {
    const found: unknown = JSON.parse(await node.get(`/v1/tasks/${id}`));
    const { state, payload } = found as { state: unknown; payload: unknown };
    const number = numberOf(Buffer.from(JSON.stringify(payload ?? null)), 0);
    if (state !== "completed" || number !== task) {
      problems.push(`task ${id}: ${String(state)}, number ${number} instead of ${task}`);
    }
  }
  if (result.samples.length === 0) problems.push("no task was sampled");
  return problems;
}
