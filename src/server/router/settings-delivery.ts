/**
 * Publishes changes to the settings log (engine/queue/commands/settings-log.ts), and delivers its entries
 * to all shards. A request delivers its own change; a job finishes what requests leave undone.
 */

import { present } from "../../common/base/assert.ts";
import { constants } from "../../common/base/constants/index.ts";
import { QueueError } from "../../common/base/errors.ts";
import { type Precondition, staleETagMessage } from "../../common/base/settings-etag.ts";
import { encodeChange } from "../../engine/queue/command-codec.ts";
import { hasLoggedSettings } from "../../engine/queue/commands/settings-log.ts";
import type { NonCreateCommand } from "../../engine/queue/registry.ts";
import {
  settingsChangesQuery,
  settingsVersionQuery,
} from "../../engine/shard/queries/core-queries.ts";
import type { ShardReads } from "../../engine/shard/queries/query.ts";
import {
  type Job,
  type JobDeps,
  type Round,
  startCrossShardJob,
  startPeriodicJob,
} from "./periodic-job.ts";
import { ignoreQueueError, type ShardClient, type SubmitOptions } from "./shard-client.ts";

/** The shard that orders all changes. */
const logShard = 0;

export type SettingsCommand = Extract<NonCreateCommand, { readonly tenant: string }>;

export interface SettingsChangeOptions extends SubmitOptions {
  readonly precondition?: Precondition;
  /** See `PublishChangeCommand`. */
  readonly basis?: string;
  /** Returns whether the change is in effect although this shard has yet to apply it. */
  readonly mayLag?: (shard: number) => Promise<boolean>;
}

/**
 * Applies a command in every shard, in the same order relative to all other changes. Resolves once
 * every shard has applied it, except for unavailable ones that `mayLag`.
 * @throws QueueError precondition_failed;
 *   unknown_outcome if some shard has not applied it yet, which then does so on its own
 */
export async function changeAllShards(
  shards: ShardClient,
  command: SettingsCommand,
  options: SettingsChangeOptions,
): Promise<void> {
  try {
    if (shards.ids.length === 1) await changeOneShard(shards, logShard, command, options);
    else await changeThroughLog(shards, command, options);
  } finally {
    // The caller's next request must be routed by the change.
    const { routes } = shards;
    if (!routes.withLeader()) await routes.mirror.refresh(routes).catch(ignoreQueueError);
  }
}

async function changeThroughLog(
  shards: ShardClient,
  command: SettingsCommand,
  { mayLag = async () => false, ...options }: SettingsChangeOptions,
): Promise<void> {
  const { version } = await publish(shards, logShard, command, { ...options, isShared: true });
  const verdicts = await deliver(shards, version)
    .then((lagging) => Promise.all(lagging.map(mayLag)))
    .catch(ignoreQueueError);
  if (verdicts?.every(Boolean)) return;
  const message = "the change is saved, but a shard is unavailable; it will apply the change later";
  throw new QueueError("unknown_outcome", message);
}

/** Applies a command in one shard. @throws QueueError precondition_failed */
export async function changeOneShard(
  shards: ShardClient,
  shard: number,
  command: SettingsCommand,
  options: SettingsChangeOptions,
): Promise<void> {
  if (!options.precondition?.length) await shards.submit(shard, command, options);
  else await publish(shards, shard, command, { ...options, isShared: false });
}

function publish(
  shards: ShardClient,
  shard: number,
  command: SettingsCommand,
  {
    precondition = [],
    basis = "",
    isShared,
    ...options
  }: SettingsChangeOptions & { readonly isShared: boolean },
) {
  const type = present(shards.routes.registry.commandType(command.kind), "a module's command");
  const change = encodeChange(type, command);
  const errors = { ...options.errors, precondition_failed: staleETagMessage };
  const { tenant } = command;
  const published = {
    kind: "publishChange",
    tenant,
    precondition,
    basis,
    isShared,
    change,
  } as const;
  return shards.submit(shard, published, { ...options, bytes: change.length, errors });
}

/** Brings all shards up to a version, and returns those for which that failed. */
async function deliver(shards: ShardClient, version: number): Promise<number[]> {
  const log = shards.routes.reads(logShard);
  await log.barrier();
  const others = shards.ids.filter((shard) => shard !== logShard);
  const results = await Promise.all(
    others.map((shard) => catchUp(shards, log, shard, version).catch(ignoreQueueError)),
  );
  const lagging = others.filter((_, i) => results[i] === null);
  if (lagging.length === 0)
    void shards.trySubmit(logShard, { kind: "trimChanges", tenant: "", version });
  return lagging;
}

async function catchUp(shards: ShardClient, log: ShardReads, shard: number, version: number) {
  // A stale read is too low, which only repeats some entries.
  let after = await shards.queryStale(shard, settingsVersionQuery, {});
  while (after < version) {
    const found = await log.query(settingsChangesQuery, { after });
    // The entries were trimmed, so the shard has them.
    if (found.length === 0) return;
    const changes = found.map((one) => ({ ...one, change: Buffer.from(one.change, "base64") }));
    const bytes = changes.reduce((sum, { change }) => sum + change.length, 0);
    const command = { kind: "adoptChanges", tenant: "", changes } as const;
    after = (await shards.submit(shard, command, { isInternal: true, bytes })).version;
  }
}

/** Delivers the entries that are left in the log. Returns whether there were any. */
export async function deliverRemaining(shards: ShardClient): Promise<boolean> {
  if (!shards.routes.leads(logShard)) return false;
  const pending = await shards.queryStale(logShard, settingsChangesQuery, { after: 0 });
  if (pending.length === 0) return false;
  const version = await shards.queryStale(logShard, settingsVersionQuery, {});
  return (await deliver(shards, version)).length === 0;
}

/** Returns a command that ends pending settings whose request has died (admin/home-change.ts), or null. */
function findAbandoned({ routes }: ShardClient): SettingsCommand | null {
  for (const shard of routes.replicas()) {
    for (const { sinceMs, ...pending } of shard.state.pendingSettings.values()) {
      if (shard.leads && shard.now() - sinceMs > constants.pendingSettingsMs)
        return { kind: "setPendingSettings", ...pending, settings: null };
    }
  }
  return null;
}

export function startSettingsDelivery(deps: JobDeps): Job {
  const round: Round = async (awaitIo) => {
    const abandoned = findAbandoned(deps.shards);
    if (abandoned) {
      const ending = publish(deps.shards, logShard, abandoned, {
        isShared: true,
        isInternal: true,
      });
      await awaitIo(ending.catch(ignoreQueueError));
    }
    const log = deps.shards.routes.replica(logShard);
    return log !== null && hasLoggedSettings(log.state) && awaitIo(deliverRemaining(deps.shards));
  };
  if (deps.shards.ids.length > 1) return startCrossShardJob(deps, round);
  // One shard has nothing to deliver, but it can have pending settings.
  const pauseMs = constants.pendingSettingsMs / 4;
  return startPeriodicJob(deps, { busyMs: pauseMs, idleMs: pauseMs }, round);
}
