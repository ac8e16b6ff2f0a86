import assert from "node:assert/strict";
import { it } from "node:test";
import {
  journalOverhead,
  readJournal,
  saltBytes,
  writeJournalRecord,
} from "../../../src/engine/storage/journal-format.ts";
import { flipBit } from "../flip-bit.ts";
import { Stream } from "../random.ts";
import { journaledValue } from "./journal-lookup.ts";

const keys = ["a", "b", "c", "d"].map((name) => Buffer.from(`key ${name}`));

/** Returns a record whose value contains a key too, which must not be mistaken for a row. */
function randomRecord(random: Stream, salt: Buffer, number: number, offset: number): Buffer {
  const key = random.pick(keys);
  const value = Buffer.from(`${number} ${random.pick(keys)}${"x".repeat(random.between(0, 20))}`);
  const { record, row } = journalOverhead;
  const bytes = Buffer.alloc(record + row + key.length + value.length);
  writeJournalRecord(bytes, salt, { number, offset }, [{ key, parts: [value] }]);
  return bytes;
}

it("a lookup agrees with a replay of a journal that is reused, torn, erased and damaged", () => {
  let found = 0;
  for (let seed = 1; seed <= 30; seed++) {
    const random = new Stream(seed, "journal");
    const file = Buffer.alloc(512);
    const salts = [Buffer.alloc(saltBytes), Buffer.alloc(saltBytes)];
    for (const one of salts) random.source.fill(one);
    let salt = random.pick(salts);
    let offset = 0;
    for (let number = 0; number < 60; number++) {
      if (random.chance(0.05)) salt = random.pick(salts);
      if (offset > file.length - 70 || random.chance(0.1)) offset = 0;
      const record = randomRecord(random, salt, number, offset);
      const size = random.chance(0.1) ? random.between(0, record.length) : record.length;
      offset += record.copy(file, offset, 0, size);
      if (random.chance(0.1)) file.fill(0, 0, random.between(0, offset));
      if (random.chance(0.1)) flipBit(file, random.unit());
      const mark = {
        salt: random.chance(0.8) ? salt : random.pick(salts),
        number: random.between(Math.max(0, number - 12), number + 1),
        fileBytes: random.pick([file.length, file.length, file.length, 1024, 0]),
      };
      const { rows } = readJournal(file, mark);
      for (const key of keys) {
        const expected = rows.findLast((row) => row.key.equals(key))?.value;
        assert.deepEqual(
          journaledValue(file, mark, key),
          expected,
          `seed ${seed}, record ${number}`,
        );
        if (expected) found++;
      }
    }
  }
  assert.ok(found > 1_000, `only ${found} lookups found a row`);
});

it("a lookup finds a record whose last byte completes the salt of a stale record", () => {
  const random = new Stream(1, "journal");
  const salt = Buffer.from("01234567");
  let record: Buffer;
  let number = 0;
  do record = randomRecord(random, salt, ++number, 0);
  while (record.at(-1) !== salt[0]);
  const file = Buffer.concat([record, salt.subarray(1)], 512);
  const mark = { salt, number, fileBytes: file.length };
  const [row] = readJournal(file, mark).rows;
  assert.ok(row);
  assert.deepEqual(journaledValue(file, mark, row.key), row.value);
});
