/**
 * The progress of a queue's import. It is a value of the queue, which every transaction of an import
 * both tests and rewrites. That makes each job arrive once, however many importers run or are killed:
 *
 * 1. An importer reads the ledger, and only then reads or takes jobs in Redis.
 * 2. It creates those that are not recorded, and records them in the same transaction.
 * 3. If another importer has written since step 1, that transaction fails, and it starts again.
 */
import { randomUUID } from "node:crypto";
import { valueKeys } from "../../clients/bullmq/job-codec.ts";
import { isErrorCode, QuorumQError } from "../../clients/typescript/errors.ts";
import type { Condition } from "../../clients/typescript/http/types/transactions.ts";
import type { TransactionResultRecord } from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { CliError, cliExitCodes } from "../exit-codes.ts";
import type { ImportSession } from "./session.ts";
import type { EntryRejection, RedisHash, RedisPast, RedisQueue, RedisStatus } from "./source.ts";

export interface BatchProgress {
  readonly id: string;
  /** The number of leading entries that have been dealt with. */
  readonly done: number;
  readonly rejections: readonly EntryRejection[];
}

/** A stored format: changes must stay compatible. */
export interface LedgerState {
  /** Tells this queue from others into which the same Redis queue might be imported. */
  readonly id: string;
  /** The numeric job ids that the backend has not given out and never will. */
  readonly freeIds: { readonly first: number; readonly last: number };
  /** Redis before the first import. */
  readonly past: RedisPast;
  /** The batches that may still be in Redis. */
  readonly batches: readonly BatchProgress[];
  /** Whether jobs were copied. Each of them has a marker, because it is also still in Redis. */
  readonly hasCopies?: boolean;
  /** The queue's settings in Redis as they were last imported. */
  readonly settings?: RedisHash;
}

const ledgerKey = "import";

/** The keys of the values that record a copy. A job's has its timestamp, as ids can be used again. */
export const markerKeys = {
  job: (id: string) => `import:job:${id}`,
  scheduler: (id: string) => `import:scheduler:${id}`,
} as const;

/** Races with producers for the id counter that an import may lose in a row. */
const openAttempts = 1_000;

export class ImportLedger {
  /** Changes that are made here without a transaction are stored with the next one. */
  state: LedgerState;
  private readonly session: ImportSession;
  private revision: number;

  private constructor(session: ImportSession, state: LedgerState, revision: number) {
    this.session = session;
    this.state = state;
    this.revision = revision;
  }

  /** Reads the ledger. The first import creates it, and advances the id counter beyond Redis' ids. */
  static async open(
    session: ImportSession,
    source: RedisQueue,
    redis: RedisStatus,
  ): Promise<ImportLedger> {
    let past: RedisPast | undefined;
    for (let attempt = 0; attempt < openAttempts; attempt++) {
      const [stored, counter] = (await session.read({ keys: [ledgerKey, valueKeys.id] })).values;
      if (stored) return new ImportLedger(session, JSON.parse(stored.value), stored.revision);
      const used = Number(counter?.value ?? 0);
      const last = Math.max(used, Number(redis.lastId)) + constants.importIdGap;
      past ??= await source.past();
      const state = { id: randomUUID(), freeIds: { first: used + 1, last }, past, batches: [] };
      const { starts, ttlMs } = redis.limiter;
      const window = { key: valueKeys.limiter, value: starts, ttlSeconds: ttlMs / 1000 };
      const ledger = new ImportLedger(session, state, 0);
      const result = await ledger.commit(
        state,
        [{ key: valueKeys.id, value: `${last}` }, ...(ttlMs > 0 ? [window] : [])].map((put) =>
          JSON.stringify({ op: "put", ...put }),
        ),
        [{ key: valueKeys.id, revision: counter?.revision ?? 0 }],
      );
      if (result.code === undefined) return ledger;
      if (result.condition === undefined) throw errorOfTransaction(result);
    }
    const text = "the queue's id counter changes too often; try again";
    throw new CliError(cliExitCodes.tempFail, "conflict", text);
  }

  async reload(): Promise<void> {
    const [stored] = (await this.session.read({ keys: [ledgerKey] })).values;
    if (!stored) {
      throw new CliError(cliExitCodes.conflict, "conflict", "the queue was deleted in QuorumQ");
    }
    this.state = JSON.parse(stored.value);
    this.revision = stored.revision;
  }

  /**
   * Runs operations, given as JSON, together with a change of the ledger. In the result, `condition` is
   * 0 if the ledger is out of date, and `operation` is an index of `operations`, or -1.
   */
  async commit(
    next: LedgerState,
    operations: readonly string[],
    conditions: readonly Condition[] = [],
  ): Promise<TransactionResultRecord> {
    const tests = JSON.stringify([{ key: ledgerKey, revision: this.revision }, ...conditions]);
    const put = JSON.stringify({ op: "put", key: ledgerKey, value: JSON.stringify(next) });
    const json = `{"conditions":${tests},"operations":[${[put, ...operations].join()}]}`;
    const result = await this.session.transactJson(json, operations.length + 1);
    if (result.code !== undefined) return { ...result, operation: (result.operation ?? 0) - 1 };
    this.state = next;
    this.revision = result.outputs?.[0]?.revision ?? 0;
    return result;
  }
}

/** Returns the error for a transaction that had no effect. */
export function errorOfTransaction({
  code = "internal",
  error = code,
}: TransactionResultRecord): QuorumQError {
  return new QuorumQError(isErrorCode(code) ? code : "internal", error);
}
