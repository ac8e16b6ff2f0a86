/**
 * Drives the Raft groups that this node leads to their assignments (membership-step.ts), and
 * determines which assignment each has reached.
 *
 * Former members delete their replicas once an assignment is reached, so no leader may act on an
 * older one afterwards. Two rules ensure that:
 * 1. Before its first change in a term, a leader reads the table linearizably.
 * 2. A leader reports an assignment only if a quorum has confirmed its leadership since it learned
 *    of that assignment. Every later leader thus reads a table that is at least as new.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { GroupMembers } from "../../../engine/shard/replication/members.ts";
import type { Shard, ShardGroup } from "../../../engine/shard/shard-port.ts";
import type { ClusterMap, LedShard, PlacementStore } from "./cluster-map.ts";
import { type LedGroup, nextStep } from "./membership-step.ts";
import { isListed, type PlacementTable, type ShardAssignment } from "./table.ts";

export interface ReconcilerDeps extends Pick<Effects, "timers" | "logger"> {
  readonly shards: readonly (Shard | null)[];
  readonly map: ClusterMap;
  readonly store: Pick<PlacementStore, "read">;
  readonly peers: {
    /** Returns whether a peer may take over leadership. */
    isEligible(storeId: StoreId): boolean;
    isStopping(storeId: StoreId): boolean;
  };
  /** Called when a shard has reached its assignment. */
  readonly onReached: () => void;
}

/** The reconciler's state for one term of one shard. */
interface Leadership {
  readonly term: number;
  /** The version of the table that was read in this term; Infinity until then. */
  fenceVersion: number;
  reachedVersion: number;
  /** The member list at that time. Every membership change replaces this object. */
  reachedMembers: GroupMembers | null;
  isBusy: boolean;
  /** For how long each learner has been silent although its node is connected, in ms. */
  silentMs: ReadonlyMap<StoreId, number>;
  /** The members that lack committed entries, and for how long they have stored none, in ms. */
  behind: ReadonlyMap<StoreId, { readonly match: number; readonly stalledMs: number }>;
  /** Whether the move is complete, except that none of the new voters may lead. */
  lacksSuccessor: boolean;
}

export class Reconciler {
  private readonly deps: ReconcilerDeps;
  private readonly led = new WeakMap<Shard, Leadership>();
  private timer: TimerHandle;

  constructor(deps: ReconcilerDeps) {
    this.deps = deps;
    this.timer = deps.timers.after(constants.reconcileMs, () => this.tick());
  }

  /** Returns the `ShardAssignment.version` that a shard led by this node has reached; 0 if none. */
  reachedVersion(number: number): number {
    const shard = this.deps.shards[number];
    return shard?.leads ? this.leadershipOf(shard).reachedVersion : 0;
  }

  /** Returns what keeps a shard that this node leads from its assignment. */
  obstaclesOf(shard: Shard): Pick<LedShard, "refusals" | "obstacle"> {
    const { silentMs, lacksSuccessor } = this.leadershipOf(shard);
    const refusals = [...silentMs]
      .filter(([, ms]) => ms >= constants.silentReplicaMs)
      .map(([storeId]) => ({ storeId, reason: "its replica does not respond" }));
    const obstacle = "no new voter may lead, because of its disk, clock or load";
    return { refusals, obstacle: lacksSuccessor ? obstacle : undefined };
  }

  stop(): void {
    this.timer.cancel();
  }

  private leadershipOf(shard: Shard): Leadership {
    const { term } = shard.group;
    const known = this.led.get(shard);
    if (known?.term === term) return known;
    const created = {
      term,
      fenceVersion: Infinity,
      reachedVersion: 0,
      reachedMembers: null,
      isBusy: false,
      silentMs: new Map(),
      behind: new Map(),
      lacksSuccessor: false,
    };
    this.led.set(shard, created);
    return created;
  }

  private tick(): void {
    const { timers, shards, map } = this.deps;
    this.timer = timers.after(constants.reconcileMs, () => this.tick());
    for (const shard of shards) {
      const { table } = map;
      if (!shard?.leads || !table?.version) continue;
      const state = this.leadershipOf(shard);
      const assignment = table.shards[shard.id] as ShardAssignment;
      if (state.isBusy || shard.group.isChanging()) continue;
      const isUnchanged = state.reachedMembers === shard.group.members;
      if (isUnchanged && state.reachedVersion === assignment.version) continue;
      // A store that is about to take over a shard must not add its predecessor.
      if (!isListed(table, shard.group.selfId)) continue;
      this.startStep(shard, state, table);
    }
  }

