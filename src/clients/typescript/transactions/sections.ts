/** Lists and counts the tasks of a single-shard queue in order. */

import type * as types from "../../../common/api/generated/types.ts";
import type { HttpRequester } from "../http/request.ts";
import type { CallOptions } from "../http/types/common.ts";

/**
 * Reads a page of a section. It may be short, or empty, even if it has a cursor. The cursor includes
 * what remains of `offset`, so the next query must leave that out.
 */
export function listSection(
  http: HttpRequester,
  queue: string,
  query: types.ListSectionTasksRequest,
  call: CallOptions = {},
): Promise<types.SectionPageRecord> {
  return http.call("listSectionTasks", [queue], { fields: query, call });
}

export async function countSection(
  http: HttpRequester,
  queue: string,
  filter: types.CountSectionTasksRequest,
  call: CallOptions = {},
): Promise<number> {
  return (await http.call("countSectionTasks", [queue], { fields: filter, call })).count;
}
