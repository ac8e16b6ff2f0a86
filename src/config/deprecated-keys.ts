/**
 * The former names of configuration keys. Each still works in the file, as a flag and as a QUORUMQ_
 * variable, with a warning. codeQ's variables are not deprecated; they are `aliases` in keys.ts.
 */
import type { ConfigKey } from "./keys.ts";

/** Maps each former name to the current one. */
export const deprecatedKeys: ReadonlyMap<string, ConfigKey> = new Map([
  ["threads", "processes"],
  ["cluster.enabled", "hashRouting.enabled"],
  ["cluster.selfId", "hashRouting.selfId"],
  ["cluster.nodes", "hashRouting.nodes"],
  ["defaults.backoffBaseSeconds", "defaults.backoffSeconds"],
  ["tenants.lists", "tenants.concurrentLists"],
  ["webhooks.intervalSeconds", "webhooks.subscriptionIntervalSeconds"],
]);
