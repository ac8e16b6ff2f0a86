/** Lists and counts the tasks of a single-shard queue in order. */
import { encodePath, withQuery } from "../http/encode.ts";
import type { HttpRequester } from "../http/request.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { SectionFilter, SectionPage, SectionQuery } from "../http/types/transactions.ts";

/**
 * Reads a page of a section. It may be short, or empty, even if it has a cursor. The cursor includes
 * what remains of `offset`, so the next query must leave that out.
 */
export function listSection(
  http: HttpRequester,
  queue: string,
  query: SectionQuery,
  call: CallOptions = {},
): Promise<SectionPage> {
  const path = withQuery(encodePath`/v1/queues/${queue}/tasks`, query);
  return http.get("raw", path, call) as Promise<SectionPage>;
}

export async function countSection(
  http: HttpRequester,
  queue: string,
  filter: SectionFilter,
  call: CallOptions = {},
): Promise<number> {
  const path = withQuery(encodePath`/v1/queues/${queue}/tasks/count`, filter);
  return ((await http.get("raw", path, call)) as { readonly count: number }).count;
}
