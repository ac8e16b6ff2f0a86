/** What the tests of the outbox share. */
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { outboxMigration } from "../../../src/clients/typescript/index.ts";
import type { Postgres } from "../postgres.ts";

let databases = 0;

/** Creates a database with an outbox, and a table `orders` for the application's own rows. */
export async function createDatabase(postgres: Postgres, isMigrated = true) {
  const name = `db${++databases}`;
  const admin = new pg.Client(postgres.url());
  await admin.connect();
  await admin.query(`CREATE DATABASE ${name}`).finally(() => admin.end());
  const url = postgres.url(name);
  const pool = new pg.Pool({ connectionString: url }).on("error", () => undefined);
  await pool.query("CREATE TABLE orders (id int PRIMARY KEY)");
  if (isMigrated) await pool.query(outboxMigration);
  /** Returns the first column of a query. */
  const column = async (text: string) =>
    (await pool.query({ text, rowMode: "array" })).rows.map(([value]) => value);
  return { name, url, pool, column };
}

export async function inTransaction<Value>(
  pool: pg.Pool,
  body: (tx: pg.PoolClient) => Promise<Value>,
  end = "COMMIT",
): Promise<Value> {
  const tx = await pool.connect();
  try {
    await tx.query("BEGIN");
    const value = await body(tx);
    await tx.query(end);
    tx.release();
    return value;
  } catch (error) {
    tx.release(true);
    throw error;
  }
}

/** Polls until a condition holds. @throws after the limit */
export async function until(what: string, holds: () => unknown, limitMs = 60_000): Promise<void> {
  const endMs = performance.now() + limitMs;
  while (!(await holds())) {
    if (performance.now() > endMs) throw new Error(`waited in vain until ${what}`);
    await sleep(20);
  }
}
