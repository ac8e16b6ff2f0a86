/** Process-level helpers of a simulated node: logging, shutdown and opening stores. */
import type { Logger, Random } from "../../../src/common/base/effects.ts";
import { FilteredKv } from "../../../src/engine/storage/filtered-kv.ts";
import { InlineWrites } from "../../../src/engine/storage/inline-writes.ts";
import { replayJournal } from "../../../src/engine/storage/journal.ts";
import { JournaledKv } from "../../../src/engine/storage/journaled-kv.ts";
import type { Kv, ScannableKv } from "../../../src/engine/storage/kv.ts";
import type { ReplicaHost } from "../../../src/server/cluster/placement/replica-host.ts";
import type { ProcessTime } from "../clock.ts";
import { createMemoryFiles } from "../memory-files.ts";
import { createMemoryKv } from "../memory-kv.ts";
import { tinyFilter } from "../tiny-filter.ts";
import type { VirtualDisk } from "../virtual-disk.ts";

const noopHistogram = { observe: () => undefined };
export const metrics = {
  batchOps: noopHistogram,
  batchBytes: noopHistogram,
  syncSeconds: noopHistogram,
};
export const quiet: Logger = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
  child: () => quiet,
};

/** Transfers the leadership of each shard to the most up-to-date voter. */
export async function transferLeadership({
  proc,
  replicas,
}: {
  readonly proc: ProcessTime;
  readonly replicas: ReplicaHost;
}): Promise<void> {
  for (const { group } of replicas.all()) {
    const others = group
      .status()
      .progress.filter(({ id, isLearner }) => id !== group.selfId && !isLearner);
    const next = others.sort((a, b) => b.match - a.match)[0];
    if (next) group.transferLeadership(next.id);
  }
  if (replicas.all().some((shard) => shard.leads)) {
    await new Promise<void>((resolve) => proc.after(200, resolve));
  }
}

/** Opens a store, or never resolves if the process has died: its code still executes. */
export function openAlive(
  proc: ProcessTime,
  disk: VirtualDisk,
  path: string,
  options: { readonly createIfMissing: boolean },
): Promise<ScannableKv> {
  return proc.alive ? createMemoryKv(disk, path, options) : new Promise(() => undefined);
}

/** Small enough that the journal often fills up between two checkpoints. */
const journalBytes = 4096;

/** Wraps a newly opened store in a filter and a journal, as the real storage engine does. */
export async function journaled(
  proc: ProcessTime,
  disk: VirtualDisk,
  {
    path,
    kv,
    random,
  }: { readonly path: string; readonly kv: ScannableKv; readonly random: Random },
): Promise<Kv> {
  if (!proc.alive) return new Promise(() => undefined);
  const files = createMemoryFiles(disk);
  await replayJournal(files, path, kv);
  // Some processes sync inline, as a standalone node does. Virtual time passes only while a process
  // waits.
  const maySync = random.unit() < 0.2;
  const inline = new InlineWrites({ clock: proc, idleMs: () => proc.monotonicMs(), maySync });
  return new JournaledKv(files, path, new FilteredKv(kv, tinyFilter), {
    bytes: journalBytes,
    random,
    inline,
  });
}
