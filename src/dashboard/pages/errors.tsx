/** The errors page: tasks whose last attempt failed, grouped by equal errors, newest first. */
import { CircleCheck } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { TaskException } from "../../common/base/task/exception.ts";
import { call, hasRole, pathOf } from "../api.ts";
import { changeMatches, changes } from "../match-actions.ts";
import { route } from "../navigation.ts";
import {
  Button,
  EmptyState,
  Facts,
  Loading,
  PageHead,
  QueueLink,
  RelativeTime,
  TaskIdLink,
  Words,
} from "../parts/basic.tsx";
import { Exception } from "../parts/exception.tsx";
import { QueueFilter, StateFilter } from "../parts/filters.tsx";
import { errorTitle, useErrorGroups } from "../parts/latest-errors.tsx";
import { usePolling } from "../polling.ts";
import {
  errorStates,
  errorStateWords,
  groupKey,
  type MergedErrorGroup,
} from "../pure/error-groups.ts";
import { count, localTime, plural } from "../pure/format.ts";
import { routeHref } from "../pure/route.ts";
import { shownException } from "../pure/stack.ts";
import type { TaskJson } from "../pure/types.ts";

const exampleMs = 5_000;

const stateWords: Readonly<Record<string, string>> = { delayed: "Retrying", failed: "Failed" };

export function ErrorsPage() {
  const { queue, state = "", open } = route.value.query;
  const states = errorStates.filter((one) => state === "" || one === state);
  const { data, error, reload } = useErrorGroups(queue, states);
  const groups = data?.groups ?? [];
  const tasks = groups.reduce((sum, group) => sum + group.count, 0);
  const found = `${plural(groups.length, "error")} in ${plural(tasks, "task")}, newest first`;
  const partial = ". There are more tasks than were searched: filter by queue";
  return (
    <>
      <PageHead title="Errors" about={data && (data.isExact ? found : found + partial)} />
      <div class="filters">
        <QueueFilter />
        <StateFilter states={errorStates} wordOf={(one) => stateWords[one]} />
      </div>
      {data === null && <Loading error={error} />}
      {groups.map((group, i) => (
        <Group
          key={groupKey(group)}
          group={group}
          isLinked={group.fingerprint === open}
          isFirst={i === 0 && open === undefined}
          onChange={reload}
        />
      ))}
      {data !== null && groups.length === 0 && (
        <EmptyState icon={CircleCheck} title="No errors">
          <p>Tasks that have failed or wait for another attempt appear here, grouped by error.</p>
        </EmptyState>
      )}
    </>
  );
}

function Group(props: {
  readonly group: MergedErrorGroup;
  /** Whether the link to the page names this group. */
  readonly isLinked: boolean;
  readonly isFirst: boolean;
  readonly onChange: () => void;
}) {
  const { group, isLinked, isFirst, onChange } = props;
  const { queue, fingerprint: error, location } = group;
  const [isOpen, setOpen] = useState(isLinked || isFirst);
  const element = useRef<HTMLElement>(null);
  useEffect(() => {
    if (isLinked) element.current?.scrollIntoView({ block: "nearest" });
  }, [isLinked]);
  const counts = group.counts.map(([state, number]) => (
    <a key={state} href={routeHref(["tasks"], { queue, state, error })}>
      {`${count(number)} ${errorStateWords[state]}`}
    </a>
  ));
  const actions = group.counts.map(([state]) => {
    const change = state === "delayed" ? "run-now" : "retry";
    const match = { queue, state, errorFingerprint: error };
    return (
      <Button key={state} onClick={() => void changeMatches(change, match, onChange)}>
        {changes[change].button}
      </Button>
    );
  });
  return (
    <article class="panel error-group" ref={element}>
      <header>
        <div>
          <h2>{errorTitle(group)}</h2>
          {location && (
            <code>
              <Words of={location} isPath />
            </code>
          )}
        </div>
        {hasRole("admin") && <div class="with-marks">{actions}</div>}
      </header>
      <Facts
        of={[
          [
            "Tasks",
            <span key="counts" class="with-marks">
              {counts}
            </span>,
          ],
          ["Queue", <QueueLink key="queue" name={queue} />],
          ["First", <Occurrence key="first" at={group.firstAt} />],
          ["Last", <Occurrence key="last" at={group.lastAt} />],
        ]}
      />
      <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>Stack trace</summary>
        {isOpen && <Example taskId={group.taskId} />}
      </details>
    </article>
  );
}

function Occurrence({ at }: { readonly at: string }) {
  return (
    <>
      <RelativeTime at={at} />
      <small class="soft below">{localTime(new Date(at))}</small>
    </>
  );
}

/** Keeps the first exception that it reads, even if the task runs again while the user reads it. */
function Example({ taskId }: { readonly taskId: string }) {
  const [kept, keep] = useState<{ id: string; exception: TaskException } | null>(null);
  const load = async (signal: AbortSignal) => {
    const task = await call<TaskJson>(`tasks/${pathOf(taskId)}`, { signal });
    const exception = shownException(task);
    if (exception !== null) keep({ id: task.id, exception });
    return "This task has run again since.";
  };
  const { data: note, error } = usePolling(load, kept === null ? taskId : null, exampleMs);
  if (kept === null) return <p class="soft">{error?.message ?? note ?? "Loading …"}</p>;
  return (
    <>
      <Exception of={kept.exception} />
      <p class="soft">
        {kept.exception.stack ? "From task " : "The worker sent no stack trace for task "}
        <TaskIdLink id={kept.id} />
      </p>
    </>
  );
}
