/** Reads the result or error to which a task's RESULT column refers. */
import { asBuffer } from "../../../common/base/bytes.ts";
import { readResultRow } from "../commands/settle-groups.ts";
import { cancelReasonOf, leaseExpiredResult } from "./block.ts";
import { resultKey, type State } from "./state.ts";

/** Returns the result as JSON and the error as UTF-8; null if there is neither. */
export function storedOutcome(
  state: State,
  reference: number,
): { readonly result: Buffer | null; readonly error: Buffer | null } | null {
  if (reference < 256) {
    const reason = reference === leaseExpiredResult ? "LEASE_EXPIRED" : cancelReasonOf(reference);
    return reason === null ? null : { result: null, error: Buffer.from(reason) };
  }
  const row = state.readRow(resultKey(Math.floor(reference / 256)));
  return row ? readResultRow(asBuffer(row), reference % 256) : null;
}
