/**
 * The statements of a relay. Each is a transaction of its own and keeps no state in its session, as
 * PgBouncer requires.
 *
 * A *claim* is a batch of rows that one relay is sending. Claims are numbered by a compare-and-set, so two
 * never share a row, and a later one has no row that was committed before those of an earlier one. No
 * position is kept: a transaction that commits late is found like any other. A claim ends when its rows are
 * deleted or deferred. If its lease expires first, another relay takes it over, and its rows are *in doubt*.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { describeThrown, truncateText } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import type { ClientEffects } from "../system.ts";
import type { SqlDriver, SqlRow } from "./drivers.ts";
import { notMigrated, outboxFormat } from "./format.ts";

export interface OutboxRow {
  readonly id: string;
  readonly queue: string;
  /** Null if the row is too large to read. */
  readonly payload: string | null;
  readonly options: string | null;
  /** The time of the insert, in microseconds since 1970. */
  readonly createdUs: string;
  /** The time from the insert to the claim, in seconds. */
  readonly ageSeconds: number;
  /** How long before the claim the row may have been sent with success, in seconds; null if it was not. */
  readonly doubtSeconds: number | null;
  /** The `Deferral.retainedSeconds` of that attempt, if its relay has recorded it. */
  readonly retainedSeconds: number;
}

export interface RowClaim {
  readonly number: string;
  /** The fencing token: how often the claim has been taken over. */
  readonly takeovers: string;
  /** Whether its rows come from `outbox_deferred`. */
  readonly isDeferred: boolean;
  /** The database's time when the claim was first made, in microseconds since 1970. */
  readonly claimedUs: string;
  /** In order of their ids. */
  readonly rows: readonly OutboxRow[];
  /** When the rows were read, and when the lease ends, in monotonic ms. */
  readonly readMs: number;
  expiresMs: number;
}

/** A row whose task was not acknowledged. */
export interface Deferral {
  readonly id: string;
  /** The rows with one such key are sent in order, and a refused one holds up the others. */
  readonly orderKey: string | null;
  /** Null if the row was not sent, because of an earlier one of its key or for lack of time. */
  readonly error: string | null;
  readonly isRefused: boolean;
  readonly isInDoubt: boolean;
  /** For how long the server is certain to recognize the attempt; null if there was none. */
  readonly retainedSeconds: number | null;
}

export const claimRowsMax = 1000;
/** A claim takes no further row after this many bytes. */
const claimBytes = constants.payloadBytesMax;
/** No valid row is larger, even in Base64. */
const rowBytesMax = 2 * constants.payloadBytesMax;
/** A new row waits this long for a dead relay. A deferred one gets the time that a slow network needs. */
const leaseMs = { fresh: 5000, deferred: 15_000 };
const leaseMsOf = (isDeferred: boolean) => (isDeferred ? leaseMs.deferred : leaseMs.fresh);
/** After this time a statement's connection is presumed dead, in ms. */
const statementMs = 30_000;

/** @param isDeferred - an expression */
const lease = (isDeferred: string) => `clock_timestamp() + interval '1 millisecond' *
  CASE WHEN ${isDeferred} THEN ${leaseMs.deferred} ELSE ${leaseMs.fresh} END`;
const micros = (time: string) => `round(extract(epoch FROM ${time}) * 1e6)::bigint`;
const secondsSince = (time: string) => `extract(epoch FROM now() - ${time})::text`;
const size = "pg_column_size(payload)::bigint + coalesce(pg_column_size(options), 0)";
const unlessLarge = (name: string) => `CASE WHEN ${size} <= ${rowBytesMax} THEN ${name}::text END`;
const columns = "id, created_at, queue, payload, options";

