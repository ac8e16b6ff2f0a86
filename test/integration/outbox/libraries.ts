/** The PostgreSQL libraries that `tx` accepts, behind one interface. They are installed in .ci/libraries. */
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";

const folder = new URL("../../../.ci/libraries/", import.meta.url);
const load = createRequire(folder);

/** Their types are not installed with the root package. */
type Untyped = ReturnType<typeof load>;

export type Sql = (text: string) => Promise<unknown>;

export interface Library {
  readonly pool: object;
  /** Runs a transaction as the library's documentation does. */
  transaction<Value>(body: (tx: object, sql: Sql) => Promise<Value>): Promise<Value>;
  close(): Promise<void>;
}

function pgPool(connectionString: string): Untyped {
  return new (load("pg").Pool)({ connectionString, max: 4 });
}

function postgresJs(url: string, isPooled: boolean): Untyped {
  return load("postgres").default(url, { max: 4, prepare: !isPooled, onnotice: () => undefined });
}

function drizzle(pool: Untyped, driver: string): Library {
  const db = load(`drizzle-orm/${driver}`).drizzle(pool);
  return {
    pool: db,
    transaction: (body) =>
      db.transaction((tx: Untyped) => body(tx, async (text) => tx.execute(text))),
    close: () => pool.end(),
  };
}

let isGenerated = false;

/** `isPooled` means that the URL is PgBouncer's. */
export const libraries: Readonly<Record<string, (url: string, isPooled: boolean) => Library>> = {
  pg(url) {
    const pool = pgPool(url);
    return {
      pool,
      async transaction(body) {
        const tx = await pool.connect();
        try {
          await tx.query("BEGIN");
          const value = await body(tx, (text) => tx.query(text));
          await tx.query("COMMIT");
          return value;
        } catch (error) {
          await tx.query("ROLLBACK");
          throw error;
        } finally {
          tx.release();
        }
      },
      close: () => pool.end(),
    };
  },
  "postgres.js"(url, isPooled) {
    const pool = postgresJs(url, isPooled);
    return {
      pool,
      transaction: (body) => pool.begin((tx: Untyped) => body(tx, async (text) => tx.unsafe(text))),
      close: () => pool.end(),
    };
  },
  Knex(connection) {
    const pool = load("knex")({ client: "pg", connection, pool: { min: 0, max: 4 } });
    return {
      pool,
      transaction: (body) =>
        pool.transaction((tx: Untyped) => body(tx, async (text) => tx.raw(text))),
      close: () => pool.destroy(),
    };
  },
  Kysely(url) {
    const { Kysely, PostgresDialect, CamelCasePlugin, ParseJSONResultsPlugin, sql } =
      load("kysely");
    const pool = new Kysely({
      dialect: new PostgresDialect({ pool: pgPool(url) }),
      plugins: [new CamelCasePlugin(), new ParseJSONResultsPlugin()],
    });
    return {
      pool,
      transaction: (body) =>
        pool.transaction().execute((tx: Untyped) => body(tx, (text) => sql.raw(text).execute(tx))),
      close: () => pool.destroy(),
    };
  },
  "Drizzle on pg": (url) => drizzle(pgPool(url), "node-postgres"),
  "Drizzle on postgres.js": (url, isPooled) => drizzle(postgresJs(url, isPooled), "postgres-js"),
  Prisma(connectionString) {
    if (!isGenerated) {
      const env = { ...process.env, CHECKPOINT_DISABLE: "1" };
      const args = ["node_modules/prisma/build/index.js", "generate", "--schema", "schema.prisma"];
      execFileSync(process.execPath, args, { cwd: fileURLToPath(folder), env });
      isGenerated = true;
    }
    const adapter = new (load("@prisma/adapter-pg").PrismaPg)({ connectionString, max: 4 });
    const pool = new (load("@prisma/client").PrismaClient)({ adapter });
    const limits = { maxWait: 60_000, timeout: 60_000 };
    return {
      pool,
      transaction: (body) =>
        pool.$transaction(
          (tx: Untyped) => body(tx, async (text) => tx.$executeRawUnsafe(text)),
          limits,
        ),
      close: () => pool.$disconnect(),
    };
  },
};
