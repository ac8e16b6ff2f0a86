/**
 * Makes each shard exceed the fencing tokens of its diverged replicas on this node. Otherwise:
 * 1. One side of a partition recovers a shard, and so raises its tokens.
 * 2. The other side, where the shard still has its group, recovers shard 0 later, and wins.
 * 3. The shard continues with lower tokens than the first side has granted.
 *
 * A replica cannot wait for this before it is set aside, because the shard may need its store to elect a
 * leader. So the token is in its file `divergence`, and is sent again after a restart.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { readDivergence } from "../../../engine/storage/divergence-file.ts";
import type { Files } from "../../../engine/storage/files.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import { listDiverged } from "../../../engine/storage/store-directory.ts";
import { ignoreQueueError } from "../../router/shard-client.ts";

export interface DivergedTokensDeps extends Pick<Effects, "timers" | "logger"> {
  readonly files: Files;
  readonly root: string;
  /** Safe to repeat. Rejects with QueueError. */
  readonly exceedToken: (shard: number, token: number) => Promise<unknown>;
}

export class DivergedTokens {
  private readonly deps: DivergedTokensDeps;
  private isStopped = false;

  constructor(deps: DivergedTokensDeps) {
    this.deps = deps;
  }

  /** Sends the tokens of one shard, or of all, until each has arrived. */
  report(only?: number): void {
    const { files, root, logger } = this.deps;
    try {
      for (const { path, shards } of listDiverged(files, root)) {
        for (const shard of shards.filter((one) => only === undefined || one === only)) {
          const divergence = readDivergence(files, `${path}/shard-${shard}`);
          if (divergence) void this.send(shard, divergence.lastToken);
        }
      }
    } catch (error) {
      if (!(error instanceof StorageError)) throw error;
      logger.warn("cannot read the tokens of the diverged replicas", { reason: error.message });
    }
  }

  stop(): void {
    this.isStopped = true;
  }

  private async send(shard: number, token: number): Promise<void> {
    if (this.isStopped) return;
    const { exceedToken, timers } = this.deps;
    if ((await exceedToken(shard, token).catch(ignoreQueueError)) !== null) return;
    timers.after(constants.placementTickMs, () => void this.send(shard, token)).unref?.();
  }
}
