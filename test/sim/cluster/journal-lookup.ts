/** Finds one row in a journal without parsing the whole file. The checkers do so for every entry. */
import {
  type JournalMark,
  readJournal,
  saltBytes,
} from "../../../src/engine/storage/journal-format.ts";

const erased = Buffer.alloc(saltBytes);
let scratch = Buffer.alloc(0);

/**
 * Returns the value that a replay of the journal would give to a key. It is valid until the next
 * call.
 *
 * The server's own reader still decides which records are intact and live, but it is given only
 * those that contain the key. No result is cached, so a crash or a torn write has nothing to
 * invalidate.
 */
export function journaledValue(file: Buffer, mark: JournalMark, key: Buffer): Buffer | undefined {
  if (!file.includes(key)) return undefined;
  // With another salt at offset 0, the reader may follow that one instead of the mark's.
  const head = file.subarray(0, saltBytes);
  const hasKnownSalt = mark.fileBytes > 0 && (head.equals(mark.salt) || head.equals(erased));
  const { rows } = readJournal(hasKnownSalt ? recordsWith(key, file, mark.salt) : file, mark);
  return rows.findLast((row) => row.key.equals(key))?.value;
}

/** Returns a copy of the file in which the records that do not contain the key are zeroed. */
function recordsWith(key: Buffer, file: Buffer, salt: Buffer): Buffer {
  if (scratch.length === file.length) scratch.fill(0);
  else scratch = Buffer.alloc(file.length);
  for (let at = file.indexOf(key); at >= 0; at = file.indexOf(key, at + 1)) {
    // Every record starts with the salt, so an intact one ends by the next occurrence of it. That
    // one is included: a record's last bytes may equal those of the stale salt that they overwrote.
    const start = file.lastIndexOf(salt, at);
    if (start < 0) continue;
    const next = file.indexOf(salt, at + 1);
    file.copy(scratch, start, start, next < 0 ? file.length : next + saltBytes);
  }
  return scratch;
}