/** Returns the rows of the claim in the table `claim`. If it has none, one row lacks an id. */
const selectClaim = `
  SELECT number::text, takeovers::text, is_deferred::text AS deferred,
    ${micros("claimed_at")}::text AS claimed, r.id::text, left(queue, 256) AS queue,
    ${unlessLarge("payload")} AS payload, ${unlessLarge("options")} AS options,
    ${micros("created_at")}::text AS created, ${secondsSince("created_at")} AS age,
    ${secondsSince("least(since, CASE WHEN takeovers > 0 THEN claimed_at END)")} AS doubt,
    retained::text
  FROM claim LEFT JOIN LATERAL (
    SELECT ${columns}, NULL::timestamptz AS since, NULL::float8 AS retained FROM quorumq.outbox
    WHERE NOT is_deferred AND id = ANY (ids)
    UNION ALL
    SELECT ${columns}, in_doubt_since, retained_seconds FROM quorumq.outbox_deferred
    WHERE is_deferred AND id = ANY (ids)
  ) r ON true`;

/**
 * A sweep compares a counter of its own, because it would always lose against the claims of new rows.
 * @param rows - a table with a condition
 */
function claimOf(isDeferred: boolean, rows: string): string {
  const compared = isDeferred ? "last_deferred_claim" : "last_claim";
  return `
  WITH chosen AS (
    SELECT array_agg(id) AS ids FROM (
      SELECT id, sum(size) OVER (ORDER BY id) - size AS before
      FROM (SELECT id, ${size} AS size FROM ${rows} ORDER BY id LIMIT ${claimRowsMax}) candidates
    ) sized WHERE before < ${claimBytes}
  ), counter AS (
    INSERT INTO quorumq.outbox_counters AS c (last_claim, last_deferred_claim)
    SELECT 1, 1 FROM chosen WHERE ids IS NOT NULL
    ON CONFLICT (is_only_row) DO UPDATE
    SET last_claim = c.last_claim + 1${isDeferred ? `, ${compared} = c.last_claim + 1` : ""}
    WHERE c.${compared} = (SELECT ${compared} FROM quorumq.outbox_counters)
    RETURNING last_claim
  ), claim AS (
    INSERT INTO quorumq.outbox_claims (number, ids, is_deferred, claimed_at, expires_at)
    SELECT last_claim, ids, ${isDeferred}, clock_timestamp(), ${lease(String(isDeferred))}
    FROM counter, chosen RETURNING *
  ) ${selectClaim}`;
}

const claimFresh = claimOf(
  false,
  "quorumq.outbox WHERE id NOT IN (SELECT unnest(ids) FROM quorumq.outbox_claims)",
);

/**
 * A sweep passes over the table by id. `$1` is the last id that it has seen. With AND and OR in place of
 * CASE, PostgreSQL expects few matches, and checks the whole table for each claim.
 */
const claimDeferred = claimOf(
  true,
  `quorumq.outbox_deferred d WHERE id > $1::text::bigint AND NOT is_refused
     AND NOT EXISTS (SELECT FROM quorumq.outbox_claims WHERE is_deferred)
     AND CASE WHEN order_key IS NULL THEN true
       WHEN (SELECT true FROM quorumq.outbox_deferred WHERE order_key = d.order_key AND is_refused LIMIT 1) THEN false
       ELSE (${firstIdOf("d.order_key")}) > $1::text::bigint END`,
);

/** Unlike `min(id)`, this cannot be planned as a scan of the primary key. */
function firstIdOf(key: string): string {
  return `SELECT id FROM quorumq.outbox_deferred WHERE order_key >= ${key} AND order_key <= ${key}
    ORDER BY order_key, id LIMIT 1`;
}

const hasExpired = "(expires_at < now() OR $1::text::boolean)";
const takeOver = `
  WITH claim AS (
    UPDATE quorumq.outbox_claims SET takeovers = takeovers + 1, expires_at = ${lease("is_deferred")}
    WHERE ${hasExpired} AND number = (SELECT min(number) FROM quorumq.outbox_claims WHERE ${hasExpired})
    RETURNING *
  ) ${selectClaim}`;

const isOwn = "number = $1::text::bigint AND takeovers = $2::text::int";

const renew = `UPDATE quorumq.outbox_claims SET expires_at = ${lease("is_deferred")}
  WHERE ${isOwn} RETURNING number::text`;

