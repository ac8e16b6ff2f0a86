/** What a feature contributes to a node. server/node/features.ts lists all features. */

import type { Calendar } from "../../common/base/calendar.ts";
import type { NodeBudget } from "../../common/base/constants/budget.ts";
import type { Effects } from "../../common/base/effects.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import type { QueueModule } from "../../engine/queue/module.ts";
import type { Query } from "../../engine/shard/queries/query.ts";
import type { ShardHooks } from "../../engine/shard/shard-port.ts";
import type { ClusterMap, PlacementStore } from "../cluster/placement/cluster-map.ts";
import type { MarginMonitor } from "../cluster/placement/margin-monitor.ts";
import type { RecoveryService } from "../cluster/recovery/service.ts";
import type { Config, ConfigFiles } from "../config/config.ts";
import type { HttpRoute } from "../edge/http/route.ts";
import type { Admin, QueueSettingsCheck, QueueSettingsListener } from "../router/admin/admin.ts";
import type { NodeDescription } from "../router/admin/cluster-status.ts";
import type { HealthCheck, Job } from "../router/periodic-job.ts";
import type { ShardClient } from "../router/shard-client.ts";
import type { ShardRouter } from "../router/shard-router.ts";

/** The parts of a running node that a feature may use. */
export interface FeatureContext extends Pick<Effects, "clock" | "timers" | "logger" | "metrics"> {
  /** Submits commands and runs queries. */
  readonly shards: ShardClient;
  /** Creates, claims and settles tasks. */
  readonly router: ShardRouter;
  readonly admin: Admin;
  readonly calendar: Calendar;
  readonly config: Config;
  /** The bounds that this machine sets. Commands must not read them. */
  readonly budget: NodeBudget;
  readonly self: NodeDescription;
  /** The placement table; null on a standalone node. */
  readonly placement: {
    readonly map: ClusterMap;
    readonly store: PlacementStore;
    readonly margins: Pick<MarginMonitor, "last" | "measure">;
  } | null;
  /** Recovers lost shards; absent on a standalone node. */
  readonly recovery?: Pick<RecoveryService, "recover"> | undefined;
}

export interface Feature<Service = unknown> {
  /** The name of the feature's folder. */
  readonly name: string;

  /** Replicated commands, with the rows that they store. */
  readonly modules: readonly QueueModule[];

  /** Reads of a shard's state. Listing a query here lets other nodes run it on this one. */
  readonly queries?: readonly Query[];

  /**
   * Creates the object that the feature's routes call. It is called again for every request that
   * may write, whose commands `context.shards` tracks, so a service keeps no state of its own.
   */
  createService?(context: FeatureContext): Service;

  /** HTTP routes. Their handlers receive the service as `call.service`. */
  readonly routes?: readonly HttpRoute<Service>[];

  /** Whether its routes never redirect, because one request writes to objects in several shards. */
  readonly forwards?: boolean;

  /**
   * Starts the feature's background jobs, once in every process that runs shards. They have no client to
   * redirect, so their `shards` and `admin` always forward.
   */
  startJobs?(context: FeatureContext): readonly Job[];

  registerMetrics?(context: FeatureContext): void;

  /** Finds problems in the feature's state that need an operator. Called every few seconds. */
  checkHealth?(context: FeatureContext): ReturnType<HealthCheck>;

  /** Finds problems that break a guarantee or can stop work. They are reported at once, so it must be cheap. */
  findViolations?(context: FeatureContext): readonly HealthWarning[];

  /** Called before a client's change of a queue's settings is submitted. */
  readonly checkQueueSettings?: QueueSettingsCheck;
  /** Called after all shards have applied it, and before the response. */
  readonly afterQueueSettings?: QueueSettingsListener;

  readonly shardHooks?: ShardHooks;

  /** Creates the node's calendar, before the store is opened. Exactly one feature provides it. */
  createCalendar?(config: Config, files: ConfigFiles): Calendar;
}
