/**
 * The format of every stored record, shared by all implementations of `Kv`:
 *
 *     version u8 | value | CRC32C u32 BE over key, version and value
 *
 * The checksum covers the key, so a value found under the wrong key fails too. LevelDB verifies
 * nothing itself: of 40 single-bit flips in a table, 38 returned wrong values and none an error.
 */
import { crc32c } from "../../common/base/crc32c.ts";
import { newerReleaseHint } from "../../common/base/unsupported-format.ts";
import { StorageError } from "./kv.ts";

const recordVersion = 1;

/** The bytes that a record adds to its value. */
export const recordOverhead = 5;

/**
 * Writes the record of a key and value to the start of `out`.
 * @param out - at least value.length + recordOverhead bytes
 * @returns the length of the record
 */
export function writeRecord(key: Uint8Array, value: Uint8Array, out: Buffer): number {
  out[0] = recordVersion;
  out.set(value, 1);
  const end = value.length + 1;
  return out.writeUInt32BE(crc32c(out, 0, end, crc32c(key)), end);
}

/**
 * Verifies a record and returns a view of its value.
 * @throws StorageError corrupt, unsupported_format
 */
export function readRecord(key: Uint8Array, record: Buffer): Buffer {
  const end = record.length - 4;
  if (end < 1) throw corrupt(key, `${record.length} bytes`);
  if (record.readUInt32BE(end) !== crc32c(record, 0, end, crc32c(key))) {
    throw corrupt(key, `checksum of ${record.length} bytes`);
  }
  if ((record[0] as number) > recordVersion) {
    const text = `record version ${record[0]}, known: ${recordVersion}: ${newerReleaseHint}`;
    throw new StorageError("unsupported_format", text);
  }
  return record.subarray(1, end);
}

function corrupt(key: Uint8Array, what: string): StorageError {
  const text = Buffer.from(key.subarray(0, 64)).toString("hex");
  return new StorageError("corrupt", `record of key ${text}: ${what}`);
}
