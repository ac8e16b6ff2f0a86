/**
 * Validation across keys: invalid mode combinations and unsafe settings. Each rule returns error
 * messages that name the keys.
 */

import { join } from "node:path";
import type { AddressRules } from "../../common/platform/webhook-addresses.ts";
import type { Config } from "./keys.ts";
import type { ConfigFiles } from "./sources.ts";
import {
  type Address,
  formatAddress,
  isLoopback,
  isUnspecified,
  type PeerAddress,
} from "./value-types.ts";

/** Well-known placeholder secrets. */
const exampleSecrets = /^(secret|password|change-?me|example|default|test|quorumq)[-_0-9]*$/i;
const secretCharsMin = 16;
const votersMax = 7;

/** Returns one message per violated rule. */
export function validateConfig(
  config: Config,
  files: ConfigFiles,
  origins: Readonly<Record<string, string>>,
): readonly string[] {
  return [
    ...modeRules(config),
    ...memberRules(config, files),
    ...listenerRules(config),
    ...tlsRules(config, files),
    ...webhookRules(config),
    ...webhookSecretRules(config, origins),
    ...secretRules(config),
    ...timingRules(config),
  ];
}

/** Returns the listeners for clients and metrics scrapers. */
export function publicListeners(config: Config): readonly Address[] {
  const metrics = config.metrics.addr === null ? [] : [config.metrics.addr];
  return [config.http, ...config.grpc.addr, ...metrics];
}

/** Returns whether any token or issuer is configured. If not, all requests are allowed. */
export function hasAuthentication(config: Config): boolean {
  const { tokensFile, issuersFile, producerConfig, workerConfig } = config.auth;
  const isFileSet = tokensFile !== "" || issuersFile !== "";
  return isFileSet || producerConfig !== null || workerConfig !== null;
}

/** Returns which private addresses webhooks may call. */
export function addressRulesOf(config: Config): AddressRules {
  return { allow: config.webhooks.allow, allowsLoopback: isLoopbackOnly(config) };
}

export function isLoopbackOnly(config: Config): boolean {
  return publicListeners(config).every((address) => isLoopback(address.host));
}

/** Returns the number of replicas per shard with which the placement table starts. */
export function replicasOf({ replicas, hashRouting }: Config): 1 | 3 | 5 | "all" {
  if (replicas !== "auto") return replicas;
  return hashRouting.enabled ? 1 : "all";
}

function modeRules(config: Config): readonly string[] {
  const { raft, hashRouting, storage } = config;
  const problems: string[] = [];
  if (raft.enabled && hashRouting.enabled) {
    problems.push("raft.enabled, hashRouting.enabled: only one of them can be true");
  }
  if (hashRouting.enabled && storage.numShards > 1) {
    problems.push(
      "storage.numShards: must be 1 with hashRouting.enabled: each node holds one shard",
    );
  }
  if (storage.durability === "interval" && raft.enabled && raft.peers.length > 1) {
    problems.push("storage.durability: interval is only for a group of one voter");
  }
  if (![1, "one", "auto"].includes(config.processes) && hashRouting.enabled) {
    problems.push("processes: must be one or auto with hashRouting.enabled");
  }
  if (config.rejoin && !raft.enabled && !hashRouting.enabled) {
    problems.push("rejoin: only for a member of a cluster");
  }
  if (raft.autoJoin && !raft.enabled && !hashRouting.enabled) {
    problems.push("raft.autoJoin: only for a member of a cluster");
  }
  if (!raft.enabled && config.replicas !== "auto" && config.replicas !== 1) {
    problems.push(
      hashRouting.enabled
        ? 'replicas: a hash-routed cluster starts with 1; change it with "quorumq placement set"'
        : "replicas: more than 1 needs raft.enabled",
    );
  }
  if (config.limits.bodyBytes < config.limits.payloadBytes) {
    problems.push("limits.bodyBytes: must be at least limits.payloadBytes");
  }
  return problems;
}

