/**
 * A virtualized table; TanStack handles sorting and selection. Tables of up to 100 rows are
 * rendered in full, so that the browser's search works.
 */
import {
  createSortedRowModel,
  type RowData,
  rowSelectionFeature,
  rowSortingFeature,
  tableFeatures,
  useTable,
} from "@tanstack/preact-table";
import {
  observeWindowOffset,
  observeWindowRect,
  Virtualizer,
  windowScroll,
} from "@tanstack/virtual-core";
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useMemo, useReducer, useRef, useState } from "preact/hooks";
import type { ApiError } from "../api-error.ts";
import { Loading, StateBadge } from "./basic.tsx";

export interface Column<T> {
  /** Unique within the table; "" for the column of actions. */
  readonly title: string;
  readonly cell: (row: T) => ComponentChildren;
  /** Returns the sort key; omitted if the column is not sortable. */
  readonly sort?: (row: T) => number | string;
  readonly isNumber?: boolean;
  /** Hidden on narrow screens. */
  readonly isExtra?: boolean;
  /** Hidden on all but large screens. */
  readonly isMinor?: boolean;
  /** Takes the remaining width. */
  readonly isWide?: boolean;
}

export interface TableProps<T> {
  readonly label: string;
  /** Must be the same array in every render. */
  readonly columns: readonly Column<T>[];
  readonly rows: readonly T[];
  readonly keyOf: (row: T) => string;
  /** The initial order; `id` is the title of a column. */
  readonly sortBy?: { readonly id: string; readonly desc: boolean };
  /** Omitted if rows cannot be selected. */
  readonly onSelect?: ((keys: readonly string[]) => void) | undefined;
}

const features = tableFeatures({
  rowSortingFeature,
  rowSelectionFeature,
  sortedRowModel: createSortedRowModel(),
});

const rowHeight = 44;
const allBelow = 100;

function compare(a: unknown, b: unknown): number {
  if (typeof a === "number" && typeof b === "number") return a - b;
  return String(a).localeCompare(String(b), undefined, { numeric: true });
}

export function Table<T extends RowData>(props: TableProps<T>) {
  const { label, columns, rows, keyOf, sortBy, onSelect } = props;
  const definitions = useMemo(
    () =>
      columns.map(({ title, sort, isNumber }) => ({
        id: title || "Actions",
        accessorFn: (row: T) => sort?.(row) ?? "",
        enableSorting: sort !== undefined,
        sortDescFirst: isNumber === true,
        sortFn: (
          a: { getValue(id: string): unknown },
          b: { getValue(id: string): unknown },
          id: string,
        ) => compare(a.getValue(id), b.getValue(id)),
      })),
    [columns],
  );
  const table = useTable({
    features,
    columns: definitions,
    data: rows,
    getRowId: keyOf,
    enableMultiSort: false,
    initialState: { sorting: sortBy === undefined ? [] : [sortBy] },
  });
  const shown = table.getRowModel().rows;
  const { body, items, before, after } = useVisibleRows(shown.length);
  const selected = Object.keys(table.state.rowSelection).join();
  useEffect(() => onSelect?.(selected === "" ? [] : selected.split(",")), [selected]);
  const width = columns.length + (onSelect ? 1 : 0);
  return (
    <div class="table-box">
      <table class="table" aria-label={label} aria-rowcount={shown.length + 1}>
        <thead>
          <tr>
            {onSelect && (
              <th class="select">
                <input
                  type="checkbox"
                  aria-label="Select all rows"
                  checked={shown.length > 0 && table.getIsAllRowsSelected()}
                  onClick={() => table.toggleAllRowsSelected()}
                />
              </th>
            )}
            {columns.map((column) => (
              <Head
                key={column.title}
                column={column}
                direction={table.state.sorting.find(({ id }) => id === column.title)?.desc}
                onSort={() => table.getColumn(column.title)?.toggleSorting()}
              />
            ))}
          </tr>
        </thead>
        <tbody ref={body}>
          <Gap height={before} width={width} />
          {items.map((index) => {
            const row = shown[index];
            if (row === undefined) return null;
            return (
              <tr key={row.id} aria-rowindex={index + 2} data-selected={row.getIsSelected()}>
                {onSelect && (
                  <td class="select">
                    <input
                      type="checkbox"
                      aria-label={`Select ${row.id}`}
                      checked={row.getIsSelected()}
                      onClick={row.getToggleSelectedHandler()}
                    />
                  </td>
                )}
                {columns.map((column) => (
                  <td key={column.title} {...attributesOf(column)}>
                    {column.cell(row.original as T)}
                  </td>
                ))}
              </tr>
            );
          })}
          <Gap height={after} width={width} />
        </tbody>
      </table>
    </div>
  );
}

