/** The progress and duration of a workflow or a batch. */
import { span, wholeNumber } from "../pure/format.ts";
import { RelativeTime } from "./basic.tsx";
import { now } from "./clock.ts";
import type { Column } from "./table.tsx";

/** @param failed - tasks that have finished without completing */
export function Completion(props: {
  readonly tasks: number;
  readonly completed: number;
  readonly failed: number;
}) {
  const { tasks, completed, failed } = props;
  const label = `${completed} of ${tasks} completed${failed > 0 ? `, ${failed} not` : ""}`;
  return (
    <span class="use">
      <span class="state-bar" role="img" aria-label={label}>
        {completed > 0 && <span data-state="completed" style={{ flexGrow: completed }} />}
        {failed > 0 && <span data-state="failed" style={{ flexGrow: failed }} />}
        {tasks > completed + failed && (
          <span data-state="rest" style={{ flexGrow: tasks - completed - failed }} />
        )}
      </span>
      {`${wholeNumber(completed)} of ${wholeNumber(tasks)}`}
    </span>
  );
}

export function durationMs(from: string, to: string | undefined): number {
  return (to === undefined ? now.value : Date.parse(to)) - Date.parse(from);
}

/** @param to - omitted while it lasts */
export function ElapsedTime({ from, to }: { readonly from: string; readonly to?: string }) {
  return <span class={to === undefined ? "soft" : undefined}>{span(durationMs(from, to))}</span>;
}

/** The columns of a list of workflows or batches that show their creation time and duration. */
export const lifetimeColumns: readonly Column<{ createdAt: string; finishedAt?: string }>[] = [
  {
    title: "Created",
    isNumber: true,
    isExtra: true,
    sort: ({ createdAt }) => Date.parse(createdAt),
    cell: ({ createdAt }) => <RelativeTime at={createdAt} />,
  },
  {
    title: "Duration",
    isNumber: true,
    sort: ({ createdAt, finishedAt }) => durationMs(createdAt, finishedAt),
    cell: ({ createdAt, finishedAt }) => <ElapsedTime from={createdAt} to={finishedAt} />,
  },
];
