/** The size limits and timeouts of transactions, event logs and values. */
import { KiB, MiB } from "../../../common/base/constants/index.ts";

export const transactionConstants = {
  /** The `data` of an event. */
  eventDataBytes: 64 * KiB,
  sessionChars: 128,
  /** The highest rank. With more, sequence numbers would not fit into 53 bits (ranks.ts). */
  rankMax: 2 ** 21,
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
  /** The rows of a queue's index that a list or a count reads at once: about 2 ms. */
  sectionReadRows: 2_048,
  /** The number of such reads after which it returns a cursor. */
  sectionReads: 16,
  /** A chunk ends with the event that reaches either bound. Each checkpoint rewrites the open one. */
  eventChunkEvents: 128,
  eventChunkBytes: 16 * KiB,
  /** The bytes of one queue's log, from which the oldest events are dropped whatever their number. */
  eventLogBytes: 256 * MiB,
  /** The events that one read examines, so that a filter cannot make it long: about 2 ms. */
  eventScanEvents: 16_384,
  /** The bytes that one read examines or returns. It ends with the event that reaches them. */
  eventScanBytes: 2 * MiB,
  /** The chunks or values that one command deletes, and their bytes: a few ms. */
  sweepRows: 256,
  sweepBytes: 4 * MiB,
  /** The repeats that one command continues: a few ms. */
  repeatMoves: 128,
  /**
   * The repeats that may wait in a shard's memory for their next task before their tenant can add no more:
   * a few MB. Each of its other repeats has a pending task, which counts toward its quota.
   */
  dueRepeatsPerTenant: 10_000,
  /** Values per queue. They are on disk; the bound only stops a runaway client. */
  valuesPerQueue: 10_000_000,
} as const;
