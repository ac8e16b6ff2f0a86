/** The options of `createClient`, and their validation. */

import { constants } from "../../common/base/constants/index.ts";
import { checkList, checkOptions, namesOf } from "./check-options.ts";
import { invalidArgument } from "./errors.ts";
import { environmentValue } from "./host.ts";
import { parseUrls } from "./http/send.ts";
import { type ApplicationLogger, type ClientLogger, logLevels, withChild } from "./logger.ts";
import type { Middleware } from "./middleware.ts";
import { type ClientEffects, testServerEffects } from "./system.ts";
import type { TlsSource } from "./tls.ts";
import type { TokenSource } from "./token.ts";
import type { TracingOptions } from "./tracing.ts";
import type { ValueCodec } from "./values/codec.ts";

export const defaultUrl = "http://localhost:8080";

/** The base URL of a node, such as "http://localhost:8080". Several are an array or comma-separated. */
export type ServerUrl = string | URL | readonly (string | URL)[];

export interface ClientOptions {
  /**
   * The token, or a function that returns one for tokens that expire. Without `clusters`, it defaults
   * to the variable `QUORUMQ_TOKEN`; "" sends none.
   */
  readonly token?: TokenSource | undefined;
  /**
   * The trusted CAs and the client certificate. Pass file names or a function for certificates that
   * are rotated. An `https` URL uses TLS, also for gRPC, without this option. With an `http` URL, it
   * applies only to gRPC, and implies `transport: "grpc"`.
   */
  readonly tls?: TlsSource | undefined;
  /** The time limit for a call in ms, including retries but not long polls. Defaults to 30,000. */
  readonly timeoutMs?: number | undefined;
  /**
   * How tasks are enqueued and delivered. `auto` uses gRPC if the cluster's gRPC port can be reached,
   * and HTTP otherwise. All other calls always use HTTP. Defaults to `auto`.
   */
  readonly transport?: "auto" | "grpc" | "http" | undefined;
  /**
   * The gRPC addresses as "host:port", for a network in which they cannot be discovered. It implies
   * `transport: "grpc"`.
   */
  readonly grpc?: string | readonly string[] | undefined;
  /** Whether HTTP calls fail over to the other nodes that the cluster lists. Defaults to true. */
  readonly discover?: boolean | undefined;
  /**
   * Accepts lists and counts that lack unavailable shards. It is called with their numbers, which
   * the result also has in `missingShards`. By default such a call waits for the shards, and times out.
   */
  readonly onMissingShards?: ((shards: readonly number[]) => void) | undefined;
  /** Receives log lines about connections and failed tasks. Defaults to no logging. */
  readonly logger?: ApplicationLogger | undefined;
  /**
   * Creates OpenTelemetry spans for enqueued and processed tasks, and links them across the queue.
   * @example import * as api from "@opentelemetry/api"; createClient(url, { tracing: { api } });
   */
  readonly tracing?: TracingOptions | undefined;
  /** Hooks around each enqueue and each execution of a handler, outermost first. */
  readonly middleware?: readonly Middleware[] | undefined;
  /** Transforms payloads, results, step results and signals, for example `aesGcmCodec({ keys })`. */
  readonly codec?: ValueCodec | undefined;
  /** Overrides the clock, timers and random numbers, for tests. Defaults to the real ones. */
  readonly effects?: ClientEffects | undefined;
}

/** One of several independent clusters. Omitted options default to the client's. */
export interface NamedClusterOptions extends Pick<ClientOptions, "token" | "tls" | "grpc"> {
  /**
   * A name of your choice. Use the same name in all programs, because it determines which cluster
   * receives a task with an idempotency key or a unique key.
   */
  readonly name: string;
  readonly url: ServerUrl;
}

export interface MultiClusterOptions extends Omit<ClientOptions, "grpc"> {
  /**
   * The clusters to use. New tasks are spread across them, and workers claim from all of them. A
   * task stays in the cluster that created it, and is unavailable while that cluster is down.
   */
  readonly clusters: readonly NamedClusterOptions[];
}

