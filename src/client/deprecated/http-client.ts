/** The HTTP client of release 0.1, whose calls are aliases of those of `createClient`. */

import { checkOptions, namesOf } from "../check-options.ts";
import { Api } from "../http/api.ts";
import { HttpRequester } from "../http/request.ts";
import type { HttpClientOptions } from "../http/types/client.ts";
import { connectionsOf, hasClusters } from "../multi-cluster/clusters.ts";
import { ClusterRouter } from "../multi-cluster/http.ts";
import { createTaskAccess } from "../namespaces/task-access.ts";
import { createWorkerCalls } from "../namespaces/workers.ts";
import { createClientEffects } from "../system.ts";
import * as admin from "./admin-calls.ts";
import type { HttpClustersOptions } from "./http-types.ts";
import { oldCreateCalls, oldSpreadingCalls, oldTaskCalls } from "./task-calls.ts";

/** @deprecated Use `Client`. */
export interface HttpClient extends ReturnType<typeof createOldCalls> {}

/** @deprecated Use `MultiClusterClient`. */
export interface HttpClustersClient
  extends ReturnType<typeof oldTaskCalls>,
    ReturnType<typeof oldSpreadingCalls> {
  readonly clusters: ReadonlyMap<string, HttpClient>;
}

const optionNames = namesOf<HttpClientOptions & HttpClustersOptions>()([
  "endpoints",
  "clusters",
  "token",
  "tls",
  "timeoutMs",
  "effects",
  "discover",
]);

/**
 * Creates a client for the HTTP API of one cluster.
 * @deprecated Use `createClient`.
 */
export function createHttpClient(options: HttpClientOptions): HttpClient;
/**
 * Creates a client for the HTTP API of several clusters.
 * @deprecated Use `createClient`.
 */
export function createHttpClient(options: HttpClustersOptions): HttpClustersClient;
export function createHttpClient(
  given: HttpClientOptions | HttpClustersOptions,
): HttpClient | HttpClustersClient {
  hasClusters(given);
  const options = checkOptions(given, optionNames);
  if (!hasClusters<HttpClustersOptions>(options))
    return createOldCalls(new Api(new HttpRequester(options)));
  const effects = options.effects ?? createClientEffects();
  const requesters = [...connectionsOf(options)].map(([name, own]) => {
    return [name, (retryMs?: number) => new HttpRequester({ ...own, effects }, retryMs)] as const;
  });
  const router = new ClusterRouter(new Map(requesters), effects, options.timeoutMs);
  return {
    ...oldTaskCalls(router.tasks, router.workers),
    ...oldSpreadingCalls(router),
    clusters: new Map(router.members.map(({ health, api }) => [health.name, createOldCalls(api)])),
  };
}

function createOldCalls(api: Api) {
  return {
    ...oldCreateCalls(api),
    ...oldTaskCalls(createTaskAccess(api), createWorkerCalls(api)),
    ...admin.oldQueueCalls(api),
    ...admin.oldScheduleCalls(api),
    ...admin.oldWorkflowCalls(api),
    ...admin.oldLimitCalls(api),
    ...admin.oldClusterCalls(api),
    ...admin.oldCoordinationCalls(api),
  };
}
