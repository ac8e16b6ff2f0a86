/**
 * Chooses where a shard's fencing tokens continue after it has lost part of its history. Positions
 * are tokens divided by `constants.entryCommands`, so each log entry uses one.
 *
 * Nothing in a backup records the tokens of later entries, or of other restores. All of them stay
 * below a line that rises with the wall clock, provided that the log grows more slowly on average.
 * Continuing on that line therefore works for any backups, in any order.
 */
import { constants } from "../../../common/base/constants/index.ts";

/** The line starts on 2025-01-01, and reaches `positionMax` in 2055. */
const lineStartMs = 1_735_689_600_000;
const lineEntriesPerMs = 2;
/** Upper bound on a shard's log rate. */
const entriesPerMsMax = 50;
/** Covers the entries of a few minutes, and one `raiseTokens`. */
const marginEntries = 2 ** 25;
/** Leaves an eighth of all tokens for the entries to come, whatever the clock says. */
const positionMax = (2 ** 53 / constants.entryCommands) * (7 / 8);

/** The highest token that an operator can name as a minimum. */
export const minTokenMax = positionMax * constants.entryCommands;

const lineAt = (wallMs: number) => Math.floor((wallMs - lineStartMs) * lineEntriesPerMs);

/** Returns whether a position is above the line, so that the clock does not bound later ones. */
export function isAboveLine(position: number, nowMs: number): boolean {
  return position > Math.max(0, lineAt(nowMs));
}

export interface TokenBounds {
  /** The wall clock, Unix ms. */
  readonly nowMs: number;
  /** A token that new ones must exceed, 0..`minTokenMax`; 0 if none is known. */
  readonly minToken: number;
}

/**
 * Returns the position at which to continue.
 * @param last - the position and the time, in Unix ms, of the last entry that the shard still has
 */
export function resumePosition(
  last: { readonly position: number; readonly wallMs: number },
  { nowMs, minToken }: TokenBounds,
): number {
  // A shard that is new or has lost everything has no time. The estimate would use up the tokens.
  const lostMs = last.wallMs < lineStartMs ? 0 : nowMs - last.wallMs;
  const named = Math.floor(minToken / constants.entryCommands) + 1;
  const isBelowLine = lostMs > 0 && last.position <= lineAt(last.wallMs);
  // Otherwise a clock is wrong, or the log has outgrown the line.
  const margin = isBelowLine ? 1 : marginEntries;
  const estimate = isBelowLine ? 0 : last.position + margin + Math.ceil(lostMs * entriesPerMsMax);
  const byClock = Math.min(positionMax, Math.max(lineAt(nowMs), estimate));
  return Math.max(byClock, last.position + margin, named);
}
