/** Names are stored and compared as UTF-8, which commands and entries hold as one character per byte. */

/** Returns the stored form of a name. */
export function encodeStepName(name: string): string {
  return Buffer.byteLength(name) === name.length ? name : Buffer.from(name).toString("latin1");
}

export function decodeStepName(stored: string): string {
  const isAscii = Buffer.byteLength(stored) === stored.length;
  return isAscii ? stored : Buffer.from(stored, "latin1").toString();
}
