/** Online backup of all shards of a cluster, or of those that this node holds. */
import type { Readable } from "node:stream";
import type { Recycler } from "../../../common/base/chunk-pool.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import type { StoreCopy } from "../../../engine/storage/store-copy.ts";
import type { Router } from "../../router/router.ts";
import { type BackupManifest, writeArchive } from "./archive.ts";
import type { ShardCopies } from "./shard-copies.ts";

export interface BackupDeps {
  readonly router: Pick<Router, "shardCount" | "health">;
  readonly copies: Pick<ShardCopies, "open">;
  readonly clock: Clock;
  readonly nodeId: string;
  readonly release: string;
  readonly replicas?: () => BackupManifest["replicas"];
}

/**
 * Returns a function that starts a backup. Each shard's copy contains everything acknowledged
 * before the call and is unaffected by later writes. Only one backup runs at a time, because an
 * open copy retains files that the store has deleted.
 * @throws QueueError no_leader, overloaded
 */
export function createBackups(
  deps: BackupDeps,
): (scope: "cluster" | "node") => Promise<Readable & Recycler> {
  const { router, clock, nodeId, release } = deps;
  const { shardCount } = router;
  let isBusy = false;
  return async (scope) => {
    if (isBusy) throw new QueueError("overloaded", "another backup of this node is in progress");
    const shards =
      scope === "cluster"
        ? Array.from({ length: shardCount }, (_, shard) => shard)
        : router.health().shards.map(({ shard }) => shard);
    if (shards.length === 0) throw new QueueError("no_leader", "this node holds no shard");
    isBusy = true;
    const copies: StoreCopy[] = [];
    try {
      for (const shard of shards) copies.push(await deps.copies.open(shard));
      const manifest = { release, nodeId, createdAtMs: clock.wallMs(), shardCount, shards };
      const stream = writeArchive({ ...manifest, replicas: deps.replicas?.() }, copies);
      stream.once("close", () => {
        isBusy = false;
      });
      return stream;
    } catch (error) {
      for (const copy of copies) copy.close();
      isBusy = false;
      if (error instanceof StorageError) throw new QueueError("overloaded", error.message);
      if (!(error instanceof QueueError) || error.code === "overloaded") throw error;
      const text = `shard ${shards[copies.length]} cannot be copied: ${error.message}`;
      throw new QueueError("no_leader", text, { retryAfterSeconds: 1 });
    }
  };
}
