/** The constants of transactions that clients or the core share (see index.ts). */
const KiB = 1024;

export const sharedTransactionConstants = {
  /** The operations in all transactions of a request. Its conditions have the same limit. */
  transactionOperations: 1_000,
  /** The key of a value, in UTF-8. */
  valueKeyBytes: 1 * KiB,
  /** How long the server keeps the results of a session's last request, in ms. */
  sessionMs: 300_000,
  /** The size of one request of the SDK's sessions, unless it has a single transaction. */
  sessionRequestChars: 512 * KiB,
  /** The size of one request on a request stream. */
  streamFrameBytes: 1024 * KiB,
  /** A session opens a stream after this many requests, each within this many ms of the last. */
  clientStreamRequests: 8,
  clientStreamGapMs: 100,
  /** How long it uses one stream, well within `httpRequestMs`, and waits after one did not open. */
  clientStreamMs: 10_000,
  clientStreamRetryMs: 60_000,
  /** The fewest writes that are worth a request of their own, so that client and server overlap. */
  sessionOverlapWrites: 100,
  /** The same number per ms of a session's fastest round trip, because each request costs a commit. */
  sessionOverlapWritesPerMs: 4,
  /** The objects in a request, such as transactions, operations, conditions and causes. */
  transactionBodyObjects: 32_000,
  /** How long each request of the SDK waits while it follows a log, in seconds. */
  eventFollowSeconds: 20,
} as const;
