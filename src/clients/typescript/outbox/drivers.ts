/**
 * Runs statements through the application's PostgreSQL library, which is recognized by its shape and
 * never imported. Parameters and results are texts, the only type that all of them treat alike.
 */

import { invalidValue } from "../values/encoding.ts";

/**
 * A pool, connection or transaction of pg, postgres.js, Knex, Kysely, Drizzle or Prisma.
 * The type is open, so that the SDK needs the types of none of them.
 */
export type Database = object;

/** A row of a result. Its columns are named with one lower-case word. */
export type SqlRow = Readonly<Record<string, string | null>>;

export interface SqlDriver {
  /** An object that is shared only by transactions of one database and role. */
  readonly source: object;
  /** Whether the library vouches that a statement which is issued now runs in a transaction, or fails. */
  readonly isInTransaction?: boolean;
  /** Whether it is a single connection or a transaction, as far as the library shows that. */
  readonly isConnection: boolean;
  /** Runs one statement with the placeholders `$1`, `$2`, …. @throws the library's error */
  query(text: string, values: readonly string[]): Promise<readonly SqlRow[]>;
}

type Rows = readonly SqlRow[];
type Result = PromiseLike<{ readonly rows: Rows }>;

/** The members by which the libraries are recognized and used. */
interface Libraries {
  $queryRawUnsafe(text: string, ...values: readonly string[]): PromiseLike<Rows>;
  readonly _engine?: object;
  unsafe(text: string, values: readonly string[], options: object): PromiseLike<Rows>;
  readonly json?: object;
  raw(text: string, values: readonly string[]): Result;
  readonly isTransaction?: boolean;
  readonly client?: { readonly config?: object };
  withoutPlugins(): { executeQuery(query: object): Result };
  getExecutor?(): { readonly adapter: object };
  readonly session?: { readonly client?: object };
  query(text: string, values: readonly string[]): Result;
  readonly readyForQuery?: boolean;
  getTransactionStatus?(): string | null;
}

/** @throws QuorumQError invalid_argument, which names `field` */
export function driverOf(given: Database, field: string): SqlDriver {
  const db = Object(given) as Libraries;
  if (typeof db.$queryRawUnsafe === "function") return prisma(db);
  if (typeof db.unsafe === "function") return postgresJs(db);
  if (typeof db.raw === "function" && db.client) return knex(db);
  if (typeof db.withoutPlugins === "function") return kysely(db);
  // Drizzle takes statements only as objects of its own classes, but wraps one of the drivers.
  if (db.session?.client) return driverOf(db.session.client, field);
  if (typeof db.query === "function") return pg(db);
  throw invalidValue(
    field,
    "must be an object of pg, postgres.js, Knex, Kysely, Drizzle or Prisma",
  );
}

function pg(db: Libraries): SqlDriver {
  return {
    source: db,
    isConnection: "processID" in db,
    // Otherwise a statement that is running or queued may end the transaction.
    isInTransaction: db.readyForQuery === true && db.getTransactionStatus?.() === "T",
    query: async (text, values) => (await db.query(text, values)).rows,
  };
}

function prisma(db: Libraries): SqlDriver {
  return {
    source: db._engine ?? db,
    isConnection: Reflect.get(db, "$connect") === undefined,
    query: async (text, values) => db.$queryRawUnsafe(text, ...values),
  };
}

function postgresJs(db: Libraries): SqlDriver {
  return {
    source: db.json ?? db,
    isConnection: "savepoint" in db,
    // The connection's own setting `prepare: false` takes precedence.
    query: async (text, values) => db.unsafe(text, values, { prepare: true }),
  };
}

function knex(db: Libraries): SqlDriver {
  return {
    source: db.client?.config ?? db,
    isConnection: db.isTransaction === true,
    isInTransaction: db.isTransaction === true,
    async query(text, values) {
      const positional: string[] = [];
      const marked = text.replace(/\$(\d+)/gu, (_, position: string) => {
        positional.push(values[Number(position) - 1] as string);
        return "?";
      });
      return (await db.raw(marked, positional)).rows;
    },
  };
}

function kysely(db: Libraries): SqlDriver {
  return {
    source: db.getExecutor?.().adapter ?? db,
    isConnection: db.isTransaction === true,
    async query(sql, parameters) {
      const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
      const compiled = { sql, parameters, query, queryId: { queryId: "quorumq" } };
      // A plugin may parse the texts of a result.
      return (await db.withoutPlugins().executeQuery(compiled)).rows;
    },
  };
}
