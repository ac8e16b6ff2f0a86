import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { finishSlices } from "../../../../src/common/base/fair-scheduler.ts";
import { payloadDigest } from "../../../../src/common/base/json-hash.ts";
import { iterations, timeLimit } from "../../../prerequisites.ts";

function hashBytes(bytes: Buffer, sliceBytes: number): number {
  return finishSlices(payloadDigest(bytes, sliceBytes));
}

function hash(text: string, sliceBytes?: number): number {
  return finishSlices(payloadDigest(Buffer.from(text), sliceBytes));
}

/** Trailing whitespace changes the hash of anything but JSON. */
function isReadAsJson(text: string | Buffer): boolean {
  const bytes = Buffer.from(text);
  return hashBytes(bytes, 1 << 20) === hashBytes(Buffer.concat([bytes, Buffer.from(" ")]), 1 << 20);
}

/** Serializes the same value with different whitespace, key order, escapes and number formats. */
function respelled(value: unknown): string {
  if (typeof value === "number") return `${value < 0 ? "-" : ""}${decimal(Math.abs(value))}`;
  if (typeof value === "string") return escaped(value);
  if (Array.isArray(value)) return `[ ${value.map(respelled).join(" ,\n")} ]`;
  if (typeof value === "object" && value !== null) {
    const members = Object.entries(value).reverse();
    return `{\t${members.map(([key, one]) => `${escaped(key)} : ${respelled(one)}`).join()}\r}`;
  }
  return JSON.stringify(value);
}

function decimal(value: number): string {
  const [digits = "0", power = "0"] = value.toExponential().split("e");
  return `${digits}${digits.includes(".") ? "00" : ".000"}E${power}`;
}

function escaped(text: string): string {
  const units = Array.from({ length: text.length }, (_, i) => text.charCodeAt(i));
  return `"${units.map((unit) => `\\u${unit.toString(16).padStart(4, "0")}`).join("")}"`;
}

test("equal values have equal hashes, in any notation", async () => {
  await fc.assert(
    fc.property(fc.jsonValue(), (value) => {
      const text = JSON.stringify(value);

      assert.equal(hash(respelled(JSON.parse(text))), hash(text), text);
      assert.equal(hash(text, 1), hash(text), `${text} in the smallest slices`);
    }),
    { numRuns: iterations(2000) },
  );
});

test("different values have different hashes", async () => {
  const seen = new Map<number, string>();
  const canonical = (value: unknown): string =>
    JSON.stringify(value, (_, one: unknown) =>
      typeof one === "object" && one !== null && !Array.isArray(one)
        ? Object.fromEntries(Object.entries(one).sort(([a], [b]) => (a < b ? -1 : 1)))
        : one,
    );
  await fc.assert(
    fc.property(fc.jsonValue(), (value) => {
      const text = canonical(JSON.parse(JSON.stringify(value)));
      const key = hash(text);
      assert.equal(seen.get(key) ?? text, text);
      seen.set(key, text);
    }),
    { numRuns: iterations(5000) },
  );
});

test("small differences change the hash", () => {
  const texts = [
    ...[
      "{}",
      "[]",
      '""',
      "0",
      "null",
      "true",
      "false",
      "[[]]",
      "[{}]",
      "{}".replace("}", '"":{}}'),
    ],
    ...[
      "[1,2]",
      "[2,1]",
      "[12]",
      '["1",2]',
      "[[1],2]",
      "[[1,2]]",
      "[1,[2]]",
      "[null]",
      "[null,null]",
    ],
    ...['{"a":1}', '{"a":2}', '{"b":1}', '{"a":1,"b":2}', '{"a":2,"b":1}', '{"a":{"b":1}}'],
    ...['{"a":1,"b":1}', '{"a":1,"c":1}', '[{"a":1},{"b":1}]', '[{"b":1},{"a":1}]'],
    ...["1", "-1", "10", "100", "0.1", "0.01", "1.1", "11", "1e10", "1e-10", '"1"', "1.01", "1001"],
    ...['"a"', '"aa"', '"\\u0000"', '"\\u0001"', '"é"', '"e\u0301"', '"😀"', '"\\ud83d"'],
  ];
  const hashes = texts.map((text) => hash(text));
  assert.ok(texts.every(isReadAsJson));
  assert.equal(new Set(hashes).size, texts.length);
});

test("200,000 small objects have distinct hashes", () => {
  const seen = new Set<number>();
  for (let i = 0; i < 1000; i++) {
    for (let j = 0; j < 200; j++) seen.add(hash(`{"order":${i},"line":${j}}`));
  }
  assert.equal(seen.size, 200_000);
});

test("input that JSON.parse rejects is compared by its bytes", async () => {
  const damaged = fc
    .tuple(
      fc.json({ maxDepth: 4 }),
      fc.nat(),
      fc.constantFrom(...'"\\{}[],:0-.eE tu\n\u0001x'),
      fc.boolean(),
    )
    .map(([json, at, char, insert]) => {
      const place = at % (json.length + 1);
      return json.slice(0, place) + char + json.slice(place + (insert ? 0 : 1));
    });
  await fc.assert(
    fc.property(damaged, (text) => {
      let isJson = true;
      try {
        JSON.parse(text);
      } catch {
        isJson = false;
      }
      assert.equal(isReadAsJson(text), isJson, text);
      assert.equal(hash(text, 1), hash(text), `${text} in the smallest slices`);
    }),
    { numRuns: iterations(5000) },
  );
  assert.equal(isReadAsJson(Buffer.from([0x22, 0xff, 0x22])), false);
  assert.equal(isReadAsJson(`${"[".repeat(513)}${"]".repeat(513)}`), false);
  assert.equal(isReadAsJson(`${"[".repeat(512)}${"]".repeat(512)}`), true);
});

test("1 MiB is hashed in a few ms, whatever its content", () => {
  const cpuMs = () => {
    const { user, system } = process.cpuUsage();
    return (user + system) / 1000;
  };
  const pieces = ["1,", '{"a":1},', '"",', "[],", "1e300,", '{"b":1,"a":2},', "0.1,"];
  for (const piece of pieces) {
    const bytes = Buffer.from(`[${piece.repeat(Math.floor((1 << 20) / piece.length))}1]`);
    let least = Number.POSITIVE_INFINITY;
    let builtIn = Number.POSITIVE_INFINITY;
    for (let i = 0; i < iterations(10); i++) {
      const from = cpuMs();
      hashBytes(bytes, bytes.length);
      const between = cpuMs();
      JSON.parse(bytes.toString());
      least = Math.min(least, between - from);
      builtIn = Math.min(builtIn, cpuMs() - between);
    }
    // 2 to 7 ms on a quiet machine. On a slower one the built-in parser is the reference.
    assert.ok(
      least < timeLimit(Math.max(10, 3 * builtIn)),
      `${piece} ${least} ms, built in ${builtIn} ms`,
    );
  }
});
