/** Options for using several independent clusters through one producer, worker or HTTP client. */

import { checkList, checkOptions, namesOf } from "../check-options.ts";
import { checkClusterNames } from "../client-options.ts";
import { invalidArgument } from "../errors.ts";
import { type ConnectOptions, checkConnectOptions } from "../grpc/connect.ts";
import type { TlsSource } from "../tls.ts";
import type { TokenSource } from "../token.ts";

export interface ClusterAddress {
  /**
   * A name of your choice. Use the same name in all programs, because it determines which cluster
   * receives a task with an idempotency key.
   */
  readonly name: string;
  /**
   * The cluster's nodes: gRPC addresses as in `ConnectOptions.endpoints`, and for
   * `createHttpClient` base URLs as in `HttpClientOptions.endpoints`.
   */
  readonly endpoints: string | readonly string[];
  /** The token for this cluster. Defaults to the client's `token`. */
  readonly token?: TokenSource | undefined;
  /** The TLS settings for this cluster. Defaults to the client's `tls`. */
  readonly tls?: TlsSource | undefined;
}

export interface ClustersOptions extends Omit<ConnectOptions, "endpoints"> {
  /**
   * The clusters to use. New tasks are spread across them, and workers claim from all of them. A
   * task stays in the cluster that created it: its result is sent there, and while that cluster is
   * down its tasks are unavailable.
   */
  readonly clusters: readonly ClusterAddress[];
}

/** @throws QuorumQError invalid_argument if `options` is not an object */
export function hasClusters<Options extends { readonly clusters: readonly ClusterAddress[] }>(
  options: object | Options,
): options is Options {
  if (typeof options !== "object" || options === null) {
    const rule = `the first argument must be the connection options: { endpoints: "host:port" }`;
    throw invalidArgument(rule);
  }
  return "clusters" in options && options.clusters !== undefined;
}

/**
 * Checks the first argument of `createProducer` or `createWorker`.
 * @param second - the names that belong in the second argument
 * @throws QuorumQError invalid_argument
 */
export function checkTarget(target: ConnectOptions | ClustersOptions, second: ReadonlySet<string>) {
  hasClusters(target);
  const misplaced = Object.entries(target).find(
    ([name, value]) => second.has(name) && value !== undefined,
  );
  if (misplaced)
    throw invalidArgument(`${misplaced[0]}: unknown option; it belongs in the second argument`);
  return checkConnectOptions(target as ClustersOptions, "clusters") as typeof target;
}

const addressNames = namesOf<ClusterAddress>()(["name", "endpoints", "token", "tls"]);

/** Returns the options for each cluster, by name. @throws QuorumQError invalid_argument */
export function connectionsOf<Options extends { readonly clusters: readonly ClusterAddress[] }>(
  options: Options,
): ReadonlyMap<string, Omit<Options, "clusters"> & Omit<ClusterAddress, "name">> {
  const { clusters, ...shared } = options;
  if ("endpoints" in options && options.endpoints !== undefined)
    throw invalidArgument("clusters: set endpoints or clusters, not both");
  checkList("clusters", clusters);
  const all = clusters.map((one, i) => checkOptions(one, addressNames, `clusters[${i}]`));
  checkClusterNames(all.map(({ name }) => name));
  return new Map(all.map(({ name, ...own }) => [name, { ...shared, ...own }]));
}
