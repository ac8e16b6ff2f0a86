/** What a removed task has left in rows that it shared with others is erased within two minutes. */

import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { defaultSettings } from "../../../../src/engine/queue/state/state.ts";
import { tenant } from "./driver.ts";
import { KeyedShard, keyed, queue } from "./keyed-shard.ts";
import type { Grant, SettleOp } from "./ops.ts";

const twoMinutes = 120_000;

/** Returns whether any stored row contains the text. */
function isStored({ engine }: KeyedShard, text: string): boolean {
  engine.checkpoint();
  const { rows } = engine.kv;
  return Array.from({ length: rows.size }, (_, i) => rows.get(rows.keyAt(i))).some((row) =>
    row?.includes(text),
  );
}

for (const kind of ["plain", "keyed"]) {
  /** Returns a shard with three leased tasks in one block, whose retention is a second once completed. */
  const withLeases = async () => {
    const shard = new KeyedShard();
    await shard.run({ kind: "configure", settings: { ...defaultSettings, doneRetentionMs: 1000 } });
    await (kind === "plain" ? shard.addPlain([0, 1, 2]) : shard.add([0, 1, 2]));
    return { shard, grants: (await shard.claim(queue, 3)) as [Grant, Grant, Grant] };
  };

  const settleAll = (shard: KeyedShard, grants: readonly Grant[], op: SettleOp) => {
    const items = grants.map((grant, n) => {
      const result = op === "complete" || op === "fail" ? `result <${n}>` : null;
      return {
        ...grant,
        op,
        ms: 3_600_000,
        result,
        error: op === "complete" ? "" : `error <${n}>`,
      };
    });
    return shard.run({ kind: "settle", tenant, worker: "w", items });
  };

  describe(`in a ${kind} block`, () => {
    for (const op of ["complete", "fail", "nack", "postpone"] as const) {
      test(`a purge after ${op} erases the task and keeps its neighbors`, async () => {
        const { shard, grants } = await withLeases();
        await shard.run({ kind: "configure", settings: defaultSettings });
        await settleAll(shard, grants, op);
        const [first, purged, last] = grants;
        const neighbors = () =>
          [first, last].map((task) => {
            const { block, offset } = shard.placeOf(task);
            return [shard.payloadOf(task), shard.engine.trace(block, offset)];
          });
        const before = neighbors();
        await shard.purge(purged);
        await shard.restart();
        ok(isStored(shard, "<1>"));
        await shard.advance(twoMinutes);
        ok(!isStored(shard, "<1>"));
        deepEqual(neighbors(), before);
      });
    }

    test("the end of its retention erases a task, and the others can still be claimed", async () => {
      const { shard, grants } = await withLeases();
      await settleAll(shard, grants, "complete");
      await shard.run({ kind: "retry", tenant, queue, ids: grants.slice(1), states: 0x1ff });
      await shard.advance(1000);
      await shard.advance(twoMinutes);
      ok(!isStored(shard, "<0>"));
      deepEqual(await shard.drain(), [1, 2]);
    });

    test("a later removal does not postpone an erasure, and one after it gets its own", async () => {
      const shard = new KeyedShard();
      await (kind === "plain" ? shard.addPlain([0, 1, 2, 3]) : shard.add([0, 1, 2, 3]));
      const grants = await shard.claim(queue, 4);
      await settleAll(shard, grants, "fail");
      for (const [n, grant] of grants.slice(0, 3).entries()) {
        await shard.purge(grant);
        await shard.advance(twoMinutes / 2);
        if (n > 0) ok(!isStored(shard, `<${n - 1}>`));
      }
      await shard.advance(twoMinutes / 2);
      deepEqual([isStored(shard, "<2>"), isStored(shard, "result <3>")], [false, true]);
    });

    test("one command may find that the last tasks' retention and an erasure are both due", async () => {
      const { shard, grants } = await withLeases();
      await settleAll(shard, grants, "complete");
      await shard.purge(grants[0]);
      await shard.advance(twoMinutes);
      deepEqual(shard.rows(""), []);
    });

    test("the erasure is canceled when the last task is removed", async () => {
      const { shard, grants } = await withLeases();
      for (const grant of grants) await shard.purge(grant);
      deepEqual(shard.rows(prefixes.retention), []);
    });
  });
}

test("a task that joins a block after a removal survives the erasure, even with the same id", async () => {
  const shard = new KeyedShard();
  await shard.add([0, 1]);
  await shard.purge(keyed(0));
  await shard.add([2], { key: keyed(0).key });
  await shard.advance(twoMinutes);
  equal(isStored(shard, "<0>"), false);
  deepEqual([shard.blockSizes(), await shard.drain()], [[3], [1, 2]]);
});

test("an erasure that must read many large results continues in further commands", async () => {
  const shard = new KeyedShard();
  await shard.add([0, 1, 2, 3, 4, 5]);
  const grants = await shard.claim(queue, 6);
  for (let n = 0; n < 6; n += 2) {
    const items = grants.slice(n, n + 2).map((grant, i) => {
      const result = `result <${n + i}>`.padEnd(i === 0 ? 0 : constants.eraseBytes);
      return { ...grant, op: "complete", ms: 0, result, error: "" } as const;
    });
    await shard.run({ kind: "settle", tenant, worker: "w", items });
    await shard.purge(grants[n] as Grant);
  }
  const stored = () => [0, 2, 4].filter((n) => isStored(shard, `result <${n}>`));
  for (const left of [[2, 4], [4], []]) {
    await shard.advance(twoMinutes);
    deepEqual(stored(), left);
    await shard.restart();
  }
  ok([1, 3, 5].every((n) => isStored(shard, `result <${n}>`)));
});
