import type { State } from "../queue/state/state.ts";
import type { Consensus } from "./replication/consensus.ts";
import type { ShardStats } from "./shard-port.ts";

export interface StatsSources {
  readonly state: State;
  readonly raft: Consensus["raft"];
  /** Index of the last applied entry. */
  readonly applied: number;
  /** Bytes of rows that no checkpoint holds yet. */
  readonly unsavedBytes: number;
}

/** The statistics of one replica, for metrics and status. */
export function shardStats(sources: StatsSources): ShardStats {
  const { state, applied, unsavedBytes } = sources;
  const { role, term, commitIndex: commit, lastIndex } = sources.raft;
  return {
    role,
    term,
    commit,
    lastIndex,
    featureLevel: state.counters.featureLevel,
    applied,
    overlayOps: state.overlay.ops + state.overlay.frozenOps + state.dirtyBlocks.length,
    overlayBytes: unsavedBytes,
    blockBytes: state.blockBytes,
    blocks: state.blocks.size,
    activities: state.activities,
  };
}
