/**
 * The table of all configuration keys, with their types, defaults and environment names. The
 * `Config` type is derived from it.
 *
 * A key `a.bC` has the environment variable QUORUMQ_A_B_C and the flag `--a.bC`.
 */

import { constants, KiB, MiB } from "../../common/base/constants/index.ts";
import { newestFeatureLevel } from "../../common/base/feature-level.ts";
import { backoffPolicies } from "../../common/base/task/backoff-policies.ts";
import {
  boolean,
  boundedString,
  choice,
  destinations,
  hostName,
  integer,
  jsonObject,
  listener,
  listeners,
  milliseconds,
  nodeName,
  optionalListener,
  optionalUrl,
  origins,
  peers,
  peerUrls,
  processCount,
  replicaCount,
  seconds,
  type ValueType,
  wholeSeconds,
} from "./value-types.ts";

export interface KeyDefinition<T> {
  readonly type: ValueType<T>;
  readonly defaultValue: T;
  /** One line for help and documentation. */
  readonly doc: string;
  /** Alternative environment variables, mostly codeQ's. */
  readonly aliases: readonly string[];
  /** Whether the aliases supply the elements of one list, rather than the same value. */
  readonly joinsAliases: boolean;
  /** Whether the key's own variable overrides its aliases, which platforms and shells also set. */
  readonly overridesAliases: boolean;
  /** Secrets are never printed, and never accepted as flags, which other users could see. */
  readonly isSecret: boolean;
}

type KeyOptions = Partial<
  Pick<KeyDefinition<unknown>, "aliases" | "joinsAliases" | "overridesAliases" | "isSecret">
>;

function key<T>(
  type: ValueType<T>,
  defaultValue: T,
  doc: string,
  options: KeyOptions = {},
): KeyDefinition<T> {
  const none = { aliases: [], joinsAliases: false, overridesAliases: false, isSecret: false };
  return { type, defaultValue, doc, ...none, ...options };
}

const loopback = (port: number) => ({ host: "127.0.0.1", port });
const pathChars = 4096;
const day = 86_400;
const tenYears = constants.delaySecondsMax;

