/** Recognizes misspelled names, for error messages that suggest the right one. */

/** Shorter names tolerate only one edit, because two may produce a different word. */
const longName = 8;

/** Returns whether `actual` may be a misspelling of `expected`. Case and underscores are ignored. */
export function isTypo(actual: string, expected: string): boolean {
  const [a, b] = [actual, expected].map((name) => name.replaceAll("_", "").toUpperCase());
  if (a === undefined || b === undefined) return false;
  const maxEdits = b.length < longName ? 1 : 2;
  return Math.abs(a.length - b.length) <= maxEdits && distance(a, b) <= maxEdits;
}

/** Returns the edit distance with adjacent transpositions (optimal string alignment). */
function distance(a: string, b: string): number {
  let before: number[] = [];
  let last = Array.from({ length: b.length + 1 }, (_, j) => j);
  for (let i = 1; i <= a.length; i++) {
    const row = [i];
    for (let j = 1; j <= b.length; j++) {
      const change = (last[j - 1] ?? 0) + (a[i - 1] === b[j - 1] ? 0 : 1);
      let min = Math.min(change, (last[j] ?? 0) + 1, (row[j - 1] ?? 0) + 1);
      const isSwap = i > 1 && j > 1 && a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1];
      if (isSwap) min = Math.min(min, (before[j - 2] ?? 0) + 1);
      row.push(min);
    }
    before = last;
    last = row;
  }
  return last[b.length] ?? 0;
}