function memberRules(config: Config, files: ConfigFiles): readonly string[] {
  const { raft, hashRouting } = config;
  const problems: string[] = [];
  if (raft.enabled) {
    problems.push(...selfRules("raft.selfId", raft.selfId, "raft.peers", raft.peers));
    const isFounded = files.exists(join(config.storage.path, "cluster"));
    if (raft.bootstrap && !isFounded) problems.push(...bootstrapRules(config));
  }
  if (hashRouting.enabled) {
    problems.push(
      ...selfRules(
        "hashRouting.selfId",
        hashRouting.selfId,
        "hashRouting.nodes",
        hashRouting.nodes,
      ),
    );
  }
  const members = hashRouting.enabled ? hashRouting.nodes : raft.peers;
  const ids = new Set(members.map((member) => member.id));
  const isDistributed = members.some((member) => !isLoopback(member.host));
  // With `insecure`, only this machine and its containers are expected to reach the ports.
  const redirectsRemoteClients = config.routing === "redirect" && !config.insecure;
  const hosts = [
    ...config.peers.http.map(
      (peer) => [peer.id, new URL(peer.url).hostname, "peers.http"] as const,
    ),
    ...config.peers.grpc.map((peer) => [peer.id, peer.host, "peers.grpc"] as const),
  ];
  for (const [id, host, key] of hosts) {
    if (!ids.has(id)) problems.push(`${key}: ${id} is not one of the nodes`);
    if (isDistributed && isLoopback(host) && redirectsRemoteClients)
      problems.push(`${key}: ${id} at ${host} is unreachable from other machines`);
  }
  const plain = config.peers.http.filter(({ url }) => url.startsWith("http:")).map(({ id }) => id);
  if (isEncrypted(config) && plain.length > 0) {
    problems.push(
      `peers.http: must use https:// for ${plain.join(", ")}, unless tls.mode is optional or off`,
    );
  }
  return problems;
}

function selfRules(
  selfKey: string,
  self: string,
  listKey: string,
  list: readonly PeerAddress[],
): string[] {
  if (self === "") return [`${selfKey}: must be set to this node's name in ${listKey}`];
  if (!list.some((peer) => peer.id === self)) return [`${selfKey}: ${self} is not in ${listKey}`];
  return [];
}

/** Applies only at bootstrap. Afterwards the membership in the log is authoritative. */
function bootstrapRules(config: Config): readonly string[] {
  const { peers, allowEven } = config.raft;
  // With a fixed number of replicas, the number of nodes does not determine that of the voters.
  if (replicasOf(config) !== "all") return [];
  if (peers.length > votersMax)
    return [`raft.peers: at most ${votersMax} nodes can bootstrap a cluster; or set replicas`];
  if (peers.length > 0 && peers.length % 2 === 0 && !allowEven) {
    return ["raft.peers: an even number of nodes; add or remove one, or set raft.allowEven"];
  }
  return [];
}

function listenerRules(config: Config): readonly string[] {
  const { http, grpc, metrics, raft, hashRouting } = config;
  const named: (readonly [string, Address])[] = [["http.port", http]];
  for (const address of grpc.addr) named.push(["grpc.addr", address]);
  if (metrics.addr !== null) named.push(["metrics.addr", metrics.addr]);
  const open = named.filter(([, address]) => !isLoopback(address.host));
  const problems: string[] = [];
  if (open.length > 0 && !hasAuthentication(config) && !config.insecure) {
    const list = open.map(([key, address]) => `${key} ${formatAddress(address)}`).join(", ");
    problems.push(
      `${list}: not loopback and no tokens (auth.tokensFile, auth.issuersFile); configure tokens or set insecure`,
    );
  }
  if (raft.enabled || hashRouting.enabled)
    named.push([peerListenerKey(config), peerListener(config)]);
  for (const [i, [key, address]] of named.entries()) {
    const other = named.slice(0, i).find(([, earlier]) => overlaps(earlier, address));
    if (other !== undefined) problems.push(`${key}: port ${address.port} is taken by ${other[0]}`);
  }
  return problems;
}

function tlsRules(config: Config, files: ConfigFiles): readonly string[] {
  const { tls, raft, hashRouting } = config;
  const isClustered = raft.enabled || hashRouting.enabled;
  if (tls.mode === "off") return [];
  if ((tls.cert === "") !== (tls.key === "")) return ["tls.cert, tls.key: set both or none"];
  if (tls.cert !== "") {
    if (tls.ca !== "") return [];
    if (isClustered)
      return ["tls.ca: must be set in a cluster: nodes verify each other's certificates"];
    return tls.clients === "ignored"
      ? []
      : ["tls.clients: needs tls.ca to verify client certificates"];
  }
  if (tls.mode === "optional") return ["tls.mode: optional needs tls.cert and tls.key"];
  // Encryption protects nothing in insecure mode, and a node that has already run in plaintext may
  // continue to.
  if (config.insecure || !isPlainBeyondLoopback(config) || isFounded(config, files)) return [];
  // An exposed listener without authentication is already reported by `listenerRules`.
  if (!isLoopbackOnly(config) && !hasAuthentication(config)) return [];
  return [
    'tls.cert: must be set for listeners beyond loopback ("quorumq certs" generates test certificates); or set tls: off if a proxy or the network encrypts the traffic',
  ];
}

