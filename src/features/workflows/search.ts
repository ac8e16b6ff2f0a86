/**
 * Finds the workflows that match a filter, by id or by creation time. They are stored by id, so an
 * order by time scans them, up to a bound. The query uses JSON, so property names are wire names.
 */

import { asBuffer, ByteReader } from "../../base/bytes.ts";
import { u48String } from "../../queue/state/keys.ts";
import { FirstKeys } from "../../shard/queries/listing.ts";
import {
  type PageArgs,
  type Query,
  type ShardData,
  subtypedQueryNumber,
} from "../../shard/queries/query.ts";
import { progressAfter, readSummaries, type WorkflowView } from "./queries.ts";
import { decodeProgress, type WorkflowState, workflowId } from "./state.ts";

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

export const findWorkflowsQuery: Query<PageArgs & WorkflowFilter, FoundWorkflows> = {
  number: subtypedQueryNumber,
  subtype: "findWorkflows",
  run: findWorkflows,
};

async function findWorkflows(
  shard: ShardData,
  args: PageArgs & WorkflowFilter,
): Promise<FoundWorkflows> {
  const { tenant, after, limit, state, text, order } = args;
  const first = new FirstKeys(limit, "ascending");
  let from = workflowId(tenant, order === "id" ? after : "");
  let isExact = false;
  for (let scanned = 0; scanned < rowsMax && !isExact; scanned += windowRows) {
    const { rows, isAll } = await progressAfter(shard, from, windowRows);
    for (const [id, row] of rows) {
      from = id;
      const key = id.slice(tenant.length + 1);
      if (text !== null && !key.includes(text)) continue;
      const progress = decodeProgress(new ByteReader(asBuffer(row)));
      const position = timeOf(order, progress.createdMs) + key;
      if (position > after && (state ?? progress.state) === progress.state) first.add(position);
    }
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