export const configKeys = {
  "http.host": key(hostName(), "127.0.0.1", "host or address of the HTTP listener", {
    aliases: ["HOST"],
    overridesAliases: true,
  }),
  "http.port": key(integer(0, 65_535), 8080, "port of the HTTP listener; 0 selects a free port", {
    aliases: ["PORT"],
    overridesAliases: true,
  }),
  "http.corsOrigins": key(
    origins(constants.corsOrigins),
    [],
    "origins allowed to call the HTTP API (CORS): https://host:port,…, or *; none by default",
  ),
  "http.dashboard": key(boolean(), true, "serve the dashboard at / of the HTTP listener"),
  "http.slowMs": key(
    milliseconds(1, 3_600_000),
    constants.httpSlowMs,
    "log requests and stream frames slower than this, excluding long-poll waits",
  ),
  "grpc.addr": key(
    listeners(),
    [loopback(9092)],
    "one or two gRPC listeners; each serves all services; port 0 selects a free port",
    {
      aliases: ["PRODUCER_STREAM_ADDR", "WORKER_STREAM_ADDR"],
      joinsAliases: true,
    },
  ),
  "metrics.addr": key(
    optionalListener(),
    loopback(9091),
    "separate listener for /metrics; off disables it; port 0 selects a free port",
    { aliases: ["METRICS_ADDR"] },
  ),
  readyFile: key(
    boundedString(pathChars),
    "",
    "file to which the node writes its process id and addresses as JSON once it listens",
  ),
  "storage.path": key(
    boundedString(pathChars),
    "data",
    "data directory; also set by PERSISTENCE_CONFIG",
  ),
  "storage.numShards": key(
    integer(1, constants.shards),
    1,
    "number of shards; cannot be changed later; also set by PERSISTENCE_CONFIG",
  ),
  "storage.initialShards": key(
    integer(0, constants.shards),
    0,
    "replaces the default of storage.numShards: a new cluster gets this number, and an existing one keeps its own; 0: off",
  ),
  "storage.durability": key(
    choice("always", "interval"),
    "always",
    "always: fsync before every acknowledgement; interval: fsync within storage.intervalMs after it",
  ),
  "storage.intervalMs": key(
    milliseconds(1, 10_000),
    100,
    "fsync interval if storage.durability is interval",
  ),
  "storage.inlineWrites": key(
    boolean(),
    true,
    "write the journal on the main thread while the disk is fast; false: always use the thread pool",
  ),
  processes: key(
    processCount(),
    "one",
    "processes that run the shards: one, a number, shards (one per shard, up to the cores), or auto (shards on a standalone node with a core for each)",
  ),
  "raft.enabled": key(boolean(), false, "replicate the shards across raft.peers", {
    aliases: ["RAFT_ENABLED"],
  }),
  "raft.selfId": key(nodeName(), "", "this node's name in raft.peers", {
    aliases: ["RAFT_SELF_ID"],
  }),
  "raft.bindAddr": key(listener(), loopback(7000), "listener for peer connections", {
    aliases: ["RAFT_BIND_ADDR"],
  }),
  "raft.bootstrap": key(boolean(), false, "bootstrap the cluster; set on exactly one node", {
    aliases: ["RAFT_BOOTSTRAP"],
  }),
  "raft.peers": key(peers(constants.peers), [], "all nodes, including this one: id=host:port,…", {
    aliases: ["RAFT_PEERS"],
  }),
  "raft.allowEven": key(boolean(), false, "allow bootstrapping with an even number of nodes"),
  "raft.autoJoin": key(
    boolean(),
    false,
    "join the cluster of raft.peers if the store is empty, and accept nodes that do so",
  ),
  replicas: key(
    replicaCount(),
    "auto",
    'replicas per shard of a new cluster; auto: 1 with hashRouting, else all; "quorumq placement set" changes it later',
  ),
  zone: key(nodeName(), "", "this node's failure domain; a shard's replicas are spread over zones"),
  "placement.repairSeconds": key(
    wholeSeconds(0, 30 * day),
    600,
    "time after which the replicas of an unreachable node are rebuilt elsewhere; 0: never",
  ),
  "placement.concurrentMoves": key(integer(1, 64), 4, "maximum shards that move at the same time"),
  "placement.bytesPerSecond": key(
    integer(0, 10 ** 12),
    64 * MiB,
    "maximum bytes per second that this node sends in snapshots, divided equally among its processes; 0: unlimited",
  ),
  rejoin: key(
    boolean(),
    false,
    "if the data directory is empty or damaged, move the remaining data aside and rejoin the cluster",
  ),
  featureLevelMax: key(
    integer(1, 1000),
    newestFeatureLevel,
    "highest feature level that this node accepts; a lower one allows rolling back to the previous release",
  ),
  "raft.heartbeatMs": key(milliseconds(10, 10_000), 50, "heartbeat interval", {
    aliases: ["RAFT_HEARTBEAT_MS"],
  }),
  "raft.electionMs": key(
    milliseconds(51, 120_000),
    300,
    "election timeout, randomized up to twice this; must exceed 5 × raft.heartbeatMs",
    { aliases: ["RAFT_ELECTION_MS"] },
  ),
  "raft.secret": key(
    boundedString(1024),
    "",
    "shared secret with which nodes authenticate each other; reloaded from the file on SIGHUP",
    { isSecret: true },
  ),
  "raft.previousSecret": key(
    boundedString(1024),
    "",
    "old secret that is still accepted while raft.secret is rotated",
    { isSecret: true },
  ),
  "hashRouting.enabled": key(
    boolean(),
    false,
    "spread tasks over hashRouting.nodes, initially one shard per node, without replication",
    {
      aliases: ["CLUSTER_ENABLED"],
    },
  ),
  "hashRouting.selfId": key(nodeName(), "", "this node's name in hashRouting.nodes", {
    aliases: ["CLUSTER_SELF_ID"],
  }),
  "hashRouting.nodes": key(
    peers(constants.shards),
    [],
    "all nodes of a hash-routed cluster: id=host:port,…",
    { aliases: ["CLUSTER_NODES"] },
  ),
  "peers.http": key(
    peerUrls(constants.shards),
    [],
    "HTTP URLs advertised to clients: id=http://host:port,…, with https if TLS is required",
    { aliases: ["RAFT_PEER_HTTP_ADDRS"] },
  ),
  "peers.grpc": key(
    peers(constants.shards),
    [],
    "gRPC addresses advertised to clients: id=host:port,…",
    {
      aliases: ["RAFT_PEER_GRPC_ADDRS"],
    },
  ),
  "tls.mode": key(
    choice("auto", "optional", "off"),
    "auto",
    "auto: TLS on every port once tls.cert is set; optional: also accept plaintext during a migration; off: no TLS, even beyond loopback",
    { aliases: ["QUORUMQ_TLS"] },
  ),
  "tls.cert": key(
    boundedString(pathChars),
    "",
    "PEM file: this node's certificate chain; reloaded when it changes",
  ),
  "tls.key": key(boundedString(pathChars), "", "PEM file: the private key of tls.cert"),
  "tls.ca": key(
    boundedString(pathChars),
    "",
    "PEM file: the CAs that sign node and client certificates",
  ),
  "tls.clients": key(
    choice("ignored", "optional", "required"),
    "ignored",
    "client certificates; one whose name is in auth.tokensFile authenticates like a token",
  ),
  routing: key(
    choice("redirect", "forward"),
    "redirect",
    "whether to redirect requests for another node or forward them (behind a load balancer)",
  ),
  insecure: key(boolean(), false, "allow listeners beyond loopback without authentication"),
  "definitions.rollbackSeconds": key(
    wholeSeconds(0, 3600),
    30,
    "how long a definition stays in force without a worker while an older one runs; 0: the last worker to start wins",
  ),
  dev: key(boolean(), false, "allow a data directory on a volatile file system (tmpfs)"),
  "auth.tokensFile": key(
    boundedString(pathChars),
    "",
    "JSON or YAML list of tokens; reloaded on SIGHUP",
    {
      aliases: ["AUTH_TOKENS_FILE"],
    },
  ),
  "auth.operatorToken": key(
    boundedString(constants.tokenBytes),
    "",
    "additional token with only the role operator, for automation; unused without other tokens",
    { isSecret: true },
  ),
  "auth.issuersFile": key(
    boundedString(pathChars),
    "",
    "JSON or YAML list of trusted JWT issuers; reloaded on SIGHUP",
  ),
  "auth.producerProvider": key(
    choice("static", "jwks", "multi"),
    "static",
    "type of auth.producerConfig: a static token, a JWT issuer, or several of these",
    { aliases: ["PRODUCER_AUTH_PROVIDER"] },
  ),
  "auth.producerConfig": key(jsonObject(), null, "producer credentials, in codeQ's format", {
    aliases: ["PRODUCER_AUTH_CONFIG"],
    isSecret: true,
  }),
  "auth.workerProvider": key(
    choice("static", "jwks", "multi"),
    "static",
    "type of auth.workerConfig; see auth.producerProvider",
    { aliases: ["WORKER_AUTH_PROVIDER"] },
  ),
  "auth.workerConfig": key(jsonObject(), null, "worker credentials, in codeQ's format", {
    aliases: ["WORKER_AUTH_CONFIG"],
    isSecret: true,
  }),
  "auth.allowProducerAsWorker": key(boolean(), false, "allow producer tokens to act as workers", {
    aliases: ["ALLOW_PRODUCER_AS_WORKER"],
  }),
  "webhooks.secret": key(
    boundedString(1024),
    "",
    "master key for the tenants' webhook signing secrets; must be the same on all nodes; generate with openssl rand -base64 32",
    { aliases: ["WEBHOOK_HMAC_SECRET"], isSecret: true },
  ),
  "webhooks.previousSecret": key(
    boundedString(1024),
    "",
    "old webhooks.secret, which also signs calls while receivers switch to the new one",
    { isSecret: true },
  ),
  "webhooks.subscriptionIntervalSeconds": key(
    wholeSeconds(1, day),
    5,
    "default minimum interval between calls of a worker subscription",
    { aliases: ["SUBSCRIPTION_MIN_INTERVAL_SECONDS"] },
  ),
  "webhooks.allow": key(
    destinations(constants.webhookAllow),
    [],
    "private hosts and networks that webhooks may call: hook.internal,10.1.0.0/16,…, or *",
  ),
  "limits.payloadBytes": key(
    integer(1 * KiB, constants.payloadBytesMax),
    constants.payloadBytes,
    "maximum payload size in bytes",
  ),
  "limits.bodyBytes": key(
    integer(1 * KiB, 64 * MiB),
    constants.bodyBytes,
    "maximum size of a bulk request's body in bytes; at least limits.payloadBytes",
  ),
  "limits.poolBytes": key(
    integer(0, 10 ** 12),
    0,
    "memory per process for the queues, schedules, elections and other objects of all tenants; 0: derived from the memory limit",
  ),
  "tenants.poolBytes": key(
    integer(0, 10 ** 12),
    0,
    "maximum memory per tenant and node for those objects, divided equally among the processes; excess requests fail with overloaded; 0: only its share of limits.poolBytes",
  ),
  "tenants.waitingBytes": key(
    integer(constants.proposerShareBytes, 256 * MiB),
    constants.proposerBytes,
    "maximum unwritten bytes per tenant and shard; excess requests fail with overloaded",
  ),
  "tenants.waitingCommands": key(
    integer(constants.proposerShareCommands, 1_000_000),
    constants.proposerCommands,
    "maximum unwritten requests per tenant and shard; a bulk request counts once per 256 tasks",
  ),
  "tenants.queues": key(
    integer(1, constants.queuesPerShard),
    constants.queuesPerTenant,
    "maximum queues per tenant, not counting those that have been empty for a minute",
  ),
  "tenants.concurrentLists": key(
    integer(1, 64),
    constants.listsPerTenant,
    "maximum concurrent task lists and workflow searches per tenant; further ones are queued",
  ),
  "tenants.tasks": key(
    integer(0, 1_000_000_000),
    0,
    "maximum unfinished and failed tasks per tenant, including webhook calls; excess creates fail with rate_limited, and schedules wait; 0: unlimited",
  ),
  "tenants.storedBytes": key(
    integer(0, 10 ** 15),
    0,
    "maximum stored bytes per tenant, including finished tasks, results, steps, values and events; excess writes fail with rate_limited, and schedules wait; 0: unlimited",
  ),
  "tenants.requestsPerSecond": key(
    integer(0, 10_000_000),
    0,
    "maximum requests and stream frames per second and tenant on this node; 0: unlimited",
  ),
  "tenants.bytesPerSecond": key(
    integer(0, 10 ** 12),
    0,
    "maximum body bytes per second and tenant",
  ),
  "addresses.requestsPerSecond": key(
    integer(0, 10_000_000),
    0,
    "maximum requests per second and client address; unsuitable behind a proxy, where clients share one",
  ),
  "addresses.bytesPerSecond": key(
    integer(0, 10 ** 12),
    0,
    "maximum body bytes per second and address",
  ),
  "retention.doneSeconds": key(
    wholeSeconds(1, tenYears),
    day,
    "retention of completed, canceled and expired tasks",
  ),
  "retention.failedSeconds": key(wholeSeconds(1, tenYears), 14 * day, "retention of failed tasks"),
  "defaults.leaseSeconds": key(
    wholeSeconds(constants.leaseSecondsMin, constants.leaseSecondsMax),
    300,
    "default lease duration",
  ),
  "defaults.maxAttempts": key(
    integer(1, constants.maxAttemptsMax),
    5,
    "default number of attempts before a task fails",
    { aliases: ["MAX_ATTEMPTS_DEFAULT"] },
  ),
  "defaults.backoffPolicy": key(
    choice(...backoffPolicies),
    "exp_full_jitter",
    "backoff after a nack without a delay, and after a lease expires",
    { aliases: ["BACKOFF_POLICY"] },
  ),
  "defaults.backoffSeconds": key(seconds(0, day), 5, "delay before the second attempt", {
    aliases: ["BACKOFF_BASE_SECONDS"],
  }),
  "defaults.backoffMaxSeconds": key(seconds(0, day), 900, "maximum backoff", {
    aliases: ["BACKOFF_MAX_SECONDS"],
  }),
  "schedules.zonesFile": key(
    boundedString(pathChars),
    "",
    "time zone database to use instead of the built-in one: data/packed/latest.json of the npm package moment-timezone",
  ),
  "otel.endpoint": key(
    optionalUrl(),
    "",
    "OTLP endpoint for spans and metrics: http://collector:4318; none by default",
  ),
  "otel.protocol": key(
    choice("auto", "grpc", "http/protobuf", "http/json"),
    "auto",
    "auto: grpc for port 4317, else http/protobuf; http/json is treated as http/protobuf",
  ),
  "otel.serviceName": key(
    boundedString(256),
    "",
    "service.name of spans and metrics; default quorumq",
  ),
  "otel.traces": key(boolean(), true, "create spans for tasks whose traces are sampled"),
  "otel.metricsSeconds": key(
    wholeSeconds(0, 3600),
    60,
    "metrics export interval; 0 disables the export",
  ),
  "log.level": key(choice("debug", "info", "warn", "error"), "info", "minimum log level"),
  "log.format": key(choice("json", "text"), "json", "log format; text on a terminal, unless set"),
} as const;