/** Returns whether a non-loopback listener uses plaintext although `tls.mode` is not off. */
export function isPlainBeyondLoopback(config: Config): boolean {
  const { tls, raft, hashRouting } = config;
  const isClustered = raft.enabled || hashRouting.enabled;
  const nodes = isClustered ? [peerListener(config)] : [];
  const isOpen = [...publicListeners(config), ...nodes].some(({ host }) => !isLoopback(host));
  return isOpen && tls.cert === "" && tls.mode !== "off";
}

/** Returns whether the data directory has been initialized. */
function isFounded({ storage, hashRouting }: Config, files: ConfigFiles): boolean {
  const shards = hashRouting.enabled ? hashRouting.nodes.length : 1;
  const names = Array.from({ length: shards }, (_, shard) => `shard-${shard}`);
  return ["cluster", ...names].some((name) => files.exists(join(storage.path, name)));
}

function overlaps(a: Address, b: Address): boolean {
  if (a.port !== b.port || a.port === 0) return false;
  const isSame = a.host === b.host || (isLoopback(a.host) && isLoopback(b.host));
  return isSame || isUnspecified(a.host) || isUnspecified(b.host);
}

function webhookRules({ webhooks }: Config): readonly string[] {
  if (webhooks.previousSecret === "" || webhooks.secret !== "") return [];
  return ["webhooks.previousSecret: needs webhooks.secret, which replaces it"];
}

/** Text that is evidently meant as an encoded key, and the form that all libraries decode. */
const encodedKey = /^(whsec_.*|[\w+/-]{22,}=*)$/u;
const paddedBase64 = /^(whsec_)?(?=(.{4})+$)[A-Za-z0-9+/]+={0,2}$/u;

/** See findings/standardwebhooks-unpadded-secret.sh. The receivers of codeQ need their secret unchanged. */
function webhookSecretRules(
  { webhooks }: Config,
  origins: Readonly<Record<string, string>>,
): readonly string[] {
  if (origins["webhooks.secret"] === "env WEBHOOK_HMAC_SECRET") return [];
  if (!encodedKey.test(webhooks.secret) || paddedBase64.test(webhooks.secret)) return [];
  return [
    "webhooks.secret: must be standard base64 with padding, or libraries of Standard Webhooks cannot use it; generate it with openssl rand -base64 32, or keep a secret of codeQ in WEBHOOK_HMAC_SECRET",
  ];
}

function secretRules(config: Config): readonly string[] {
  const { raft, hashRouting } = config;
  const isClustered = raft.enabled || hashRouting.enabled;
  const isReachable = isClustered && !isLoopback(peerListener(config).host);
  if (raft.secret !== "" && exampleSecrets.test(raft.secret)) {
    return ["raft.secret: is a well-known example value; generate your own"];
  }
  if (raft.previousSecret !== "" && raft.previousSecret.length < secretCharsMin) {
    return [`raft.previousSecret: must have at least ${secretCharsMin} characters`];
  }
  if (raft.previousSecret !== "" && raft.secret === "") {
    return ["raft.previousSecret: needs raft.secret, which replaces it"];
  }
  // Members bypass all token checks, and without a secret any local process could pose as one.
  const isProtected = isClustered && hasAuthentication(config) && !config.insecure;
  if (!isReachable && !isProtected) return [];
  if (raft.secret === "") {
    return isReachable
      ? [`raft.secret: must be set when ${peerListenerKey(config)} is not loopback`]
      : [
          "raft.secret: must be set, to the same value on all nodes, when tokens are configured: otherwise any local process could pose as a node; see src/docs/operations/tls.md",
        ];
  }
  if (raft.secret.length < secretCharsMin) {
    return [`raft.secret: must have at least ${secretCharsMin} characters`];
  }
  return [];
}

/** Returns the key that configures the peer listener. */
function peerListenerKey({ hashRouting }: Config): string {
  return hashRouting.enabled ? "hashRouting.nodes" : "raft.bindAddr";
}

function timingRules(config: Config): readonly string[] {
  const { heartbeatMs, electionMs } = config.raft;
  if (electionMs > 5 * heartbeatMs) return [];
  return [`raft.electionMs: ${electionMs} must be over 5 × raft.heartbeatMs (${5 * heartbeatMs})`];
}

/** Whether the configuration asks for TLS. */
export function hasTls({ tls }: Config): boolean {
  return tls.mode !== "off" && tls.cert !== "";
}

/** Whether TLS is advertised to clients: not while some clients may not be set up for TLS. */
export function isEncrypted(config: Config): boolean {
  return hasTls(config) && config.tls.mode === "auto";
}

/** Returns the peer listen address. A hash-routed node binds its own entry of the node list. */
export function peerListener({ hashRouting, raft }: Config): Address {
  const own = hashRouting.enabled
    ? hashRouting.nodes.find(({ id }) => id === hashRouting.selfId)
    : undefined;
  return own ?? raft.bindAddr;
}