/** The key is null for an earlier claim. */
const selectObstacles = `
  WITH earlier AS (SELECT FROM quorumq.outbox_claims WHERE number < $1::text::bigint AND NOT is_deferred)
  SELECT NULL::text AS key FROM earlier
  UNION ALL
  SELECT key FROM json_array_elements_text($2::text::json) key
  WHERE NOT EXISTS (SELECT FROM earlier) AND (${firstIdOf("key")}) IS NOT NULL`;

/**
 * An acknowledged row is deleted even if the claim has been lost. After a failover of PostgreSQL that has
 * lost commits, its id may belong to a newer row, and the claim's number to a newer claim.
 */
const isSent = `id = ANY ($3::text::bigint[]) AND ${micros("created_at")} <= $5::text::bigint`;
const endClaim = `DELETE FROM quorumq.outbox_claims
  WHERE ${isOwn} AND ${micros("claimed_at")} = $4::text::bigint`;
const deleteSent = `sent AS (DELETE FROM quorumq.outbox WHERE ${isSent}),
  resent AS (DELETE FROM quorumq.outbox_deferred WHERE ${isSent})`;

const finish = `WITH ${deleteSent} ${endClaim}`;

const outcome = "order_key, error, is_refused, in_doubt_since, retained_seconds";
const newOutcome = `"orderKey", f.error, "isRefused", least(in_doubt_since, since),
  least(retained_seconds, retained)`;

const finishAndDefer = `
  WITH ${deleteSent}, claim AS (${endClaim} RETURNING claimed_at), failed AS (
    SELECT f.*, CASE WHEN "isInDoubt" THEN claimed_at END AS since,
      CASE WHEN "isInDoubt" THEN "retainedSeconds" END AS retained
    FROM claim, json_to_recordset($6::text::json) AS f (id bigint, "orderKey" text, error text,
      "isRefused" boolean, "isInDoubt" boolean, "retainedSeconds" float8)
  ), moved AS (
    DELETE FROM quorumq.outbox WHERE id = ANY (ARRAY(SELECT id FROM failed)) RETURNING *
  ), inserted AS (
    INSERT INTO quorumq.outbox_deferred
      (${columns}, order_key, in_doubt_since, retained_seconds, error, is_refused)
    SELECT ${columns}, "orderKey", since, retained, error, "isRefused" FROM moved JOIN failed USING (id)
  )
  UPDATE quorumq.outbox_deferred d SET (${outcome}) = (${newOutcome})
  FROM failed f WHERE d.id = ANY (ARRAY(SELECT id FROM failed)) AND d.id = f.id
    AND (${outcome.replace("error", "d.error")}) IS DISTINCT FROM (${newOutcome})`;

export class OutboxStore {
  private readonly driver: SqlDriver;
  private readonly effects: ClientEffects;

  constructor(driver: SqlDriver, effects: ClientEffects) {
    this.driver = driver;
    this.effects = effects;
  }

  /** @throws QuorumQError timeout, or internal with the library's error as its cause */
  query(text: string, ...values: readonly string[]): Promise<readonly SqlRow[]> {
    return new Promise((resolve, reject) => {
      const timer = this.effects.timers.after(statementMs, () =>
        reject(new QuorumQError("timeout", `PostgreSQL has not responded in ${statementMs} ms`)),
      );
      const fail = (cause: unknown) =>
        reject(new QuorumQError("internal", `PostgreSQL: ${describeThrown(cause)}`, { cause }));
      void this.driver
        .query(text, values)
        .then(resolve, fail)
        .finally(() => timer.cancel());
    });
  }

  /** Returns the outbox's id. @throws QuorumQError precondition_failed if it cannot be used */
  async open(): Promise<string> {
    const [table] = await this.query("SELECT to_regclass('quorumq.outbox')::text AS name");
    if (!table?.["name"]) throw notMigrated();
    const [state] = await this.query("SELECT id::text, format::text FROM quorumq.outbox_format");
    if (state?.["format"] === String(outboxFormat)) return state["id"] as string;
    const text = `the outbox has the format ${state?.["format"]}, but this version needs ${outboxFormat}`;
    throw new QuorumQError("precondition_failed", text);
  }

