/**
 * FNV-1a, 64 bits, over bytes (draft-eastlake-fnv), in 32-bit halves: BigInt would cost
 * about 20 times as much on this path.
 */

/** State of a hash in progress. Reused by its owner; not shared. */
export interface Fnv64 {
  hi: number;
  lo: number;
}

const offsetHi = 0xcbf29ce4;
const offsetLo = 0x84222325;
/** The prime is 2^40 + 0x1b3. */
const primeLow = 0x1b3;

export function fnvStart(state: Fnv64): void {
  state.hi = offsetHi;
  state.lo = offsetLo;
}

export function fnvByte(state: Fnv64, byte: number): void {
  const lo = (state.lo ^ byte) >>> 0;
  // (hi·2^32 + lo) · (2^40 + 0x1b3) mod 2^64
  const low = lo * primeLow;
  const carry = Math.floor(low / 0x1_0000_0000);
  const high = (Math.imul(state.hi, primeLow) >>> 0) + carry + ((lo << 8) >>> 0);
  state.lo = low >>> 0;
  state.hi = high >>> 0;
}

export function fnvBytes(state: Fnv64, bytes: Uint8Array, from: number, to: number): void {
  for (let i = from; i < to; i++) fnvByte(state, bytes[i] as number);
}

/** Returns the hash modulo n (n ≤ 2^20) after appending one byte, without changing the state. */
export function fnvModWith(state: Fnv64, byte: number, n: number): number {
  const lo = (state.lo ^ byte) >>> 0;
  // For a power of two, only the low bits matter.
  if ((n & (n - 1)) === 0 && n <= 0x1_0000) return Math.imul(lo, primeLow) & (n - 1);
  const low = lo * primeLow;
  const carry = Math.floor(low / 0x1_0000_0000);
  const high = (Math.imul(state.hi, primeLow) >>> 0) + carry + ((lo << 8) >>> 0);
  return (((high >>> 0) % n) * (0x1_0000_0000 % n) + ((low >>> 0) % n)) % n;
}

/** Returns the hash of a Latin-1 string modulo n (n ≤ 2^20). */
export function fnvModOfString(text: string, n: number): number {
  const state: Fnv64 = { hi: 0, lo: 0 };
  fnvStart(state);
  const last = text.length - 1;
  for (let i = 0; i < last; i++) fnvByte(state, text.charCodeAt(i));
  return fnvModWith(state, last < 0 ? 0 : text.charCodeAt(last), n);
}

/** Returns the hash of the bytes as 16 hexadecimal digits. */
export function fnvHex(bytes: Uint8Array): string {
  const state: Fnv64 = { hi: offsetHi, lo: offsetLo };
  fnvBytes(state, bytes, 0, bytes.length);
  return [state.hi, state.lo].map((half) => half.toString(16).padStart(8, "0")).join("");
}
