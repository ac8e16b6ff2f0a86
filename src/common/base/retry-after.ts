/** Parses the Retry-After header of HTTP (RFC 9110, 10.2.3). */

/**
 * Returns the delay that a response asks for in ms, or null if the header is absent or malformed.
 * A date in the past gives 0. The delay has no upper bound; the caller applies its own.
 * @param value - the header: a number of seconds, or an HTTP date
 * @param date - the response's Date header. A date is measured from it, so that the two clocks
 *   need not agree.
 * @param wallMs - the Unix time from which a date is measured if the response has no Date header
 */
export function parseRetryAfter(
  value: string | null | undefined,
  date: string | null | undefined,
  wallMs: number,
): number | null {
  const text = value?.trim() ?? "";
  if (/^\d+(\.\d+)?$/u.test(text)) return Number(text) * 1000;
  const atMs = parseHttpDate(text);
  return atMs === null ? null : Math.max(0, atMs - (parseHttpDate(date ?? "") ?? wallMs));
}

/** Accepts the three formats of RFC 9110, 5.6.7. All are in GMT, although asctime does not say so. */
function parseHttpDate(text: string): number | null {
  if (!/^[A-Za-z]{3,9},? .+ \d\d:\d\d:\d\d /u.test(text)) return null;
  // biome-ignore lint/style/noRestrictedGlobals: parses a header, and does not read the clock
  const atMs = Date.parse(/ \d{4}$/u.test(text) ? `${text} GMT` : text);
  return Number.isNaN(atMs) ? null : atMs;
}
