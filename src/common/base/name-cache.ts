/**
 * Decodes names without allocating a string each time. Every command and delivered task repeats the
 * names of its tenant, queue and worker. A new string costs a native call, and must be hashed on
 * its first map lookup. The cache never changes a result.
 */

/** Longer strings are not cached, because comparing them takes as long as decoding them. */
const nameBytesMax = 64;
const slots = 256;
const recent = new Array<string>(slots).fill("");

/**
 * Returns the string at buffer[from..to). Not for secrets: its timing depends on earlier inputs.
 * @returns null if the string is long or not ASCII; the caller must then decode it
 */
export function cachedName(buffer: Buffer, from: number, to: number): string | null {
  const length = to - from;
  if (length > nameBytesMax) return null;
  let hash = length;
  let bits = 0;
  for (let i = from; i < to; i++) {
    const byte = buffer[i] as number;
    hash = (hash * 31 + byte) & (slots - 1);
    bits |= byte;
  }
  if (bits > 127) return null;
  const known = recent[hash] as string;
  if (known.length === length && matchesAt(known, buffer, from)) return known;
  const name = buffer.toString("latin1", from, to);
  recent[hash] = name;
  return name;
}

function matchesAt(text: string, buffer: Buffer, from: number): boolean {
  for (let i = 0; i < text.length; i++) if (text.charCodeAt(i) !== buffer[from + i]) return false;
  return true;
}
