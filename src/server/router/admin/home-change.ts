/**
 * Changes of a queue's settings that assign tasks to certain shards, or give them an order
 * (engine/queue/commands/task-homes.ts).
 * A check alone would miss a task that is created between it and the change, so:
 * 1. The settings become pending in every shard, which then accepts no task that would be misplaced.
 * 2. Every shard is checked.
 * 3. The settings are changed.
 * 4. They cease to be pending. The settings log keeps this after step 3 in every shard. If the request
 *    does not get here, a job does it (../settings-delivery.ts).
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { homeSettingsOf } from "../../../common/base/task/home-settings.ts";
import {
  homeShardPrefix,
  homeShardSetting,
  requiredShardOf,
  requiresHomeShard,
} from "../../../common/base/task/home-shard.ts";
import {
  keepsKeyOrder,
  leadsToOrdered,
  type QueueSettings,
  type SettingsLookup,
} from "../../../common/base/task/queue-settings.ts";
import { type MisplacedScan, misplacedQuery } from "../../../engine/shard/queries/misplaced.ts";
import type { ShardReads } from "../../../engine/shard/queries/query.ts";
import { changeAllShards } from "../settings-delivery.ts";
import { ignoreQueueError, type ShardClient } from "../shard-client.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import { isUnavailable, type MissingShards, ShardSurvey } from "../shard-survey.ts";
import { errorAfterWrite } from "../write-tracker.ts";

/**
 * Opens the shards that may have tasks of a queue, whatever its settings have been. The first task of a
 * queue leaves no trace in other shards, so only the name can rule out an unavailable one.
 * @param field - the setting that errors name
 * @throws QueueError no_leader
 */
export async function openPossibleShards(
  routes: ShardRoutes,
  { tenant, queue }: { readonly tenant: string; readonly queue: string },
  field: string,
): Promise<ShardReads[]> {
  const home = requiredShardOf(tenant, queue, null, routes.shardCount);
  if (home !== null) return (await ShardSurvey.open(routes, { shards: [home] })).readers;
  const missing: MissingShards = new Set();
  const { readers } = await ShardSurvey.open(routes, { missing });
  if (missing.size === 0) return readers;
  const remedy = `use a queue whose name begins with "${homeShardPrefix}", or repeat it when these are available`;
  const text = `${field}: this change checks the tasks of every shard; ${remedy}: ${[...missing].sort((a, b) => a - b).join(", ")}`;
  throw new QueueError("no_leader", text, { retryAfterSeconds: 1 });
}

export class HomeChange {
  private readonly shards: ShardClient;
  private readonly target: { readonly tenant: string; readonly queue: string };
  private readonly settings: QueueSettings;
  /** The setting that errors name. */
  private readonly field: string;
  /**
   * The one of several shards that has all tasks of the queue, before and after the change; else null. The
   * others need not be available. Pending settings would refuse no task that it accepts now.
   */
  private readonly home: number | null;

  private constructor(
    shards: ShardClient,
    target: HomeChange["target"],
    next: QueueSettings,
    field: string,
  ) {
    this.shards = shards;
    this.target = target;
    this.settings = homeSettingsOf(next);
    this.field = field;
    const needsPending = field === homeShardSetting || shards.ids.length === 1;
    this.home = needsPending
      ? null
      : requiredShardOf(target.tenant, target.queue, next, shards.ids.length);
  }

  /** Returns null if the settings require nothing of any task that the current ones do not. */
  static async of(
    shards: ShardClient,
    tenant: string,
    queue: string,
    next: QueueSettings,
  ): Promise<HomeChange | null> {
    if (shards.ids.length === 1 && !next.ordered) return null;
    const queues = (await shards.routes.currentSettings()).tenant(tenant)?.queues;
    const before: SettingsLookup = (name) => queues?.get(name)?.settings;
    const after: SettingsLookup = (name) => (name === queue ? next : before(name));
    const gains = (holds: typeof keepsKeyOrder) => holds(queue, after) && !holds(queue, before);
    const change = (field: string) => new HomeChange(shards, { tenant, queue }, next, field);
    const becomesOrdered = next.ordered && !before(queue)?.ordered;
    if (shards.ids.length === 1) return becomesOrdered ? change("ordered") : null;
    const isAtHome = requiresHomeShard(queue, next);
    if (isAtHome !== requiresHomeShard(queue, before(queue))) return change(homeShardSetting);
    if (becomesOrdered) return change("ordered");
    // Its home shard takes the place of every key's, and it neither receives copies nor feeds an ordered queue.
    if (isAtHome) return null;
    if (gains(leadsToOrdered)) return change("deadLetterQueue");
    return gains(keepsKeyOrder) ? change("copyTo") : null;
  }

  /** @throws QueueError invalid_argument if a task is or would be misplaced, no_leader */
  async check(): Promise<void> {
    const { field, home } = this;
    const { routes } = this.shards;
    const readers =
      home === null
        ? await openPossibleShards(routes, this.target, field)
        : (await ShardSurvey.open(routes, { shards: [home] })).readers;
    const found = (await Promise.all(readers.map((one) => this.findIn(one)))).find(Boolean);
    if (found) throw new QueueError("invalid_argument", `${field}: ${found}`, { field });
  }

  private async findIn(shard: ShardReads): Promise<string | null> {
    let scan: MisplacedScan = { found: null, end: "" };
    while (scan.end !== null)
      scan = await shard.query(misplacedQuery, {
        ...this.target,
        settings: this.settings,
        after: scan.end,
      });
    return scan.found;
  }

  /**
   * Runs steps 1 to 4.
   * @param id - differs from that of every concurrent change of the queue
   * @param check - step 2, which includes `this.check`
   * @param change - step 3
   */
  async run(
    id: string,
    clock: Clock,
    check: () => Promise<void>,
    change: () => Promise<void>,
  ): Promise<void> {
    if (this.home !== null) return change();
    // A refusal stays definite, although the pending settings have been written.
    const shards = this.shards.untracked();
    const setPending = (settings: QueueSettings | null) => {
      const command = { kind: "setPendingSettings", ...this.target, id, settings } as const;
      // A node that would redirect step 3 must do so before it has written anything.
      return changeAllShards(shards, command, { forward: settings ? "ifLeading" : "always" });
    };
    const deadlineMs = clock.monotonicMs() + constants.pendingSettingsMs / 2;
    await setPending(this.settings).catch(async (error: unknown) => {
      if (!(error instanceof QueueError && error.code === "unknown_outcome")) throw error;
      await setPending(null).catch(ignoreQueueError);
      const text = `${this.field}: a shard became unavailable during the change: repeat it`;
      throw new QueueError("unknown_outcome", text);
    });
    let isInFlight = false;
    try {
      await check();
      if (clock.monotonicMs() > deadlineMs) {
        const text = `${this.field}: checking the tasks took too long: repeat the change with fewer tasks`;
        throw new QueueError("overloaded", text, { retryAfterSeconds: 1 });
      }
      await change().catch((error: unknown) => {
        isInFlight = error instanceof QueueError && error.code === "unknown_outcome";
        throw error;
      });
    } catch (error) {
      throw isUnavailable(error) ? errorAfterWrite(error) : error;
    } finally {
      // Step 4 could overtake a change whose outcome is unknown.
      if (!isInFlight) await setPending(null).catch(ignoreQueueError);
    }
  }
}
