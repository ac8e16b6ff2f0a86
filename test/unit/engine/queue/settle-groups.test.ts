import assert from "node:assert/strict";
import { it } from "node:test";
import * as fc from "fast-check";
import { DecodeError } from "../../../../src/common/base/bytes.ts";
import { settleOps } from "../../../../src/engine/queue/command.ts";
import {
  readResultRow,
  SettleGroupReader,
  SettleGroupWriter,
} from "../../../../src/engine/queue/commands/settle-groups.ts";
import { blockKeyOf, type SettleItem, taskIdOf, toCommand } from "./ops.ts";

const opNames = ["complete", "fail", "nack", "abandon", "release", "heartbeat"] as const;

const item: fc.Arbitrary<SettleItem> = fc
  .record({
    op: fc.constantFrom(...opNames),
    block: fc.nat({ max: 2 }),
    offset: fc.nat({ max: 255 }),
    token: fc.constantFrom(0, 1, 4096, 2 ** 53 - 1),
    ms: fc.constantFrom(-1, 0, 1, 315_360_000_000),
    result: fc.option(fc.constantFrom("", "x", "y".repeat(300))),
    error: fc.constantFrom("", "why"),
  })
  .map(({ block, op, ms, result, error, offset, token }) => {
    const keyed = block === 2;
    return {
      op,
      key: blockKeyOf(block, keyed),
      offset: keyed ? 0 : offset,
      token,
      ms: op === "nack" ? ms : op === "heartbeat" ? Math.max(ms, 0) : 0,
      result: op === "complete" || op === "fail" ? result : null,
      error: op === "fail" || op === "nack" ? error : "",
    };
  });

function groupsOf(items: readonly SettleItem[]): Buffer {
  const command = toCommand({ kind: "settle", tenant: "acme", worker: "w", items });
  assert.ok(command.kind === "settle");
  return command.groups;
}

function textOf(reader: SettleGroupReader, from: number, to: number): string | null {
  return from < 0 ? null : reader.bytes.toString("utf8", from, to);
}

it("decodes every item, and groups consecutive items with the same operation, block and token", async () => {
  await fc.assert(
    fc.property(fc.array(item, { maxLength: 30 }), (items) => {
      const reader = new SettleGroupReader(groupsOf(items));
      let at = 0;
      let before = "";
      while (reader.nextGroup()) {
        const group = `${reader.op} ${reader.key} ${reader.token}`;
        assert.notEqual(group, before);
        before = group;
        for (let i = 0; i < reader.count; i++) {
          const want = items[at++] as SettleItem;
          reader.nextItem();
          assert.equal(reader.op, settleOps[want.op]);
          assert.equal(reader.key, want.key);
          assert.equal(reader.offset, want.offset);
          assert.equal(reader.token, want.token);
          if (want.op === "nack" || want.op === "heartbeat") assert.equal(reader.ms, want.ms);
          assert.equal(textOf(reader, reader.resultFrom, reader.resultTo), want.result);
          const error = textOf(reader, reader.errorFrom, reader.errorTo);
          assert.equal(error, want.op === "fail" || want.op === "nack" ? want.error : null);
        }
      }
      assert.equal(at, items.length);
    }),
  );
});

it("starts another group after 256 items, because the index in a result row is one byte", () => {
  const items: SettleItem[] = [];
  for (let i = 0; i < 600; i++) {
    const named = { key: blockKeyOf(1, false), offset: i % 256, token: 5 };
    items.push({ ...named, op: "complete", ms: 0, result: null, error: "" });
  }
  const reader = new SettleGroupReader(groupsOf(items));
  const counts: number[] = [];
  while (reader.nextGroup()) counts.push(reader.count);
  assert.deepEqual(counts, [256, 256, 88]);
});

it("reads any item of a result row", () => {
  const writer = new SettleGroupWriter();
  for (let offset = 0; offset < 5; offset++) {
    const id = taskIdOf({ key: blockKeyOf(1, false), offset });
    const result = offset === 2 ? null : Buffer.from(`result ${offset}`);
    writer.fail(id, 0, 7, Buffer.from(`error ${offset}`), result);
  }
  const reader = new SettleGroupReader(writer.finish());
  assert.ok(reader.nextGroup());
  const row = reader.resultRow();
  for (let index = 0; index < 5; index++) {
    const { op, result, error } = readResultRow(row, index);
    assert.equal(op, settleOps.fail);
    assert.equal(result?.toString() ?? null, index === 2 ? null : `result ${index}`);
    assert.equal(error?.toString(), `error ${index}`);
  }
  assert.throws(() => readResultRow(row, 5), DecodeError);
});

it("rejects groups that are truncated anywhere", () => {
  const named = { key: blockKeyOf(1, false), offset: 1, token: 300 };
  const groups = groupsOf([
    { ...named, op: "fail", ms: 0, result: "r".repeat(9), error: "e".repeat(9) },
    { ...named, op: "nack", ms: 5, result: null, error: "e".repeat(9) },
  ]);
  const read = (bytes: Buffer) => {
    const reader = new SettleGroupReader(bytes);
    let items = 0;
    while (reader.nextGroup()) {
      for (let i = 0; i < reader.count; i++, items++) reader.nextItem();
    }
    return items;
  };
  assert.equal(read(groups), 2);
  let whole = 0;
  for (let size = 1; size < groups.length; size++) {
    try {
      // The command's count reveals a cut between two groups.
      assert.equal(read(groups.subarray(0, size)), 1);
      whole++;
    } catch (error) {
      assert.ok(error instanceof DecodeError, `${size} bytes: ${error}`);
    }
  }
  assert.equal(whole, 1);
});

it("rejects an item whose bytes would extend into the next group", () => {
  const named = { key: blockKeyOf(1, false), offset: 1, token: 3, ms: 0, error: "" };
  const groups = groupsOf([
    { ...named, op: "complete", result: "ab" },
    { ...named, op: "abandon", result: null },
  ]);
  const at = groups.indexOf("ab") - 1;
  groups[at] = 6;
  const reader = new SettleGroupReader(groups);
  assert.ok(reader.nextGroup());
  assert.throws(() => reader.nextItem(), DecodeError);
});
