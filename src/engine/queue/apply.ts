/**
 * The only entry point that changes the queue state. `prefetch` lists the rows that a command needs
 * in memory, and `apply` executes it. Both are synchronous and deterministic: the same log produces
 * the same state on every replica, regardless of what happens to be cached.
 */
import { assert } from "../../common/base/assert.ts";
import type { LogIndex } from "../../common/base/brand.ts";
import type { SettleCommand } from "./command.ts";
import { ClaimPlanner, claim } from "./commands/claim.ts";
import { createForClient } from "./commands/create.ts";
import { type ExpirePlan, expire, planExpire } from "./commands/expire.ts";
import { confirmRevoked, locateSettle, prefetchSettle, settle } from "./commands/settle.ts";
import type { CommandType } from "./module.ts";
import type { Prefetch } from "./prefetch.ts";
import type { Command, CommandResult, ModuleRegistry } from "./registry.ts";
import type { TaskBlock } from "./state/block.ts";
import type { State } from "./state/state.ts";

/** Starts a log entry. Queue time advances to the leader's time, and never goes back. */
export function beginEntry(state: State, leaderTimeMs: number): void {
  if (leaderTimeMs > state.counters.timeMs) state.counters.timeMs = leaderTimeMs;
  state.revoked.advanceTime();
  state.openBlocks.advanceTime(state.counters.timeMs);
  for (const part of state.active) {
    if (part.isChanged || part.dueMs <= state.counters.timeMs) part.beginEntry();
  }
}

/** Applies commands in order. Call `prefetch` until it returns null, then `apply`. */
export class Applier {
  private readonly state: State;
  private readonly registry: ModuleRegistry;
  private planned: Command | null = null;
  /** The block of each group of the planned settle, so that keys are looked up only once. */
  private readonly settleBlocks: (TaskBlock | undefined)[] = [];
  /** The planned settle, with places instead of the ids of keyed tasks. */
  private located: SettleCommand | null = null;
  private claimPlanner: ClaimPlanner | null = null;
  private expirePlan: ExpirePlan | null = null;

  constructor(state: State, registry: ModuleRegistry) {
    this.state = state;
    this.registry = registry;
  }

  /** Returns what must be loaded before the command can be applied; null = nothing. */
  prefetch(command: Command): Prefetch[] | null {
    if (this.planned !== command) this.begin(command);
    const prefetch = this.findMissing(command);
    if (prefetch) this.state.overlay.hold();
    return prefetch;
  }

  private begin(command: Command): void {
    this.planned = command;
    if (command.kind === "claim") this.claimPlanner = new ClaimPlanner(this.state, command);
    else if (command.kind === "settle") this.located = locateSettle(this.state, command);
  }

  private findMissing(command: Command): Prefetch[] | null {
    const { state } = this;
    switch (command.kind) {
      case "create":
        return null;
      case "claim":
        return (this.claimPlanner as ClaimPlanner).prefetch();
      case "settle":
        this.settleBlocks.length = 0;
        return prefetchSettle(state, this.located as SettleCommand, this.settleBlocks);
      case "expire":
        this.expirePlan = planExpire(state, command);
        return this.expirePlan.prefetch.length > 0 ? this.expirePlan.prefetch : null;
      default:
        return this.commandType(command).prefetch?.(state, command) ?? null;
    }
  }

  private commandType(command: Command): CommandType {
    return this.registry.commandType(command.kind) as CommandType;
  }

  /**
   * Executes a command for which `prefetch` has just returned null.
   * @param index - the log index of its entry
   * @param position - its position in the entry
   */
  apply(command: Command, index: LogIndex, position: number): CommandResult {
    assert(this.planned === command, "apply follows prefetch", command.kind);
    this.planned = null;
    this.state.meter?.begin(command);
    const result = this.execute(command, index, position);
    if (this.settleBlocks.length > 0) this.settleBlocks.length = 0;
    this.release();
    return result;
  }

  /**
   * Runs the follow-ups that the last command triggered (see `FollowUp`). Call it before the next
   * command, and before the entry counts as applied.
   * @returns what to load before calling it again; null when all follow-ups are done
   */
  runFollowUps(): Prefetch[] | null {
    const { state } = this;
    const prefetch = state.pendingFollowUps.size === 0 ? null : this.applyFollowUps();
    if (prefetch === null) state.meter?.end();
    return prefetch;
  }

  private applyFollowUps(): Prefetch[] | null {
    const { state } = this;
    for (const row of state.pendingFollowUps) {
      const followUp = this.registry.followUps.get(row.charAt(0));
      const prefetch = followUp?.prefetch(state, row.slice(1));
      if (prefetch) {
        state.overlay.hold();
        return prefetch;
      }
      state.pendingFollowUps.delete(row);
      followUp?.apply(state, row.slice(1));
      this.release();
    }
    return null;
  }

  private release(): void {
    const { state } = this;
    state.endCommand();
    state.overlay.release();
    if (state.absent.size > 0) state.absent.clear();
    if (state.loadedRows.size > 0) state.loadedRows.clear();
    if (state.loadedRanges.size > 0) state.loadedRanges.clear();
  }

  private execute(command: Command, index: LogIndex, position: number): CommandResult {
    const { state } = this;
    switch (command.kind) {
      case "create":
        return createForClient(state, command);
      case "claim":
        return claim(
          state,
          (this.claimPlanner as ClaimPlanner).plan,
          state.tokenAt(index, position),
        );
      case "settle": {
        const result = settle(state, this.located as SettleCommand, this.settleBlocks);
        this.located = null;
        if (state.revoked.size > 0) confirmRevoked(state, command, result);
        return result;
      }
      case "expire":
        return expire(state, this.expirePlan as ExpirePlan);
      default:
        return this.commandType(command).apply(state, command, {
          index,
          position,
        }) as CommandResult;
    }
  }
}
