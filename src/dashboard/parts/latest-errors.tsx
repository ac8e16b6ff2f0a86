/** Groups of equal errors: how they are read, and the panel with the newest ones. */
import { call } from "../api.ts";
import { type Polled, usePolling } from "../polling.ts";
import {
  type ErrorState,
  errorStates,
  groupKey,
  type MergedErrorGroup,
  mergeErrorGroups,
} from "../pure/error-groups.ts";
import { plural } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import { headline, shortLocation } from "../pure/stack.ts";
import type { ErrorGroupsJson } from "../pure/types.ts";
import { Panel, QueueLink, RelativeTime, Words } from "./basic.tsx";

/** The server reads tasks to group their errors, so they are polled slowly. */
const everyMs = 10_000;
const shownGroups = 4;

interface ErrorGroups {
  readonly groups: readonly MergedErrorGroup[];
  /** False if the server did not read all tasks. */
  readonly isExact: boolean;
}

/** @param queue - omitted for all queues that the token allows */
export function useErrorGroups(
  queue: string | undefined,
  states: readonly ErrorState[],
): Polled<ErrorGroups> {
  const load = async (signal: AbortSignal): Promise<ErrorGroups> => {
    const parts = await Promise.all(
      states.map(async (state) => {
        const query = { queue, state };
        return { state, ...(await call<ErrorGroupsJson>("tasks/errors", { query, signal })) };
      }),
    );
    return {
      groups: mergeErrorGroups(parts.map(({ state, groups }) => [state, groups])),
      isExact: parts.every(({ isExact }) => isExact),
    };
  };
  return usePolling(load, queue ?? "", everyMs, states.join());
}

export function errorTitle(group: MergedErrorGroup): string {
  const title = headline(group) || "No error was reported";
  return group.step === undefined ? title : `Step "${group.step}": ${title}`;
}

/** @param counts - the tasks by state, so that empty states are not searched; omitted if unknown */
export function LatestErrors(props: {
  readonly queue?: string;
  readonly counts?: Readonly<Record<ErrorState, number>>;
}) {
  const { queue, counts } = props;
  const { data } = useErrorGroups(
    queue,
    errorStates.filter((state) => counts?.[state] !== 0),
  );
  if (data === null || data.groups.length === 0) return null;
  const all = <a href={routeHref(["errors"], { queue })}>All errors</a>;
  return (
    <Panel title="Latest errors" side={all}>
      <ul class="rows latest-errors">
        {data.groups.slice(0, shownGroups).map((group) => (
          <li key={groupKey(group)}>
            <div>
              <a
                class="preview error"
                href={routeHref(["errors"], { queue: group.queue, open: group.fingerprint })}
              >
                {errorTitle(group)}
              </a>
              {group.location && (
                <code title={group.location}>
                  <Words of={shortLocation(group.location)} isPath />
                </code>
              )}
            </div>
            {queue === undefined && <QueueLink name={group.queue} />}
            <span class="soft number">
              {`${plural(group.count, "task")}${data.isExact ? "" : " or more"}, `}
              <RelativeTime at={group.lastAt} />
            </span>
          </li>
        ))}
      </ul>
    </Panel>
  );
}
