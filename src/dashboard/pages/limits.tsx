/** The limits page: the usage and queues of each limit. */
import { Gauge } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { type Editable, pathOf, readForEdit, send } from "../api.ts";
import { Button, EmptyState, Meter, Name, PageHead, QueueLink } from "../parts/basic.tsx";
import { openDialog, openDialogAfter } from "../parts/dialog.tsx";
import { Fields, formTexts } from "../parts/field.tsx";
import { useList } from "../parts/pagination.ts";
import { type Column, PolledTable, Table } from "../parts/table.tsx";
import { type FieldValues, type FormField, textsOf, valuesOf } from "../pure/form.ts";
import { count, localTime, plural, span } from "../pure/format.ts";
import type { LimitJson } from "../pure/types.ts";

const fields: readonly FormField[] = [
  { name: "concurrency", label: "Concurrency", kind: "number" },
  { name: "rate", label: "Rate, in starts per period", kind: "number" },
  { name: "periodSeconds", label: "Period", kind: "duration" },
  { name: "burst", label: "Burst", kind: "number" },
  { name: "keyConcurrency", label: "Concurrency per fairness key", kind: "number" },
  { name: "keyRate", label: "Rate per fairness key", kind: "number" },
  { name: "keyPeriodSeconds", label: "Period per fairness key", kind: "duration" },
  { name: "keyBurst", label: "Burst per fairness key", kind: "number" },
];
const nameField: FormField = {
  name: "name",
  label: "Name",
  kind: "text",
  isRequired: true,
  isWhole: true,
};

function edit(limit: LimitJson | null, reload: () => void): void {
  const loading: Promise<Editable<FieldValues> | null> =
    limit === null ? Promise.resolve(null) : readForEdit(`limits/${pathOf(limit.name)}`);
  openDialogAfter(loading, (existing) => ({
    title: limit === null ? "New limit" : `Change ${limit.name}`,
    text: "An empty field means no limit. Running tasks are not affected.",
    action: "Save",
    fields: (
      <Fields
        of={existing ? fields : [nameField, ...fields]}
        texts={textsOf(fields, existing?.current ?? {})}
      />
    ),
    run: async (form) => {
      const name = limit?.name ?? String(form.get("name"));
      const body = valuesOf(fields, formTexts(form));
      await (existing ? existing.save(body) : send(`limits/${pathOf(name)}`, body, "PUT"));
      reload();
      return `${name} saved`;
    },
  }));
}

function remove(name: string, reload: () => void): void {
  openDialog({
    title: `Delete the limit ${name}?`,
    text: "Its queues continue without it.",
    action: "Delete",
    isDangerous: true,
    run: async () => {
      await send(`limits/${pathOf(name)}`, undefined, "DELETE");
      reload();
      return `${name} deleted`;
    },
  });
}

function Use(props: { readonly name: string; readonly used: number; readonly max?: number }) {
  const { name, used, max } = props;
  if (max === undefined) return <span class="zero">–</span>;
  return (
    <span class="use">
      <Meter value={used} max={max} label={name} isFull={used >= max} />
      {`${count(used)} of ${count(max)}`}
    </span>
  );
}

function columnsFor(reload: () => void): readonly Column<LimitJson>[] {
  return [
    {
      title: "Limit",
      isWide: true,
      sort: ({ name }) => name,
      cell: ({ name, full }) => (
        <span class="with-marks">
          <Name of={name} />
          {full && <span class="mark">full</span>}
        </span>
      ),
    },
    {
      title: "Concurrency",
      sort: ({ running }) => running,
      cell: ({ running, concurrency }) => (
        <Use name="Concurrency" used={running} max={concurrency} />
      ),
    },
    {
      title: "Rate",
      sort: ({ used }) => used,
      cell: ({ used, rate, periodSeconds = 1 }) => (
        <span class="use">
          <Use name="Starts in the period" used={used} max={rate} />
          {rate !== undefined && <small class="soft">{` in ${span(periodSeconds * 1_000)}`}</small>}
        </span>
      ),
    },
    {
      title: "Queues",
      isExtra: true,
      cell: ({ queues }) => (
        <span class="with-marks">
          {queues.slice(0, 3).map((name) => (
            <QueueLink key={name} name={name} />
          ))}
          {queues.length > 3 && <span class="soft">{`and ${queues.length - 3}`}</span>}
        </span>
      ),
    },
    {
      title: "Fairness keys",
      isNumber: true,
      isExtra: true,
      cell: ({ keys }) => count(keys.length),
    },
    {
      title: "",
      cell: (limit) => (
        <span class="row-actions">
          <Button variant="link" onClick={() => edit(limit, reload)}>
            Change
          </Button>
          <Button variant="link" onClick={() => remove(limit.name, reload)}>
            Delete
          </Button>
        </span>
      ),
    },
  ];
}

function overridesOf({ name, keys, keyPeriodSeconds = 1 }: LimitJson) {
  return keys.flatMap(({ fairnessKey: key, overrides = [] }) =>
    overrides.map(({ concurrency, rate, periodSeconds, expiresAt: until }, i) => {
      const permanent = overrides.find((one) => one.expiresAt === undefined);
      const period = span(1_000 * (periodSeconds ?? permanent?.periodSeconds ?? keyPeriodSeconds));
      return {
        id: `${name} ${key} ${i}`,
        name,
        key,
        concurrency: concurrency === undefined ? "unchanged" : count(concurrency),
        rate: rate === undefined ? "unchanged" : `${count(rate)} in ${period}`,
        until: until === undefined ? "it is removed" : localTime(new Date(until)),
      };
    }),
  );
}

const overrideColumns: readonly Column<ReturnType<typeof overridesOf>[number]>[] = [
  { title: "Overridden fairness key", isWide: true, cell: ({ key }) => key },
  { title: "Limit", cell: ({ name }) => name },
  { title: "Concurrency", cell: ({ concurrency }) => concurrency },
  { title: "Rate", cell: ({ rate }) => rate },
  { title: "Until", cell: ({ until }) => until },
];

export function LimitsPage() {
  const { data, error, reload } = useList<LimitJson>("limits");
  const columns = useMemo(() => columnsFor(reload), [reload]);
  const overrides = data?.flatMap(overridesOf) ?? [];
  return (
    <>
      <PageHead title="Limits" about={data && plural(data.length, "limit")}>
        <Button onClick={() => edit(null, reload)}>New limit</Button>
      </PageHead>
      <PolledTable
        label="Limits"
        columns={columns}
        rows={data}
        keyOf={({ name }) => name}
        error={error}
      >
        <EmptyState icon={Gauge} title="No limit yet">
          <p>A limit caps the concurrency or the start rate of tasks across all workers.</p>
        </EmptyState>
      </PolledTable>
      {overrides.length > 0 && (
        <Table
          label="Overrides of fairness keys"
          columns={overrideColumns}
          rows={overrides}
          keyOf={({ id }) => id}
        />
      )}
    </>
  );
}
