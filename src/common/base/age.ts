/** Human-readable durations. */

/** Formats a non-negative duration as "250 ms", "12 s", "3 m", "5 h" or "2 d". */
export function formatAge(ms: number): string {
  if (ms < 1000) return ms === 0 ? "0" : `${Math.round(ms)} ms`;
  const units = [
    [86_400_000, "d"],
    [3_600_000, "h"],
    [60_000, "m"],
  ] as const;
  const [size, name] = units.find(([unitMs]) => ms >= 2 * unitMs) ?? [1000, "s"];
  return `${Math.round(ms / size)} ${name}`;
}