  /** Separate from `tick`, in which these closures would cost an allocation per idle shard. */
  private startStep(shard: Shard, state: Leadership, table: PlacementTable): void {
    const { logger } = this.deps;
    state.isBusy = true;
    this.step(shard, state, table)
      .catch((error: unknown) => {
        if (!(error instanceof QueueError)) return shard.fail(error);
        logger.debug("retrying a placement step", { shard: shard.id, reason: error.message });
      })
      .finally(() => {
        state.isBusy = false;
      });
  }

  private async step(shard: Shard, state: Leadership, table: PlacementTable): Promise<void> {
    const { map, store, logger, onReached } = this.deps;
    const { group, id } = shard;
    const assignment = table.shards[id] as ShardAssignment;
    state.behind = behindOf(group, state.behind);
    const view = this.viewOf(group, assignment, state);
    const step = nextStep(view, assignment);
    const awaited = step.kind === "wait" ? assignment.voters : [];
    const isReady = (one: StoreId) => view.voters.includes(one) && view.caughtUp.includes(one);
    state.lacksSuccessor = awaited.length > 0 && awaited.every(isReady);
    const silent = awaited.filter(
      (one) => view.learners.includes(one) && map.announcementOf(one) && group.isInactive(one),
    );
    state.silentMs = new Map(
      silent.map((one) => [one, (state.silentMs.get(one) ?? 0) + constants.reconcileMs]),
    );
    if (step.kind === "transfer") group.transferLeadership(step.to);
    else if (step.kind === "reached") {
      const { members } = group;
      // The result is recorded for this term, so it is ignored if leadership has changed meanwhile.
      await shard.reads.barrier();
      state.reachedVersion = assignment.version;
      state.reachedMembers = members;
      onReached();
    } else if (step.kind === "change" && table.version < state.fenceVersion) {
      const stored = await store.read();
      if (stored === null) return;
      state.fenceVersion = stored.version;
      map.adopt(stored);
    } else if (step.kind === "change") {
      const { changes } = step;
      const added = table.nodes.filter(({ storeId }) =>
        changes.some(({ type, id }) => type === "addLearner" && id === storeId),
      );
      const nameOf = (storeId: StoreId) =>
        table.nodes.find((node) => node.storeId === storeId)?.nodeId ?? storeId;
      const summary = changes.map(({ type, id }) => `${type} ${nameOf(id)}`).join(", ");
      logger.info("changing the members of a shard", { shard: id, changes: summary });
      state.reachedVersion = 0;
      await group.changeMembers(changes, added);
    }
  }

  private viewOf(
    group: ShardGroup,
    { version }: ShardAssignment,
    { behind }: Leadership,
  ): LedGroup {
    const { map, peers } = this.deps;
    const { membership, progress, commitIndex } = group.status();
    const caughtUp = progress.filter(({ id, state, match }) => {
      if (id === group.selfId) return true;
      if (peers.isStopping(id)) return false;
      // A node with an older table may be about to drop the replica.
      if ((map.announcementOf(id)?.tableVersion ?? 0) < version || group.isInactive(id))
        return false;
      // A member whose disk has stalled still responds, but can neither lead nor form a quorum.
      if ((behind.get(id)?.stalledMs ?? 0) >= constants.commitStallMs) return false;
      return state === "replicate" && match + constants.caughtUpEntries >= commitIndex;
    });
    const { voters, learners } = membership;
    const eligible = voters.filter((id) => peers.isEligible(id));
    return {
      leader: group.selfId,
      voters,
      learners,
      eligible,
      caughtUp: caughtUp.map(({ id }) => id),
    };
  }
}

/** Returns `Leadership.behind` one step later. */
function behindOf(group: ShardGroup, before: Leadership["behind"]): Leadership["behind"] {
  const { progress, commitIndex } = group.status();
  const behind = progress.filter(({ match }) => match < commitIndex);
  return new Map(
    behind.map(({ id, match }) => {
      const last = before.get(id);
      const stalledMs = last?.match === match ? last.stalledMs + constants.reconcileMs : 0;
      return [id, { match, stalledMs }];
    }),
  );
}
