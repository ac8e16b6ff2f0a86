/** Turns any text into an external id or a fairness key, and back. */

const needsEscape = /[^\x21-\x24\x26-\x7e]/u;
const escapedRuns = /[^\x21-\x24\x26-\x7e]+/gu;

/** Percent-encodes `%` and everything that is not visible ASCII. */
export function toVisibleAscii(text: string): string {
  if (!needsEscape.test(text)) return text;
  return text.replace(escapedRuns, (run) =>
    Buffer.from(run).toString("hex").replace(/../gu, "%$&"),
  );
}

export function fromVisibleAscii(text: string): string {
  if (!text.includes("%")) return text;
  return text.replace(/(?:%[0-9a-f]{2})+/gu, (run) =>
    Buffer.from(run.replaceAll("%", ""), "hex").toString(),
  );
}
