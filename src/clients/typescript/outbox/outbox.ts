/** `client.outbox(db)`: the relay of an outbox, and the calls for its operators. */

import { checkList } from "../check-options.ts";
import { invalidArgument } from "../errors.ts";
import { outboxMigration } from "./format.ts";
import type { OutboxRelay, RelayOptions } from "./relay.ts";
import type { OutboxStore } from "./store.ts";

export interface OutboxStatus {
  /** The number of rows whose tasks will be created without an operator. */
  readonly pending: number;
  /** The age of the oldest of them in seconds; 0 if there is none. */
  readonly lagSeconds: number;
  /** The number of rows that were set aside. */
  readonly refused: number;
  /** The number of rows that wait for a refused row of their ordered key. */
  readonly held: number;
}

/** A row whose last attempt has failed. */
export interface FailedRow {
  readonly id: string;
  readonly queue: string;
  /** The time of the insert (RFC 3339). */
  readonly createdAt: string;
  /** The error's code and message. */
  readonly error: string;
  /** Whether it was set aside. Otherwise the relays keep trying. */
  readonly isRefused: boolean;
}

/**
 * The outbox of one database. The calls fail with `precondition_failed` before the migration, and with
 * `internal` if PostgreSQL reports an error.
 */
export interface Outbox {
  /** Creates the schema `quorumq` and its tables, unless they exist. See also `outboxMigration`. */
  migrate(): Promise<void>;
  /** Creates a relay. Call its `start`. Closing the client stops it. */
  createRelay(options?: RelayOptions): OutboxRelay;
  /** Counts the rows. */
  status(): Promise<OutboxStatus>;
  /** Returns `status` in the Prometheus text format. */
  metrics(): Promise<string>;
  /** Returns up to 1,000 rows whose last attempt has failed: the refused ones first, oldest first. */
  listFailed(): Promise<readonly FailedRow[]>;
  /** Sends refused rows again, even if their tasks may have run. Returns their number. */
  retry(ids: readonly string[] | "all"): Promise<number>;
  /** Deletes failed rows by id, or all refused ones, so that their keys continue. Returns their number. */
  discard(ids: readonly string[] | "all"): Promise<number>;
}

const selectStatus = `
  WITH blocked AS (
    SELECT DISTINCT order_key, true AS is_held FROM quorumq.outbox_deferred WHERE is_refused
  ), states AS (
    SELECT created_at, 'pending' AS state FROM quorumq.outbox
    UNION ALL
    SELECT created_at, CASE WHEN is_refused THEN 'refused' WHEN is_held THEN 'held' ELSE 'pending' END
    FROM quorumq.outbox_deferred LEFT JOIN blocked USING (order_key)
  )
  SELECT state, count(*)::text, extract(epoch FROM now() - min(created_at))::text AS age
  FROM states GROUP BY state`;

const selectFailed = `
  SELECT id::text, queue, error, is_refused::text AS refused,
    to_char(created_at AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"') AS created
  FROM quorumq.outbox_deferred d WHERE error IS NOT NULL ORDER BY is_refused DESC, d.id LIMIT 1000`;

const gauges = [
  ["pending", "quorumq_outbox_pending_rows", "Rows whose tasks have yet to be created"],
  ["lagSeconds", "quorumq_outbox_lag_seconds", "Age of the oldest pending row"],
  ["refused", "quorumq_outbox_refused_rows", "Rows that were set aside"],
  ["held", "quorumq_outbox_held_rows", "Rows that wait for a refused row of their ordered key"],
] as const;

export function createOutbox(store: OutboxStore, createRelay: Outbox["createRelay"]): Outbox {
  const query = async (text: string, ...values: readonly string[]) => {
    await store.open();
    return store.query(text, ...values);
  };
  const changeRefused = async (change: string, ids: readonly string[] | "all") => {
    const text = `WITH changed AS (
      ${change} ($1::text = '' AND is_refused OR id::text = ANY (string_to_array($1::text, ',')))
      RETURNING id) SELECT count(*)::text FROM changed`;
    if (ids !== "all") checkList("ids", ids);
    if (ids !== "all" && !ids.every((id) => /^\d+$/u.test(id)))
      throw invalidArgument("ids: must be the ids of rows");
    if (ids.length === 0) return 0;
    return Number((await query(text, ids === "all" ? "" : ids.join()))[0]?.["count"]);
  };
  const status = async (): Promise<OutboxStatus> => {
    const rows = await query(selectStatus);
    const of = (state: string, column = "count") =>
      Math.max(Number(rows.find((row) => row["state"] === state)?.[column] ?? 0), 0);
    const lagSeconds = of("pending", "age");
    return { pending: of("pending"), lagSeconds, refused: of("refused"), held: of("held") };
  };
  return {
    async migrate() {
      await store.query(outboxMigration);
      await store.open();
    },
    createRelay,
    status,
    async metrics() {
      const values = await status();
      const lines = gauges.map(
        ([field, name, help]) =>
          `# HELP ${name} ${help}\n# TYPE ${name} gauge\n${name} ${values[field]}\n`,
      );
      return lines.join("");
    },
    listFailed: async () =>
      (await query(selectFailed)).map((row) => ({
        id: row["id"] as string,
        queue: row["queue"] as string,
        createdAt: row["created"] as string,
        error: row["error"] as string,
        isRefused: row["refused"] === "true",
      })),
    retry: (ids) =>
      changeRefused(
        "UPDATE quorumq.outbox_deferred SET is_refused = false, error = NULL, in_doubt_since = NULL, retained_seconds = NULL WHERE is_refused AND",
        ids,
      ),
    discard: (ids) => changeRefused("DELETE FROM quorumq.outbox_deferred WHERE", ids),
  };
}
