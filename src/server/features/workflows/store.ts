/** Loads workflows for commands, from the cache or from prefetched rows. */
import { prefetchBlock } from "../../../engine/queue/commands/task-refs.ts";
import type { StoreReader } from "../../../engine/queue/footprint.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  decodeWorkflowRows,
  definitionPrefix,
  progressPrefix,
  type Workflow,
  workflowsOf,
} from "./state.ts";

/** Returns the rows of a workflow that are neither in the overlay nor prefetched. */
export function missingWorkflowRows(state: State, id: string): Prefetch[] {
  return [definitionPrefix + id, progressPrefix + id]
    .filter((key) => !state.isRowLoaded(key))
    .map((key) => ({ kind: "row", key }));
}

/** Prefetches the rows of a workflow that is not cached. */
export function prefetchWorkflowRows(state: State, id: string): Prefetch[] | null {
  const rows = workflowsOf(state).find(id) ? [] : missingWorkflowRows(state, id);
  return rows.length > 0 ? rows : null;
}

/** Prefetches the rows of a workflow and all its blocks. */
export function prefetchWorkflow(state: State, id: string): Prefetch[] | null {
  const rows = prefetchWorkflowRows(state, id);
  if (rows) return rows;
  let missing: Prefetch[] | null = null;
  for (const { key } of loadWorkflow(state, id)?.blocks ?? [])
    missing = prefetchBlock(state, key, missing);
  return missing;
}

/** Returns a workflow whose rows were prefetched, and caches it; null if there is none. */
export function loadWorkflow(state: State, id: string): Workflow | null {
  const cached = workflowsOf(state).find(id);
  if (cached) return cached;
  const definition = state.loadedRow(definitionPrefix + id);
  const progress = state.loadedRow(progressPrefix + id);
  if (!definition || !progress) return null;
  const flow = decodeWorkflowRows(definition, progress);
  workflowsOf(state).keep(flow, state.slotsMax);
  return flow;
}

/** Reads a workflow without caching it; null if there is none. */
export function readWorkflow(store: Pick<StoreReader, "row">, id: string): Workflow | null {
  const [definition, progress] = [store.row(definitionPrefix + id), store.row(progressPrefix + id)];
  return definition && progress ? decodeWorkflowRows(definition, progress) : null;
}
