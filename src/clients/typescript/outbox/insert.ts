/**
 * Inserts rows in the application's transaction, and nowhere else.
 *
 * A failed statement aborts the transaction, and most libraries then report a commit that rolls back as a
 * success. Savepoints would cost two round trips, and concurrent ones undo each other. So everything that
 * can be known to fail is checked by statements that cannot.
 *
 * pg and Drizzle run a statement outside its transaction if that has ended, or on a pool. Unless the library
 * vouches for the transaction, the insert therefore has a condition, which costs half an insert:
 *
 * - If it is issued with the call, the transaction must have an id, which only an earlier write can have assigned.
 * - Otherwise a statement that was issued with the call must have left a *mark* in a local setting. The mark
 *   ends with the transaction or savepoint.
 */

import { describeThrown } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import { warnOnce } from "../logger.ts";
import { type Database, driverOf, type SqlDriver } from "./drivers.ts";
import { notMigrated } from "./format.ts";

/** The texts of the columns `queue`, `payload` and `options`. */
export type NewRow = readonly [queue: string, payload: string, options: string];

/** Inserts the rows of one call. */
export type Insert = (rows: readonly NewRow[]) => Promise<unknown>;

/** Keeps a statement far below the limits of strings and of PostgreSQL's messages. */
export const statementCharsMax = 128 * 2 ** 20;

const into = "INSERT INTO quorumq.outbox (queue, payload, options)";
const plainRow = `${into} VALUES ($1, $2, $3)`;
const oneRow = `${into} SELECT $1::text, $2::text::json, $3::text::json`;
const elements = (n: number) => `json_array_elements_text($${n}::text::json)`;
const manyRows = `${into} SELECT q, p::json, o::json
  FROM ROWS FROM (${elements(1)}, ${elements(2)}, ${elements(3)}) AS r (q, p, o)`;
const marks = "current_setting('quorumq.marks', true)";
/** Keeps the newest 250 marks. */
const addMark = (n: number) =>
  `set_config('quorumq.marks', right(concat(${marks}, $${n}::text), 9000), true)`;
/** If the transaction has no id, this is false, and leaves the mark. */
const hasId = `pg_current_xact_id_if_assigned() IS NOT NULL OR ${addMark(4)} IS NULL`;
const hasMark = `strpos(${marks}, $4::text) > 0`;

const probe = `SELECT CASE
  WHEN current_setting('transaction_read_only')::boolean THEN 'readOnly'
  WHEN to_regnamespace('quorumq') IS NULL THEN 'missing'
  WHEN NOT has_schema_privilege(to_regnamespace('quorumq'), 'USAGE') THEN 'denied'
  WHEN to_regclass('quorumq.outbox') IS NULL THEN 'missing'
  WHEN NOT has_table_privilege(to_regclass('quorumq.outbox'), 'INSERT') THEN 'denied'
  ELSE left(${addMark(1)}, 0) END AS obstacle`;

const obstacles: Readonly<Record<string, () => QuorumQError>> = {
  readOnly: () => new QuorumQError("precondition_failed", "tx: is a read-only transaction"),
  missing: notMigrated,
  denied: () =>
    new QuorumQError(
      "permission_denied",
      "tx: its role needs USAGE on the schema quorumq and INSERT on quorumq.outbox",
    ),
};

/** The values of `SqlDriver.source` whose last insert has succeeded. */
const verified = new WeakSet<object>();
/** By transaction, the probe that is running. Concurrent calls share it. */
const probes = new WeakMap<Database, Promise<string>>();
/** By transaction, resolves when all its calls have ended. */
const pending = new WeakMap<Database, Promise<unknown>>();

/**
 * Runs one call of `enqueue`. The calls of a transaction insert their rows in the order of the calls.
 * @param isImmediate - whether `call` inserts synchronously. Otherwise the connection may serve another
 *   transaction by then, so the present one is marked first.
 * @throws QuorumQError invalid_argument, precondition_failed or permission_denied, which leave the
 *   transaction usable; the library's error if a statement fails
 */
export function inTransaction<Value>(
  tx: Database,
  isImmediate: boolean,
  call: (insert: Insert) => Promise<Value>,
): Promise<Value> {
  const driver = driverOf(tx, "tx");
  const earlier = pending.get(tx);
  const isDirect = isImmediate && earlier === undefined && verified.has(driver.source);
  if (isDirect && driver.isInTransaction) return call((rows) => insertPlainly(driver, rows));
  const mark = isDirect ? undefined : markTransaction(tx, driver);
  const done = call(async (rows) => {
    if (earlier) await earlier;
    if (rows.length > 0) await insertRows(driver, rows, mark && (await mark));
  });
  const ended = Promise.allSettled([done, mark, earlier]).then(() => {
    if (pending.get(tx) === ended) pending.delete(tx);
  });
  pending.set(tx, ended);
  // The caller's next call must find no pending one.
  return ended.then(() => done);
}

/** Checks that the insert can succeed, and returns the mark. */
function markTransaction(tx: Database, driver: SqlDriver): Promise<string> {
  const known = probes.get(tx);
  if (known) return known;
  const mark = crypto.randomUUID();
  const marked = driver
    .query(probe, [mark])
    .finally(() => probes.delete(tx))
    .then(([row]) => {
      const obstacle = obstacles[row?.["obstacle"] ?? ""];
      if (obstacle) throw obstacle();
      return mark;
    });
  probes.set(tx, marked);
  return marked;
}

function valuesOf(rows: readonly NewRow[]): readonly string[] {
  return rows.length === 1
    ? (rows[0] as NewRow)
    : [0, 1, 2].map((i) => JSON.stringify(rows.map((row) => row[i])));
}

function insertPlainly(driver: SqlDriver, rows: readonly NewRow[]): Promise<unknown> {
  return run(driver, rows.length === 1 ? plainRow : manyRows, valuesOf(rows));
}

/** @param mark - the mark that the transaction must have, if it has been marked */
async function insertRows(driver: SqlDriver, rows: readonly NewRow[], mark: string | undefined) {
  const source = rows.length === 1 ? oneRow : manyRows;
  const values = [...valuesOf(rows), mark ?? crypto.randomUUID()];
  for (const condition of mark ? [hasMark] : [hasId, hasMark]) {
    const text = `${source} WHERE ${condition} RETURNING ''::text AS id`;
    if ((await run(driver, text, values)).length > 0) return void verified.add(driver.source);
  }
  const advice = "pass the transaction instead of its pool, and await enqueue before it ends";
  throw new QuorumQError("precondition_failed", `tx: is not an open transaction; ${advice}`);
}

function run(driver: SqlDriver, text: string, values: readonly string[]) {
  return driver.query(text, values).catch((error: unknown) => {
    verified.delete(driver.source);
    const rule = "PostgreSQL rolls such a transaction back, even if the error is caught";
    const warning = `enqueue with tx has failed: ${describeThrown(error).slice(-200)}; ${rule}`;
    warnOnce(warning, warning);
    throw error;
  });
}
