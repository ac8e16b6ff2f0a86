/** The characters and escape sequences of JSON (RFC 8259), for the code that scans it. */

export const quote = 34;
export const backslash = 92;
export const comma = 44;
export const colon = 58;
export const minus = 45;
export const zero = 48;
export const nine = 57;
export const openBracket = 91;
export const closeBracket = 93;
export const openBrace = 123;
export const closeBrace = 125;

/** By the byte after a backslash, the byte that the two denote; 0 for `u` and for invalid ones. */
export const shortEscapes = Uint8Array.from(
  { length: 256 },
  (_, byte) => '"\\/\b\f\n\r\t'.charCodeAt('"\\/bfnrt'.indexOf(String.fromCharCode(byte))) || 0,
);

/** Returns the value of a hexadecimal digit, or -1. */
export function hexValue(byte: number): number {
  if (byte >= zero && byte <= nine) return byte - zero;
  const lower = byte | 32;
  return lower >= 97 && lower <= 102 ? lower - 87 : -1;
}

interface ByteSink {
  add(byte: number): void;
}

/**
 * Adds the character that the escape sequence at bytes[at..to) denotes as UTF-8, so that the escaped
 * and unescaped forms of a string have the same hash.
 * @returns the offset after the sequence, or -1 if it is invalid
 */
export function addEscape(sink: ByteSink, bytes: Uint8Array, at: number, to: number): number {
  const short = at + 1 < to ? (shortEscapes[bytes[at + 1] as number] as number) : 0;
  const code = short || codeUnitAt(bytes, at, to);
  if (code < 0) return -1;
  const low = code >> 10 === 0x36 ? codeUnitAt(bytes, at + 6, to) : -1;
  const isPair = low >> 10 === 0x37;
  addUtf8(sink, isPair ? 0x10000 + ((code & 0x3ff) << 10) + (low & 0x3ff) : code);
  return at + (short ? 2 : isPair ? 12 : 6);
}

/** Returns the value of a sequence like `\u00e9` at bytes[at..to), or a negative number. */
function codeUnitAt(bytes: Uint8Array, at: number, to: number): number {
  if (at + 6 > to || bytes[at] !== backslash || bytes[at + 1] !== 117) return -1;
  let value = 0;
  for (let i = at + 2; i < at + 6; i++) value = (value << 4) | hexValue(bytes[i] as number);
  return value;
}

function addUtf8(sink: ByteSink, code: number): void {
  const following = code < 0x80 ? 0 : code < 0x800 ? 1 : code < 0x10000 ? 2 : 3;
  sink.add(following === 0 ? code : ((0xff80 >> following) & 0xff) | (code >> (6 * following)));
  for (let i = following - 1; i >= 0; i--) sink.add(0x80 | ((code >> (6 * i)) & 63));
}
