/**
 * Coordinates a queue's breakers in several shards (breaker.ts) so that they act as one. While the
 * breaker is open, one shard times it and then runs the probe task. All other shards are held:
 *
 *   closed ──consecutive failures over all shards──► one shard open or half-open, the others held
 *      ▲                                                │ the probe succeeds
 *      └──── held shards are closed ◄── no shard is open or half-open
 *
 * The coordinator is the node that leads the first shard with a leader. It keeps no state about a
 * breaker, so another node can take over after any command.
 */

import { constants } from "../../../common/base/constants/index.ts";
import {
  type AwaitIo,
  type Job,
  type JobDeps,
  startCrossShardJob,
} from "../../router/periodic-job.ts";
import { activityTopics } from "../../router/remote/activity.ts";
import { ignoreQueueError, type ShardClient } from "../../router/shard-client.ts";
import type { ShardRouter } from "../../router/shard-router.ts";
import type { MoveBreakerCommand } from "./commands.ts";
import { type BreakersArgs, type BreakerView, breakersQuery, hasBreakers } from "./queries.ts";

/** One shard's part of a breaker. */
interface Part extends BreakerView {
  readonly shard: number;
}

interface Step extends Pick<MoveBreakerCommand, "to" | "forMs"> {
  readonly part: Part;
}

/** A shard's response, or null if it did not respond. */
type ShardViews = readonly (BreakerView | null)[] | null;

export function startBreakerCoordinator(deps: JobDeps & { readonly router: ShardRouter }): Job {
  const isQuiet = () => deps.router.activity.isQuiet(activityTopics.log);
  const coordinator = new BreakerCoordinator(deps.shards, isQuiet);
  return startCrossShardJob(deps, async (awaitIo) => {
    // A round starts from the breakers of the first shard that this node leads.
    const own = deps.shards.routes.any();
    return own !== null && hasBreakers(own.state) && coordinator.round(awaitIo);
  });
}

export class BreakerCoordinator {
  private readonly shards: ShardClient;
  private readonly isQuiet: () => boolean;
  private page = 0;

  /** @param isQuiet - whether no shard has changed lately */
  constructor(shards: ShardClient, isQuiet = () => false) {
    this.isQuiet = isQuiet;
    this.shards = shards;
  }

  /**
   * Runs one round, and returns whether a breaker had to change its phase.
   * @throws QueueError if a shard has no leader
   */
  async round(awaitIo: AwaitIo = (promise) => promise): Promise<boolean> {
    const { routes, ids: shards } = this.shards;
    const own = shards.findIndex((shard) => routes.leads(shard));
    if (own < 0) return false;
    const page = (await this.read(own, this.page++)) ?? [];
    const names = page.flatMap((view) => (view ? { tenant: view.tenant, queue: view.queue } : []));
    if (names.length === 0) return false;
    for (let shard = 0; shard < own; shard++) if (routes.leaderOf(shard)) return false;
    // A breaker that is closed here and open elsewhere would have been held by an earlier round.
    if (this.isQuiet() && page.every((view) => view?.phase === "closed")) return false;
    const seen = await awaitIo(Promise.all(shards.map((shard) => this.read(shard, names))));
    const due = names.filter((_, i) => plan(partsOf(seen, i)).length > 0);
    if (due.length === 0) return false;
    // A lagging replica may still show the open shard as held, which would close the breaker.
    const readFresh = (shard: number) =>
      seen[shard] ? this.shards.query(shard, breakersQuery, { which: due }) : null;
    const fresh = await awaitIo(Promise.all(shards.map(readFresh)));
    await awaitIo(Promise.all(due.map((_, i) => this.execute(plan(partsOf(fresh, i))))));
    return true;
  }

  private read(shard: number, which: BreakersArgs["which"]): Promise<ShardViews> {
    return this.shards.queryStale(shard, breakersQuery, { which }).catch(ignoreQueueError);
  }

  /**
   * Submits the steps in order. Each depends on the previous, so a failure leaves the rest to the
   * next round.
   */
  private async execute(steps: readonly Step[]): Promise<void> {
    for (const { part, to, forMs } of steps) {
      const { shard, tenant, queue, phase: from, untilMs } = part;
      const command = { kind: "moveBreaker", tenant, queue, from, untilMs, to, forMs } as const;
      const result = await this.shards.trySubmit(shard, command);
      if (result?.code !== 0) return;
    }
  }
}

function partsOf(seen: readonly ShardViews[], index: number): Part[] {
  return seen.flatMap((views, shard) => {
    const view = views?.[index];
    return view ? { ...view, shard } : [];
  });
}

function plan(parts: readonly Part[]): Step[] {
  const inPhase = (phase: Part["phase"]) => parts.filter((part) => part.phase === phase);
  const holdOthers = (owner: Part, forMs: number): Step[] =>
    parts
      .filter((part) => part !== owner && part.phase !== "held" && part.phase !== "probing")
      .map((part) => ({ part, to: "held", forMs }));
  const open = inPhase("open").sort((a, b) => b.leftMs - a.leftMs);
  const [owner] = [...inPhase("probing"), ...open];
  const [passing] = inPhase("passing");
  const next = parts.find((part) => part.hasTask) ?? nextToAllocate(parts, owner ?? passing);
  if (owner) {
    const holds = holdOthers(owner, owner.leftMs);
    const lacksTask = owner.phase === "open" && owner.leftMs === 0 && !owner.hasTask;
    if (holds.length > 0 || !lacksTask || !next) return holds;
    return [{ part: owner, to: "passing", forMs: 0 }];
  }
  const isPassed = passing !== undefined;
  const held = inPhase("held");
  if (!isPassed && held.length > 0) return held.map((part) => ({ part, to: "closed", forMs: 0 }));
  const part = next ?? parts[0];
  if (!part || (!isPassed && consecutiveFailures(parts) < part.failuresMax)) return [];
  const forMs = isPassed ? 0 : part.openMs;
  return [{ part, to: "open", forMs }, ...holdOthers(part, forMs)];
}

/**
 * Returns the next shard after `current` whose tasks may only be waiting for their key's permits,
 * which it gets once it is half-open. Each such shard has `constants.breakerAllocationMs` to get them.
 */
function nextToAllocate(parts: readonly Part[], current: Part | undefined): Part | undefined {
  if (!current) return undefined;
  const { phase, hasLimitedTask, halfOpenMs, shard } = current;
  if (phase === "open" && hasLimitedTask && halfOpenMs < constants.breakerAllocationMs) {
    return undefined;
  }
  const others = parts.filter((part) => part !== current && part.hasLimitedTask);
  return others.find((part) => part.shard > shard) ?? others[0];
}

/** Counts the failures since the last success in any shard. */
function consecutiveFailures(parts: readonly Part[]): number {
  const successAgeMs = Math.min(...parts.map((part) => part.successAgeMs));
  return parts.flatMap((part) => part.failureAgesMs).filter((ms) => ms < successAgeMs).length;
}