export type ConfigKey = keyof typeof configKeys;

export type ConfigValues = {
  readonly [K in ConfigKey]: (typeof configKeys)[K] extends KeyDefinition<infer T> ? T : never;
};

type GroupOf<K> = K extends `${infer G}.${string}` ? G : never;

/** All keys, nested as in the YAML file: `config.http.port`. */
export type Config = {
  readonly [G in GroupOf<ConfigKey>]: {
    readonly [K in ConfigKey as K extends `${G}.${infer Rest}` ? Rest : never]: ConfigValues[K];
  };
} & { readonly [K in Exclude<ConfigKey, `${string}.${string}`>]: ConfigValues[K] };

/** Keys in the order of the table. */
export const configKeyNames = Object.keys(configKeys) as readonly ConfigKey[];

/** Returns a key's definition, for code that treats all keys alike. */
export function definitionOf(name: ConfigKey): KeyDefinition<unknown> {
  return configKeys[name] as KeyDefinition<unknown>;
}

/** Returns a key's environment variable: QUORUMQ_ and the key in upper snake case. */
export function envName(name: string): string {
  const snake = name.replace(/[A-Z]/g, (letter) => `_${letter}`).replaceAll(".", "_");
  return `QUORUMQ_${snake.toUpperCase()}`;
}
