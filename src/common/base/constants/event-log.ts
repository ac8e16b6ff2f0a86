/** Constants of the event logs and values of single-shard queues (see index.ts). */
const KiB = 1024;
const MiB = 1024 * KiB;

export const eventLogConstants = {
  /** A chunk ends with the event that reaches either bound. Each checkpoint rewrites the open one. */
  eventChunkEvents: 128,
  eventChunkBytes: 16 * KiB,
  /** The bytes of one queue's log, from which the oldest events are dropped whatever their number. */
  eventLogBytes: 256 * MiB,
  /** The events that one read examines, so that a filter cannot make it long: about 2 ms. */
  eventScanEvents: 16_384,
  /** The bytes that one read examines or returns. It ends with the event that reaches them. */
  eventScanBytes: 2 * MiB,
  /** How long each request of the SDK waits while it follows a log, in seconds. */
  eventFollowSeconds: 20,
  /** Values per queue. They are on disk; the bound only stops a runaway client. */
  valuesPerQueue: 10_000_000,
  /** The chunks or values that one command deletes, and their bytes: a few ms. */
  sweepRows: 256,
  sweepBytes: 4 * MiB,
} as const;
