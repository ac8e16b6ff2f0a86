/** Constants of transactions on single-shard queues (see index.ts). */
const KiB = 1024;
const MiB = 1024 * KiB;

export const transactionConstants = {
  /** The operations in all transactions of a request. Its conditions have the same limit. */
  transactionOperations: 1_000,
  /** The key of a value, in UTF-8. */
  valueKeyBytes: 1 * KiB,
  /** The `data` of an event. */
  eventDataBytes: 64 * KiB,
  sessionChars: 128,
  /** How long the server keeps the results of a session's last request, in ms. */
  sessionMs: 300_000,
  /** The JSON in one request of the SDK's sessions, unless it has a single transaction. */
  sessionRequestChars: 512 * KiB,
  /** The transactions in one command, unless it has a single one. It must fit in a peer frame. */
  transactionCommandBytes: 4 * MiB,
  /** The operations in one command, unless it has a single transaction: about 10 ms. */
  transactionCommandOperations: 512,
  /** The work after which a command leaves the rest to the next, in bytes copied: about 10 ms. */
  transactionWorkBytes: 4 * MiB,
  /** The most that one transaction may store, or read and rewrite. It cannot be split. */
  transactionBytes: 12 * MiB,
  /** The last errors of the tasks of one claim, in characters. Each task gets an equal share. */
  claimErrorChars: 512 * KiB,
  /** The objects in a request, such as transactions, operations, conditions and causes. */
  transactionBodyObjects: 32_000,
  /**
   * How long after its creation retention by count keeps a task whose create may be repeated, in ms.
   * It covers the retries of the SDK and of the CLI.
   */
  repeatedCreateMs: 600_000,
  /** The rows of a queue's index that a list or a count reads at once: about 2 ms. */
  sectionReadRows: 2_048,
  /** The number of such reads after which it returns a cursor. */
  sectionReads: 16,
} as const;
