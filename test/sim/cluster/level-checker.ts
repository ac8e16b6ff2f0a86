/**
 * Checks the invariants of feature levels. A shard's level never decreases, and is the same on
 * every replica at a given index. No replica applies a command that its release cannot read. No
 * leader logs a command above its shard's level. A leader raises the level only while every member
 * is connected and has announced support for it.
 */
import type { ShardId } from "../../../src/common/base/brand.ts";
import { EntryReader } from "../../../src/engine/queue/command-codec.ts";
import type { Command } from "../../../src/engine/queue/registry.ts";
import type { Entry } from "../../../src/engine/raft/types.ts";
import type { EntryApplier } from "../../../src/engine/shard/applier.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { must } from "../violation.ts";
import { nextLevel, nextRegistry } from "./next-release.ts";
import { coreOf } from "./raft-checker.ts";
import type { SimNode } from "./sim-node.ts";

/** The range of log indexes in which a shard's level was raised: above `after`, at most `by`. */
interface Raise {
  after: number;
  by: number;
}

export class LevelChecker {
  private readonly raises = new Map<ShardId, Raise>();
  private readonly applied = new WeakMap<LiveShard, number>();
  /** Last index of each leader's log. */
  private readonly logged = new WeakMap<LiveShard, number>();

  private readonly members: ReadonlySet<SimNode>;

  /** @param members - the nodes that the operator has added and not removed */
  constructor(members: ReadonlySet<SimNode>) {
    this.members = members;
  }

  /** Checks the nodes that may have changed. Call after every event. */
  check(changed: readonly SimNode[]): void {
    for (const node of changed) {
      for (const shard of node.shards) {
        if (!shard) continue;
        this.checkState(node, shard);
        if (shard.state.counters.featureLevel < nextLevel) this.checkLog(node, shard);
      }
    }
  }

  private checkState(node: SimNode, shard: LiveShard): void {
    const { applier } = shard as unknown as { applier: EntryApplier };
    const { index } = applier.applied;
    if (this.applied.get(shard) === index || !applier.isBetweenEntries) return;
    this.applied.set(shard, index);
    const { featureLevel: level } = shard.state.counters;
    const reads = node.runningLevels?.reads ?? level;
    must(level <= reads, "no release applies what it cannot read", node.name, level);
    const raise = this.raises.get(shard.id) ?? { after: 0, by: Number.POSITIVE_INFINITY };
    if (level < nextLevel) raise.after = Math.max(raise.after, index);
    else raise.by = Math.min(raise.by, index);
    this.raises.set(shard.id, raise);
    must(raise.after < raise.by, "replicas raise the level at the same index", node.name, index);
  }

  private checkLog(node: SimNode, shard: LiveShard): void {
    const { role, term, log, membership, id: own } = coreOf(shard.consensus.raft);
    const last = log.lastIndex();
    const before = this.logged.get(shard) ?? last;
    this.logged.set(shard, last);
    if (role !== "leader" || last <= before) return;
    const from = Math.max(before + 1, log.firstIndex());
    const fresh = log.slice(
      from as typeof last,
      (last + 1) as typeof last,
      Number.POSITIVE_INFINITY,
    );
    const commands = (fresh ?? []).filter((one) => one.term === term).flatMap(commandsOf);
    let level = 0;
    for (const command of commands) {
      const needed = nextRegistry.levelOf(command);
      const { featureLevel } = shard.state.counters;
      must(needed <= featureLevel, "no command above the level is logged", node.name, command.kind);
      if (command.kind === "raiseLevel") level = command.level;
    }
    if (level === 0) return;
    const listed = [node.name, ...shard.group.members.map(({ nodeId }) => nodeId)];
    for (const { name, storeId } of this.members) {
      // An added node is in the table, and announces its levels, before a group has it as a learner.
      const isReady = storeId !== null && (node.announcedBy(storeId)?.reads ?? 0) >= level;
      const isCounted = listed.includes(name) || isReady;
      must(isCounted, "a rejoining node holds back the level", node.name, name);
    }
    const { voters, votersOutgoing, learners } = membership;
    for (const id of [...voters, ...votersOutgoing, ...learners]) {
      const reads = id === own ? node.runningLevels?.reads : node.announcedBy(id)?.reads;
      must((reads ?? 0) >= level, "all members support the new level", node.name, id);
    }
  }
}

function commandsOf({ type, data }: Entry): Command[] {
  if (type !== "normal" || data.length === 0) return [];
  const reader = new EntryReader(nextRegistry, data);
  const commands: Command[] = [];
  for (let next = reader.next(); next; next = reader.next()) commands.push(next);
  return commands;
}
