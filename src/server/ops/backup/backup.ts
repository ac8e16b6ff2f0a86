/** Online backup of all shards of a cluster, or of those that this node holds. */

import type { Readable } from "node:stream";
import type { Recycler } from "../../../common/base/chunk-pool.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import type { StoreCopy } from "../../../engine/storage/store-copy.ts";
import type { Router } from "../../router/router.ts";
import { type MissingShards, missingShardsOf } from "../../router/shard-survey.ts";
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
 * open copy retains files that the store has deleted. If the function is given `missing`, it omits the
 * unavailable shards, and adds them there and to the manifest.
 * @throws QueueError no_leader, overloaded
 */
export function createBackups(
  deps: BackupDeps,
): (scope: "cluster" | "node", missing?: MissingShards) => Promise<Readable & Recycler> {
  const { router, clock, nodeId, release } = deps;
  const { shardCount } = router;
  let isBusy = false;
  return async (scope, missing) => {
    if (isBusy) throw new QueueError("overloaded", "another backup of this node is in progress");
    const wanted =
      scope === "cluster"
        ? Array.from({ length: shardCount }, (_, shard) => shard)
        : router.health().shards.map(({ shard }) => shard);
    if (wanted.length === 0) throw new QueueError("no_leader", "this node holds no shard");
    isBusy = true;
    const copies = new Map<number, StoreCopy>();
    try {
      let reason = "";
      for (const shard of wanted) {
        try {
          copies.set(shard, await deps.copies.open(shard));
        } catch (error) {
          if (!(error instanceof QueueError) || error.code === "overloaded") throw error;
          reason = error.message;
        }
      }
      const lacking = wanted.filter((shard) => !copies.has(shard));
      if (lacking.length > 0 && (!missing || copies.size === 0)) {
        const help = copies.size > 0 ? "; allowIncomplete=true backs up the others" : "";
        const text = `shard ${lacking.join(", ")} cannot be copied: ${reason}${help}`;
        throw new QueueError("no_leader", text, { retryAfterSeconds: 1 });
      }
      for (const shard of lacking) missing?.add(shard);
      const contents = { shardCount, shards: [...copies.keys()], ...missingShardsOf(missing) };
      const manifest = { release, nodeId, createdAtMs: clock.wallMs(), ...contents };
      const stream = writeArchive({ ...manifest, replicas: deps.replicas?.() }, [
        ...copies.values(),
      ]);
      stream.once("close", () => {
        isBusy = false;
      });
      return stream;
    } catch (error) {
      for (const copy of copies.values()) copy.close();
      isBusy = false;
      throw error instanceof StorageError ? new QueueError("overloaded", error.message) : error;
    }
  };
}
