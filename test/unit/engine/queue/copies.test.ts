/** `copyTo`: each matching task is copied exactly once, and copies are not copied again. */

import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import {
  encodeMetadata,
  internalItems,
  withItem,
} from "../../../../src/common/base/task/metadata.ts";
import { Applier, beginEntry } from "../../../../src/engine/queue/apply.ts";
import type { CreateGroup } from "../../../../src/engine/queue/command.ts";
import type { State } from "../../../../src/engine/queue/state/state.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { blockKeyOf } from "./ops.ts";

const tenant = "acme";
let state: State;
let applier: Applier;
let index: number;

function reset(): void {
  state = moduleRegistry.createState(true);
  applier = new Applier(state, moduleRegistry);
  index = 1;
  beginEntry(state, 1_000_000);
}

function apply(command: Parameters<Applier["prefetch"]>[0]) {
  const missing = applier.prefetch(command);
  for (const need of missing ?? [])
    if (need.kind === "block") state.provideBlock(need.key, undefined);
  equal(applier.prefetch(command), null);
  return applier.apply(command, index++ as never, 0);
}

function copyTo(queue: string, copies: readonly string[]): void {
  apply({ kind: "setQueue", tenant, queue, settings: { copyTo: copies } });
}

/** Creates one task per list of tags. */
function create(tags: readonly (readonly string[])[], more: Partial<CreateGroup> = {}): void {
  const out = new ByteWriter(256);
  for (const own of tags) {
    const task = {
      maxAttempts: 3,
      delayMs: 0,
      runAtMs: 0,
      metadata: encodeMetadata({ tags: own }),
    };
    encodeTaskRecord(out, task, Buffer.from(own.join()), 0, own.join().length);
  }
  const group = {
    tenant,
    queue: "orders",
    priority: 0,
    key: Buffer.from(blockKeyOf(index, false), "latin1"),
    count: tags.length,
    isRepeatable: false,
    records: out.finish(),
    ...more,
  };
  apply({ kind: "create", tenant, count: group.count, groups: [group] });
}

function counts(): Readonly<Record<string, number>> {
  const queues = [...(state.tenants.get(tenant)?.queues.values() ?? [])];
  return Object.fromEntries(queues.map(({ name, readyTotal }) => [name, readyTotal]));
}

/** Runs random creates, some of them repeated, and checks the expected counts. */
function runScenario(seed: number): void {
  const random = createSeededRandom(seed);
  const pick = <T>(items: readonly T[]) => items[Math.floor(random.unit() * items.length)] as T;
  reset();
  copyTo("orders", ["audit", "fraud=card"]);
  copyTo("audit", ["orders", "archive"]);
  const expected = { orders: 0, audit: 0, fraud: 0 };
  for (let i = 0; i < 5; i++) {
    const kinds = [[], ["card"], ["new", "card"], ["cards"]];
    const tags = Array.from({ length: pick([1, 2, 5]) }, () => pick(kinds));
    const key = Buffer.from(blockKeyOf(1000 + i, false), "latin1");
    const ids = Buffer.from(tags.map((_, n) => blockKeyOf(10 * i + n, true)).join(""), "latin1");
    const request = pick([{}, { key, isRepeatable: true }, { key: ids, isRepeatable: true }]);
    create(tags, request);
    if ("key" in request) create(tags, request);
    expected.orders += tags.length;
    expected.audit += tags.length;
    expected.fraud += tags.filter((own) => own.includes("card")).length;
  }
  const { fraud = 0, ...others } = counts();
  deepEqual({ ...others, fraud }, expected);
}

test("each target queue gets a copy of every task, or of those with its tag, but not of copies", () => {
  for (let seed = 1; seed <= 40; seed++) {
    try {
      runScenario(seed);
    } catch (error) {
      throw new Error(`copies, seed ${seed}: ${String(error)}`, { cause: error });
    }
  }
});

test("a workflow task is not copied", () => {
  reset();
  copyTo("orders", ["audit"]);
  create([[]], { rules: withItem(null, internalItems.workflow, Buffer.from("flow")) });
  deepEqual(counts(), { orders: 1 });
});