/** A table of polled rows. @param children - shown instead if there are no rows */
export function PolledTable<T extends RowData>(
  props: Omit<TableProps<T>, "rows"> & {
    /** Absent until the first response. */
    readonly rows: readonly T[] | null | undefined;
    readonly error: ApiError | null;
    readonly children: ComponentChildren;
  },
) {
  const { rows, error, children, ...table } = props;
  if (!rows) return <Loading error={error} />;
  return rows.length > 0 ? <Table {...table} rows={rows} /> : children;
}

export const stateColumn: Column<{ readonly state: string }> = {
  title: "State",
  sort: ({ state }) => state,
  cell: ({ state }) => <StateBadge of={state} />,
};

function Head<T>(props: {
  readonly column: Column<T>;
  /** True for descending; undefined if the table is not sorted by this column. */
  readonly direction: boolean | undefined;
  readonly onSort: () => void;
}) {
  const { column, direction, onSort } = props;
  const order = direction === undefined ? "none" : direction ? "descending" : "ascending";
  if (column.sort === undefined) {
    return (
      <th scope="col" {...attributesOf(column)}>
        {column.title || <span class="hidden">Actions</span>}
      </th>
    );
  }
  return (
    <th scope="col" aria-sort={order} {...attributesOf(column)}>
      <button type="button" onClick={onSort}>
        {column.title}
      </button>
    </th>
  );
}

function attributesOf<T>({ isNumber, isExtra, isMinor, isWide }: Column<T>) {
  return {
    "data-number": isNumber,
    "data-extra": isExtra,
    "data-minor": isMinor,
    "data-wide": isWide,
  };
}

/** A spacer for the rows that are not rendered. */
function Gap({ height, width }: { readonly height: number; readonly width: number }) {
  if (height === 0) return null;
  return (
    <tr>
      <td class="gap" colSpan={width} style={{ height: `${height}px` }} />
    </tr>
  );
}

/** Returns the visible rows, and the height of those before and after them. */
function useVisibleRows(count: number) {
  const body = useRef<HTMLTableSectionElement>(null);
  const [, redraw] = useReducer((n: number) => n + 1, 0);
  const [top, setTop] = useState(0);
  const isLong = count > allBelow;
  const options = {
    count: isLong ? count : 0,
    getScrollElement: () => window,
    estimateSize: () => rowHeight,
    observeElementRect: observeWindowRect,
    observeElementOffset: observeWindowOffset,
    scrollToFn: windowScroll,
    scrollMargin: top,
    overscan: 12,
    onChange: () => redraw(0),
  };
  const [virtualizer] = useState(() => new Virtualizer<Window, HTMLTableRowElement>(options));
  virtualizer.setOptions(options);
  useLayoutEffect(() => virtualizer._didMount(), [virtualizer]);
  useLayoutEffect(() => {
    const offset = body.current?.getBoundingClientRect().top ?? 0;
    setTop(Math.round(offset + window.scrollY));
    virtualizer._willUpdate();
  });
  if (!isLong)
    return { body, items: Array.from({ length: count }, (_, i) => i), before: 0, after: 0 };
  const visible = virtualizer.getVirtualItems();
  const [first, last] = [visible[0], visible.at(-1)];
  return {
    body,
    items: visible.map(({ index }) => index),
    before: (first?.start ?? top) - top,
    after: virtualizer.getTotalSize() - ((last?.end ?? top) - top),
  };
}
