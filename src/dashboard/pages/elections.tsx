/** The elections page: holders and candidates. */
import { Crown } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { hasRole, pathOf, send } from "../api.ts";
import { Button, EmptyState, Name, PageHead, RelativeTime } from "../parts/basic.tsx";
import { openDialog, run } from "../parts/dialog.tsx";
import { useList } from "../parts/pagination.ts";
import { type Column, PolledTable } from "../parts/table.tsx";
import { plural } from "../pure/format.ts";
import type { ElectionJson } from "../pure/types.ts";

function depose(election: string, reload: () => void): void {
  openDialog({
    title: `End the term of ${election}'s holder?`,
    text: "It stops its work, then another candidate is elected.",
    action: "End the term",
    isDangerous: true,
    run: async () => {
      await send(`elections/${pathOf(election)}/depose`);
      reload();
      return `The term for ${election} has ended`;
    },
  });
}

function retry(election: string, reload: () => void): Promise<void> {
  return run(async () => {
    const path = `elections/${pathOf(election)}/retry`;
    const { retried } = await send<{ retried: number }>(path);
    reload();
    return `${plural(retried, "notification")} retried`;
  });
}

function columnsFor(reload: () => void): readonly Column<ElectionJson>[] {
  return [
    {
      title: "Election",
      sort: ({ election }) => election,
      cell: ({ election }) => <Name of={election} />,
    },
    {
      title: "Holder",
      isWide: true,
      sort: ({ holder }) => holder ?? "",
      cell: ({ holder }) => holder ?? <span class="mark">nobody</span>,
    },
    {
      title: "Since",
      isNumber: true,
      isExtra: true,
      cell: ({ since }) => (since ? <RelativeTime at={since} /> : "–"),
    },
    {
      title: "Standing by",
      isNumber: true,
      isExtra: true,
      sort: ({ candidates }) => candidates.length,
      cell: ({ candidates }) => candidates.length,
    },
    {
      title: "Fencing token",
      isNumber: true,
      isExtra: true,
      cell: ({ token }) => <code>{token || "–"}</code>,
    },
    {
      title: "",
      cell: ({ election, holder, failedNotifications }) =>
        hasRole("admin") && (
          <span class="row-actions">
            {failedNotifications > 0 && (
              <Button variant="link" onClick={() => retry(election, reload)}>
                {`Retry ${plural(failedNotifications, "notification")}`}
              </Button>
            )}
            {holder && (
              <Button variant="link" onClick={() => depose(election, reload)}>
                End the term
              </Button>
            )}
          </span>
        ),
    },
  ];
}

export function ElectionsPage() {
  const { data, error, reload } = useList<ElectionJson>("elections");
  const columns = useMemo(() => columnsFor(reload), [reload]);
  return (
    <>
      <PageHead title="Elections" about={data && plural(data.length, "election")} />
      <PolledTable
        label="Elections"
        columns={columns}
        rows={data}
        keyOf={({ election }) => election}
        error={error}
      >
        <EmptyState icon={Crown} title="No election yet">
          <p>An election makes one instance of a program the leader:</p>
          <pre>quorumq elect reports --exec './report.sh'</pre>
        </EmptyState>
      </PolledTable>
    </>
  );
}
