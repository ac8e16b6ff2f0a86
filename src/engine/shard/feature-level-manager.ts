/**
 * Manages the feature level of one shard (common/base/feature-level.ts). The leader raises the level once
 * every node that reads the shard's log has announced support for it and all of them are online. An
 * offline node might return with the previous release, which stops at the first new format.
 */
import type { StoreId } from "../../common/base/brand.ts";
import type { Logger } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import type { NodeLevels } from "../../common/base/feature-level.ts";
import type { RaiseLevelCommand } from "../queue/commands/settings.ts";
import type { Command, ModuleRegistry } from "../queue/registry.ts";
import type { State } from "../queue/state/state.ts";
import type { RaftNode } from "../raft/raft.ts";
import { StorageError } from "../storage/kv.ts";
import type { CommandCallback } from "./proposer.ts";

/** A node that reads what the shard's leader writes. */
export interface LevelReader {
  readonly nodeId: string;
  /** The levels that it announced; null while it is offline, or may know of a reader that is not listed. */
  readonly levels: NodeLevels | null;
}

/** Provides the feature levels of the nodes to a shard. */
export interface FeatureLevelSource {
  /** The levels of this node. */
  readonly own: NodeLevels;
  /** Returns all readers of a shard with these group members, including this node. */
  readers(members: readonly StoreId[]): readonly LevelReader[];
}

export interface FeatureLevelManagerDeps {
  readonly state: State;
  readonly raft: RaftNode;
  /** If undefined, the level never changes and no command is rejected. */
  readonly source: FeatureLevelSource | undefined;
  readonly registry: ModuleRegistry;
  readonly logger: Logger;
  /** Returns whether the replica is serving and no membership change is in progress. */
  readonly isStable: () => boolean;
  /** Proposes the command immediately, because a member may go offline at any time. */
  readonly propose: (command: RaiseLevelCommand, callback: CommandCallback) => void;
  /** Stores the new level, so that the previous release refuses to start. */
  readonly raised: (level: number) => void;
}

/** Ticks that a new shard's first leader waits for offline members, about one second. */
const newShardTicks = 20;

export class FeatureLevelManager {
  private readonly deps: FeatureLevelManagerDeps;
  /** Whether a raise has been proposed and its outcome is still unknown. */
  private isRaising = false;
  /** Whether the initial raise was attempted. A failed attempt does not block serving. */
  private hasBegun = false;
  private ticksLeft = newShardTicks;

  constructor(deps: FeatureLevelManagerDeps) {
    this.deps = deps;
  }

  /**
   * Call before the replica starts serving. Raises the level if all members support it, so that the
   * first client can already use the new features. The first leader of a new cluster briefly waits
   * for members that have not connected yet.
   * @returns "now" if the replica may serve, otherwise what to wait for before calling again
   */
  begin(): "now" | "an applied entry" | "a tick" {
    if (this.isRaising) return "an applied entry";
    if (this.hasBegun) return "now";
    this.maybeRaise();
    if (this.isRaising) return "an applied entry";
    const { source, state } = this.deps;
    const { timeMs, featureLevel } = state.counters;
    const mayWait = timeMs === 0 && featureLevel < (source?.own.allows ?? 0);
    if (mayWait && this.readers().some(({ levels }) => levels === null) && this.ticksLeft-- > 0) {
      return "a tick";
    }
    this.hasBegun = true;
    return "now";
  }

  /** Raises the level if possible. Call at every tick. */
  tick(): void {
    if (!this.isRaising && this.deps.isStable()) this.maybeRaise();
  }

  private maybeRaise(): void {
    const { source, state, propose } = this.deps;
    const { featureLevel } = state.counters;
    if (source === undefined || featureLevel >= source.own.allows) return;
    const level = agreedLevel(this.readers());
    if (level <= featureLevel) return;
    this.isRaising = true;
    const done = () => {
      this.isRaising = false;
      this.hasBegun = true;
    };
    propose({ kind: "raiseLevel", level }, { done, failed: done });
  }

  /** Returns the error for a command that the current level does not allow, or null. */
  rejection(command: Command): QueueError | null {
    const level = this.deps.registry.levelOf(command);
    const { source, state } = this.deps;
    const { featureLevel } = state.counters;
    if (source === undefined || level <= featureLevel) return null;
    const blockers = this.heldBackBy;
    const reason = blockers.length === 0 ? "it is about to be raised" : blockers.join(", ");
    return new QueueError(
      "upgrading",
      `the cluster is being upgraded: this needs feature level ${level}, not ${featureLevel}; ${reason}`,
      { retryAfterSeconds: blockers.length === 0 ? 1 : 30 },
    );
  }

  /** The reasons, one per node, why the shard is not at this build's newest level. */
  get heldBackBy(): readonly string[] {
    const { source, state } = this.deps;
    const newest = source?.own.reads ?? 0;
    if (state.counters.featureLevel >= newest) return [];
    return this.readers().flatMap(({ nodeId, levels }) => {
      if (levels === null) return [`${nodeId} is away`];
      if (levels.reads < newest) return [`${nodeId} runs an older release`];
      return levels.allows < newest ? [`${nodeId} is started with featureLevelMax`] : [];
    });
  }

  private readers(): readonly LevelReader[] {
    const { source, raft } = this.deps;
    const { voters, votersOutgoing, learners } = raft.membership;
    return source?.readers([...new Set([...voters, ...votersOutgoing, ...learners])]) ?? [];
  }

  /** Call before a raise is applied. @throws StorageError unsupported_format */
  raised(level: number): void {
    const { source } = this.deps;
    if (source !== undefined && level > source.own.reads) throw unreadable(level, source.own.reads);
    this.deps.logger.info("feature level raised", { featureLevel: level });
    this.deps.raised(level);
  }
}

/** Returns the highest level that all readers allow; 0 if one is offline. */
function agreedLevel(readers: readonly LevelReader[]): number {
  return Math.min(...readers.map(({ levels }) => levels?.allows ?? 0));
}

function unreadable(level: number, reads: number): StorageError {
  return new StorageError(
    "unsupported_format",
    `the cluster writes at feature level ${level}, and this release reads up to ${reads}: start this node with the release that the others run`,
  );
}
