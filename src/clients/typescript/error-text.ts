/**
 * Describes a thrown value in one string, for readers who see nothing else. `fetch failed` alone
 * does not say which address refused the connection, and `[object Object]` says nothing.
 */

import { QuorumQError } from "./errors.ts";
import { inspectValue, isNativeError } from "./host.ts";

type Thrown = Partial<Record<"message" | "cause" | "errors", unknown>>;

/** Maximum number of causes in the description. */
const causesMax = 4;
/** Maximum number, and maximum nesting depth, of the errors listed for an aggregate error. */
const nestedMax = 5;

/**
 * Returns an error's message followed by those of its causes, such as `fetch failed: connect
 * ECONNREFUSED 10.0.0.7:443`. Other values are inspected. Never throws, even if the value's getters
 * do.
 * @param causes - maximum number of causes to include
 */
export function describeThrown(thrown: unknown, causes = causesMax): string {
  try {
    const texts: string[] = [];
    let next = thrown;
    for (let depth = 0; depth <= causes; depth++) {
      const text = ownMessage(next, nestedMax);
      if (!texts.some((known) => known.includes(text))) texts.push(text);
      next = (next as Thrown | null | undefined)?.cause;
      if (next === undefined || next === null) break;
    }
    return wellFormed(texts.join(": "));
  } catch {
    return "an error whose message cannot be read";
  }
}

/** Replaces unpaired surrogates with U+FFFD. UTF-8 cannot encode them, so the server rejects them. */
export function wellFormed(text: string): string {
  return text.replace(/\p{Surrogate}/gu, "\ufffd");
}

/** Returns a well-formed text of at most `lengthMax` UTF-16 code units, cut between code points. */
export function truncateText(text: string, lengthMax: number): string {
  const splitsPair = (text.codePointAt(lengthMax - 1) ?? 0) > 0xffff;
  return wellFormed(text.slice(0, splitsPair ? lengthMax - 1 : lengthMax));
}

/** @param depth - remaining levels of nested errors to read */
function ownMessage(thrown: unknown, depth: number): string {
  if (typeof thrown !== "object" || thrown === null) return String(thrown);
  const { message } = thrown as Thrown;
  if (typeof message === "string" && message !== "") return message;
  const errors = Array.isArray(thrown) ? thrown : (thrown as Thrown).errors;
  if (Array.isArray(errors) && errors.length > 0 && depth > 0) {
    const texts = errors.slice(0, nestedMax).map((error) => ownMessage(error, depth - 1));
    return [...new Set(texts)].join("; ");
  }
  // Some frameworks use an object as the message, with a status and a list of invalid fields.
  if (typeof message === "object" && message !== null) return inspectValue(message);
  return isNativeError(thrown) ? String(thrown.name) : inspectValue(thrown);
}

/** Returns a QuorumQError unchanged, and anything else as the cause of an `internal` error. */
export function asQuorumQError(thrown: unknown): QuorumQError {
  if (thrown instanceof QuorumQError) return thrown;
  return new QuorumQError("internal", describeThrown(thrown), { cause: thrown });
}
