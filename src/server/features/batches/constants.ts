/** The size limits and timeouts of batches. */
import { KiB } from "../../../common/base/constants/index.ts";

export const batchConstants = {
  /** The default time after which a batch that is still open is canceled. */
  batchCloseWithinMs: 7 * 86_400_000,
  /** Queue names that a part records for rights. Beyond that, only unrestricted tokens pass. */
  batchQueues: 256,
  /** Index rows that one command of a sweep, or one window of results, reads. */
  batchWindowBlocks: 256,
  /** Windows of one shard that one page of results examines. */
  batchResultWindows: 16,
  /** A larger result is omitted from the list of a batch's results. */
  batchResultBytes: 256 * KiB,
  /** The longest time that a cancel, retry or delete waits for its sweep before it responds. */
  batchActionMs: 5_000,
  /** Batches that the coordinator reconciles at once. */
  batchesPerRound: 100,
  /** The pause before the coordinator retries a batch that it could not reconcile. */
  batchRetryMs: 250,
  /** The longest pause between two checks of a deleted batch that still has tasks. */
  batchRetryMsMax: 30_000,
  /** The longest pause between two checks of a batch that only a follow-up task still retains. */
  batchFollowUpCheckMsMax: 3_600_000,
  /** The interval at which unreplicated shards are compared, because one may be restored alone. */
  batchAuditMs: 60_000,
} as const;
