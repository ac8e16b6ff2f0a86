/** The health warnings about what a recovery has left behind on this node. */
import type { Clock } from "../../../common/base/effects.ts";
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import {
  formatExtent,
  lostHistoryOf,
  readDivergence,
} from "../../../engine/storage/divergence-file.ts";
import type { Files } from "../../../engine/storage/files.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import { listDiverged } from "../../../engine/storage/store-directory.ts";
import type { ClusterMembership } from "../cluster.ts";
import { shardsText } from "../placement/margin-texts.ts";

export interface RecoveryWarningsDeps {
  readonly clock: Clock;
  readonly files: Files;
  readonly root: string;
  readonly cluster: ClusterMembership;
}

/** How long a listing of the data directory is reused. */
const listingMs = 5_000;

export class RecoveryWarnings {
  private readonly deps: RecoveryWarningsDeps;
  private diverged: ReturnType<typeof listDiverged> = [];
  private extents: string[] = [];
  private nextListingMs = 0;

  constructor(deps: RecoveryWarningsDeps) {
    this.deps = deps;
  }

  find(): HealthWarning[] {
    return [...this.findDiverged(), ...this.findUnlistedStore()];
  }

  private findDiverged(): HealthWarning[] {
    this.refresh();
    if (this.diverged.length === 0) return [];
    const about = this.deps.cluster.self.nodeId;
    const places = this.diverged.map(({ path, shards }) => `${path} (${shardsText(shards)})`);
    const text = `node ${about}: writes that a recovery has lost may be in ${places.join(" and ")}: quorumq restore <directory> --to <url> lists what only a directory has, and --queue <name> restores it; delete a directory only when that command says so`;
    return [{ kind: "diverged_replica", about, text: [text, ...this.extents].join("; it has ") }];
  }

  private refresh(): void {
    const { clock, files, root } = this.deps;
    if (clock.monotonicMs() < this.nextListingMs) return;
    this.nextListingMs = clock.monotonicMs() + listingMs;
    try {
      this.diverged = listDiverged(files, root);
      this.extents = this.diverged.flatMap(({ path, shards }) =>
        shards.flatMap((shard) => {
          const found = readDivergence(files, `${path}/shard-${shard}`);
          return found?.lastWrite
            ? [formatExtent(lostHistoryOf(shard, found), found.lastWrite)]
            : [];
        }),
      );
    } catch (error) {
      // The operator may be deleting a directory just now.
      if (!(error instanceof StorageError)) throw error;
    }
  }

  /** A store that has joined the losing side of a recovery is unknown to the winning one. */
  private findUnlistedStore(): HealthWarning[] {
    const { file, map, isAdmitted, isRemoved, self } = this.deps.cluster;
    if (!file || map.version === 0 || isAdmitted || isRemoved) return [];
    const text = `node ${self.nodeId} runs, but the cluster lists another store under its name: restart it with --rejoin; if this warning stays, move its data directory aside first`;
    return [{ kind: "unlisted_store", about: self.nodeId, text }];
  }
}