/** The validated options for one cluster. */
export interface ClusterSettings extends ClientOptions {
  /** Undefined unless the client uses several clusters. */
  readonly name: string | undefined;
  readonly urls: readonly string[];
  readonly logger?: ClientLogger | undefined;
}

type AllOptions = ClientOptions & Partial<MultiClusterOptions & Pick<NamedClusterOptions, "url">>;

const names = [
  "token",
  "tls",
  "timeoutMs",
  "transport",
  "grpc",
  "discover",
  "onMissingShards",
  "logger",
  "tracing",
  "middleware",
  "codec",
  "effects",
] as const;
const optionNames = namesOf<ClientOptions>()(names);
const allNames = namesOf<AllOptions>()([...names, "url", "clusters"]);
const clusterNames = namesOf<NamedClusterOptions>()(["name", "url", "token", "tls", "grpc"]);

/** Reads the arguments of `createClient`. @throws QuorumQError invalid_argument */
export function readClientArguments(first: unknown, second: unknown): readonly ClusterSettings[] {
  const isOptions =
    typeof first === "object" && first !== null && !Array.isArray(first) && !("href" in first);
  if (isOptions && second !== undefined) {
    throw invalidArgument("url: must be a string if the options are the second argument");
  }
  const { url, clusters, ...shared }: AllOptions = isOptions
    ? checkOptions<AllOptions>(first, allNames)
    : { ...checkOptions(second as ClientOptions, optionNames), url: first as ServerUrl };
  if (clusters === undefined) {
    const target = url ?? environmentValue("QUORUMQ_URL") ?? defaultUrl;
    return [settingsOf(undefined, target, { token: environmentValue("QUORUMQ_TOKEN"), ...shared })];
  }
  if (url !== undefined || shared.grpc !== undefined) {
    throw invalidArgument("clusters: set url and grpc for each cluster, not beside them");
  }
  checkList("clusters", clusters);
  const settings = clusters.map((cluster, i) => {
    const { name, url: own, ...others } = checkOptions(cluster, clusterNames, `clusters[${i}]`);
    return settingsOf(name, own, { ...shared, ...others });
  });
  checkClusterNames(settings.map(({ name }) => name));
  return settings;
}

/** @throws QuorumQError invalid_argument */
function checkClusterNames(all: readonly unknown[]): void {
  if (all.length === 0 || all.length > constants.clientClusters) {
    throw invalidArgument(`clusters: must have 1 to ${constants.clientClusters} entries`);
  }
  for (const [i, name] of all.entries()) {
    if (typeof name !== "string" || name === "") {
      throw invalidArgument("clusters: each cluster needs a name");
    }
    if (all.indexOf(name) < i) throw invalidArgument(`clusters: duplicate name ${name}`);
  }
}

function settingsOf(name: string | undefined, url: ServerUrl, options: ClientOptions) {
  const { transport = "auto", grpc, timeoutMs = 0, logger } = options;
  if (!["auto", "grpc", "http"].includes(transport)) {
    throw invalidArgument("transport: must be auto, grpc or http");
  }
  if (grpc !== undefined && transport === "http") {
    throw invalidArgument("grpc: cannot be combined with the transport http");
  }
  if (!(typeof timeoutMs === "number" && timeoutMs >= 0)) {
    throw invalidArgument("timeoutMs: must be a number, 0 or more");
  }
  if (logger !== undefined && logLevels.some((level) => typeof logger[level] !== "function")) {
    throw invalidArgument("logger: must have the methods debug, info, warn and error");
  }
  const given = typeof url === "object" && "href" in url ? url.href : url;
  const urls = parseUrls(given as string, "url");
  const effects = options.effects ?? testServerEffects().get(urls[0] ?? "");
  const settings = { ...options, name, urls, logger: logger && withChild(logger) };
  if (effects?.testServer === undefined) {
    // A failed TLS handshake over gRPC must not make the client fall back to plaintext.
    const needsGrpc =
      transport === "auto" && options.tls && urls.some((one) => /^http:/u.test(one));
    return needsGrpc ? ({ ...settings, transport: "grpc" } as const) : settings;
  }
  return {
    ...settings,
    effects,
    transport: "http",
    grpc: undefined,
    discover: false,
  } as const;
}
