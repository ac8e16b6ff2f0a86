/** The field that filters a list by its queue. */
import { filterBy, route } from "../navigation.ts";
import { summary } from "../summary.ts";
import { SearchField } from "./search-field.tsx";

export function QueueFilter() {
  return (
    <SearchField
      label="Queue"
      value={route.value.query["queue"] ?? ""}
      names={(summary.value?.list ?? []).map(({ queue }) => queue)}
      onChange={(queue) => filterBy({ queue })}
    />
  );
}
