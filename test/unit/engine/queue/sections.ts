/** Reads the sections of a single-shard queue from an engine, with the server's queries. */

import type { QueueTaskRecord } from "../../../../src/common/api/generated/types.ts";
import type { Slices } from "../../../../src/common/base/fair-scheduler.ts";
import { keyBytes, prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { runQuery, type ShardData } from "../../../../src/engine/shard/queries/query.ts";
import { rebuildRows } from "../../../../src/engine/shard/rebuild/rebuild.ts";
import {
  type SectionCursor,
  type SectionPageArgs,
  sectionCountQuery,
  sectionPageQuery,
} from "../../../../src/server/features/transactions/section-queries.ts";
import type { SectionSelection } from "../../../../src/server/features/transactions/section-scan.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { tenant } from "./driver.ts";
import { chargesOf, type Engine } from "./engine.ts";

/** It has no record reader, which lists of ids do not need. */
function shardOf({ state, kv }: Engine): ShardData {
  async function inSlices<Result>(_tenant: string, slices: Slices<Result>): Promise<Result> {
    for (;;) {
      const slice = slices.next();
      if (slice.done) return slice.value;
    }
  }
  const now = () => state.counters.timeMs;
  return { id: 0, shardCount: 1, state, kv, now, inSlices } as unknown as ShardData;
}

/** Reads all pages. */
export async function listSection(
  engine: Engine,
  queue: string,
  query: Omit<SectionPageArgs, "tenant" | "queue" | "after" | "view">,
): Promise<QueueTaskRecord[]> {
  const tasks: QueueTaskRecord[] = [];
  let cursor: SectionCursor | null = { after: "", offset: query.offset };
  while (cursor !== null) {
    const args: SectionPageArgs = { tenant, queue, ...query, ...cursor, view: "ids" };
    const page = await runQuery(shardOf(engine), sectionPageQuery, args);
    tasks.push(...page.tasks.map((text) => JSON.parse(text) as QueueTaskRecord));
    cursor = page.next;
  }
  return tasks;
}

export async function countSection(engine: Engine, queue: string, selection: SectionSelection) {
  const args = { tenant, queue, ...selection, after: "" };
  return (await runQuery(shardOf(engine), sectionCountQuery, args)).count;
}

/** Replaces the engine's rows by those that `quorumq recover` derives from them, and restarts it. */
export async function recover(engine: Engine): Promise<void> {
  engine.checkpoint();
  const rebuilt = new Map<string, Buffer>();
  const put = (key: Uint8Array, row: Uint8Array) =>
    void rebuilt.set(Buffer.from(key).toString("latin1"), Buffer.from(row));
  const writer = { put, maybeFlush: () => Promise.resolve() };
  await rebuildRows(engine.kv, writer, () => undefined, moduleRegistry);
  const { rows } = engine.kv;
  const batch = engine.kv.batch();
  for (let i = 0; i < rows.size; i++) {
    if (!rows.keyAt(i).startsWith(prefixes.meta)) batch.del(keyBytes(rows.keyAt(i)));
  }
  for (const [key, row] of rebuilt) batch.put(keyBytes(key), row);
  batch.land();
  // `recover` drops revoked leases.
  const charged = chargesOf(engine.state);
  delete charged[`${tenant} revoked_leases`];
  await engine.crash(false, charged);
}
