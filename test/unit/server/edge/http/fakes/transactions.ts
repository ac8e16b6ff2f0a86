/** A fake service of single-shard queues, in which every transaction succeeds and nothing is stored. */
import type { TransactionService } from "../../../../../../src/server/features/transactions/service.ts";

const counts = { ready: 0, ranked: 0, delayed: 0, leased: 0, completed: 0, failed: 0 };
const nowMs = 1_800_000_000_000;

const results: Readonly<Record<string, unknown>> = {
  isSingleShard: true,
  queueRead: JSON.stringify({ nowMs, counts, paused: false, tasks: [], values: [] }),
};

export const fakeTransactions: Pick<
  TransactionService,
  "homeOf" | "holdFollower" | "submit" | "checkResultSize" | "capacityOf" | "query"
> & { readonly context: object } = {
  context: { clock: { wallMs: () => nowMs } },
  homeOf: () => 0,
  holdFollower: (_request, handling) => handling,
  submit: async ({ transactions }) => ({
    nowMs,
    results: transactions.map(({ rejection }) => rejection ?? "{}"),
    claim: null,
  }),
  checkResultSize: () => null,
  capacityOf: async () => ({
    isClosed: false,
    isNew: false,
    refusal: null,
    free: { queues: 1, values: 1 },
  }),
  query: async ({ name }) => results[name] as never,
};
