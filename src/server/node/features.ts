/** The features of the product. This is the only list that a new feature is added to. */

import { ModuleRegistry } from "../../engine/queue/registry.ts";
import { batchesFeature } from "../features/batches/index.ts";
import { breakersFeature } from "../features/breakers/index.ts";
import { clockFeature } from "../features/clock/index.ts";
import { definitionsFeature } from "../features/definitions/index.ts";
import { electionsFeature } from "../features/elections/index.ts";
import type { Feature } from "../features/feature.ts";
import { limitsFeature } from "../features/limits/index.ts";
import { orderingFeature } from "../features/ordering/index.ts";
import { outputFeature } from "../features/output/index.ts";
import { ownershipFeature } from "../features/ownership/index.ts";
import { placementFeature } from "../features/placement/index.ts";
import { schedulesFeature } from "../features/schedules/index.ts";
import { stepsFeature } from "../features/steps/index.ts";
import { topicsFeature } from "../features/topics/index.ts";
import { transactionsFeature } from "../features/transactions/index.ts";
import { uniqueFeature } from "../features/unique/index.ts";
import { usageFeature } from "../features/usage/index.ts";
import { webhooksFeature } from "../features/webhooks/index.ts";
import { workflowsFeature } from "../features/workflows/index.ts";

export { createPlacementStore } from "../features/placement/service.ts";
export { uniqueCreateHandler as createHandler } from "../features/unique/creates.ts";

export const features: readonly Feature[] = [
  limitsFeature,
  breakersFeature,
  electionsFeature,
  schedulesFeature,
  ownershipFeature,
  // Before workflows, whose guard must not count on a task that this one refuses.
  orderingFeature,
  workflowsFeature,
  batchesFeature,
  uniqueFeature,
  stepsFeature,
  outputFeature,
  webhooksFeature,
  transactionsFeature,
  topicsFeature,
  definitionsFeature,
  usageFeature,
  clockFeature,
  placementFeature,
];

/** The replicated commands and rows of the queue and of all features. */
export const moduleRegistry = new ModuleRegistry(features.flatMap(({ modules }) => modules));
export const featureQueries = features.flatMap(({ queries = [] }) => queries);
export const shardHooks = features.flatMap((feature) => feature.shardHooks ?? []);
export const settingsListeners = features.flatMap((feature) => feature.afterQueueSettings ?? []);
export const settingsChecks = features.flatMap((feature) => feature.checkQueueSettings ?? []);