  /** Costs a fraction of a claim that finds nothing. */
  async hasRows(): Promise<boolean> {
    return (await this.query("SELECT min(id)::text AS id FROM quorumq.outbox"))[0]?.["id"] !== null;
  }

  /** Claims the oldest new rows. Returns null if there are none, or another relay was faster. */
  claimFresh(): Promise<RowClaim | null> {
    return this.claim(claimFresh);
  }

  /** Claims the deferred rows after an id that wait for no other row. Only one relay at a time gets any. */
  claimDeferred(afterId: string): Promise<RowClaim | null> {
    return this.claim(claimDeferred, afterId);
  }

  /** Takes over the oldest claim whose lease has expired, or with `isForced` the oldest of all. */
  takeOver(isForced = false): Promise<RowClaim | null> {
    return this.claim(takeOver, String(isForced));
  }

  private async claim(text: string, ...values: readonly string[]): Promise<RowClaim | null> {
    const readMs = this.effects.clock.monotonicMs();
    const found = await this.query(text, ...values);
    const [first] = found;
    if (first === undefined) return null;
    const isDeferred = first["deferred"] === "true";
    const rows = first["id"] === null ? [] : found.map(rowOf);
    return {
      number: first["number"] as string,
      takeovers: first["takeovers"] as string,
      isDeferred,
      claimedUs: first["claimed"] as string,
      rows: rows.sort((a, b) => Number(a.id) - Number(b.id)),
      readMs,
      expiresMs: readMs + leaseMsOf(isDeferred),
    };
  }

  /** Extends a lease that is a second old. Returns false if the claim has been taken over. */
  async renew(claim: RowClaim): Promise<boolean> {
    const expiresMs = this.effects.clock.monotonicMs() + leaseMsOf(claim.isDeferred);
    if (expiresMs < claim.expiresMs + 1000) return true;
    if ((await this.query(renew, claim.number, claim.takeovers)).length === 0) return false;
    claim.expiresMs = expiresMs;
    return true;
  }

  /** Returns those of the order keys that have deferred rows, or null while an earlier claim is open. */
  async heldKeys(claim: RowClaim, keys: readonly string[]): Promise<ReadonlySet<string> | null> {
    const found = await this.query(selectObstacles, claim.number, JSON.stringify(keys));
    const held = found.map((row) => row["key"]);
    return held.includes(null) ? null : new Set(held as string[]);
  }

  /** Ends a claim: defers the given rows, and deletes all others. It is safe to repeat. */
  async finish(claim: RowClaim, deferrals: readonly Deferral[]): Promise<void> {
    const kept = new Set(deferrals.map(({ id }) => id));
    const sent = claim.rows.map(({ id }) => id).filter((id) => !kept.has(id));
    const newestUs = Math.max(0, ...claim.rows.map(({ createdUs }) => Number(createdUs)));
    const values = [
      claim.number,
      claim.takeovers,
      `{${sent.join()}}`,
      claim.claimedUs,
      `${newestUs}`,
    ];
    if (deferrals.length === 0) await this.query(finish, ...values);
    else await this.query(finishAndDefer, ...values, JSON.stringify(deferrals, asColumn));
  }
}

/** A message may quote a row, and a column of the type `text` holds no NUL and no unpaired surrogate. */
function asColumn(name: string, value: unknown): unknown {
  const isMessage = name === "error" && typeof value === "string";
  return isMessage ? truncateText(value, 1000).replaceAll("\0", "\ufffd") : value;
}

function rowOf(row: SqlRow): OutboxRow {
  return {
    id: row["id"] as string,
    queue: row["queue"] as string,
    payload: row["payload"] ?? null,
    options: row["options"] ?? null,
    createdUs: row["created"] as string,
    ageSeconds: Number(row["age"]),
    doubtSeconds: row["doubt"] === null ? null : Number(row["doubt"]),
    retainedSeconds: Number(row["retained"] ?? Number.POSITIVE_INFINITY),
  };
}
