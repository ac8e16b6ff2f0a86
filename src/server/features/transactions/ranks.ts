/**
 * The order of ready tasks in a single-shard queue. Each task has a ready row of its own, whose
 * sequence number encodes its rank, so that claims need not know about ranks.
 *
 *   2^49        2^50        2^51                                       2^53
 *    │◄── front ─┼─ back ──►│◄ front ┼ back ──►│◄ front ┼ back ──►│ ... │
 *    │        rank 0        │      rank 1      │      rank 2      │
 *
 * Rank 0 counts with the shard's sequence. The other ranks share two counters of the queue, which
 * restart whenever none of their tasks is ready. Lower numbers are those of resumed tasks, which go
 * before all ranks, and those of other queues.
 */

import { transactionConstants } from "./constants.ts";

export const { rankMax } = transactionConstants;

const firstSeq = 2 ** 49;
const unrankedOrigin = 2 ** 50;
const rankedFrom = 2 ** 51;

/** The highest values of the counters, after which they wrap around. */
export const frontNumberMax = 2 ** 30;
export const backNumberMax = 2 ** 31 - 1;
const rankWidth = frontNumberMax + 1 + backNumberMax;

/** @param number - positive at the back of the rank, and negative at its front */
export function seqInRank(rank: number, number: number): number {
  return (rank === 0 ? unrankedOrigin : firstSeqOfRank(rank) + frontNumberMax) + number;
}

/** Returns the lowest sequence number that a task of this rank can have. */
export function firstSeqOfRank(rank: number): number {
  return rank === 0 ? 0 : rankedFrom + (rank - 1) * rankWidth;
}

export function rankOfSeq(seq: number): number {
  if (seq < rankedFrom) return 0;
  // The quotient of such large numbers could be rounded up to the next integer.
  const above = seq - rankedFrom;
  return 1 + (above - (above % rankWidth)) / rankWidth;
}

/** The inverse of `seqInRank`. */
export function numberInRank(seq: number): number {
  return seq - seqInRank(rankOfSeq(seq), 0);
}

/** Returns the value of `State.nextSeq` from which a sequence number was derived; 0 = none. */
export function shardSeqOf(seq: number): number {
  if (seq < firstSeq) return seq;
  return seq < rankedFrom ? Math.abs(numberInRank(seq)) : 0;
}
