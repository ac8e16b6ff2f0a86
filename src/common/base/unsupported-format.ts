/** Errors for data that is intact, but in a format that this release does not read. */
import { DecodeError } from "./bytes.ts";

/** Advice that is appended to such an error message. */
export const newerReleaseHint =
  "a later release wrote it: start this node with that release or a newer one";

const unconvertibleHint =
  "this release cannot convert it: finish its tasks with the build that wrote it, and start this release with an empty data directory";

/** Describes a format version other than the supported one, with advice. */
export function describeOtherVersion(found: number, supported: number): string {
  const hint = found > supported ? newerReleaseHint : unconvertibleHint;
  return `format version ${found}, supported: ${supported}: ${hint}`;
}

/** The data is newer than this release, not corrupt, so `recover` leaves it alone. */
export class UnsupportedFormatError extends DecodeError {
  /** @param what - the format that was found and the newest supported one */
  constructor(what: string) {
    super(`${what}: ${newerReleaseHint}`);
  }
}
