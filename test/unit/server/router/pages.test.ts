import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { finishSlices } from "../../../../src/common/base/fair-scheduler.ts";
import { pagePart } from "../../../../src/engine/shard/queries/query.ts";
import {
  mergePage,
  type PageBounds,
  pageArgs,
} from "../../../../src/server/router/shard-client.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";

const bytesOf = ({ bytes }: { readonly bytes: number }) => bytes;

test("pages that end early because of their size neither skip nor repeat an item", () => {
  for (let seed = 1; seed <= 100; seed++) {
    const random = createSeededRandom(seed);
    const items = Array.from({ length: 40 }, (_, i) => ({
      name: String(100 + i),
      shard: Math.floor(random.unit() * 3),
      bytes: Math.floor(random.unit() ** 3 * 1.5 * constants.listBytes),
    }));
    const listed: typeof items = [];
    for (let after: string | null = ""; after !== null;) {
      const page: PageBounds = { after, limit: 1 + (seed % 10) };
      const parts = [0, 1, 2].map((shard) => {
        const own = items.filter((item) => item.shard === shard && item.name > page.after);
        return finishSlices(
          pagePart(own.slice(0, pageArgs("acme", page).limit), (item) => item, bytesOf),
        );
      });
      const merged = mergePage(parts, page, ({ name }) => name, bytesOf);
      const bytes = merged.items.slice(0, -1).reduce((sum, item) => sum + item.bytes, 0);
      assert.ok(bytes < constants.listBytes, `seed ${seed}`);
      listed.push(...merged.items);
      after = merged.next;
    }
    assert.deepEqual(listed, items, `seed ${seed}`);
  }
});
