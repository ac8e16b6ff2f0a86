/**
 * Classifies QUORUMQ_ variables that are not configuration keys. Kubernetes and Docker define some
 * for every service named quorumq, and users define their own. These must be told apart from
 * misspelled keys.
 */

import { isTypo } from "../../common/base/typos.ts";

export type VariableKind =
  /** Defined by Kubernetes or Docker for a service; unrelated to this node. */
  | { readonly kind: "service" }
  /** A misspelling of one of our variables. */
  | { readonly kind: "typo"; readonly meant: string }
  /** Probably another program's. `similar` is one of our variables with the same suffix. */
  | { readonly kind: "other"; readonly similar: string | undefined };

const prefix = "QUORUMQ_";
/** A service's address, as Kubernetes and Docker write it: tcp://10.96.0.12:8080 */
const serviceUrl = /^(tcp|udp|sctp):\/\//;
/** https://kubernetes.io/docs/concepts/services-networking/service/#environment-variables */
const serviceNames = [
  /_SERVICE_HOST$/,
  /_SERVICE_PORT(_[A-Z0-9_]+)?$/,
  /_PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|PORT_START|PORT_END|ADDR))?$/,
  // https://docs.docker.com/engine/network/links/#environment-variables
  /_ENV_/,
];

/** PORT and HOST work without the prefix, so users sometimes add the prefix and misspell them. */
const shortForms = [
  ["PORT", "QUORUMQ_HTTP_PORT"],
  ["HOST", "QUORUMQ_HTTP_HOST"],
] as const;

const webhookCalls = "set it on the webhook queue: quorumq queue set $webhook";
/**
 * codeQ variables that have no effect here, with the reason or the replacement. Names that other
 * programs also use are omitted.
 */
const unusedCodeqVariables: Readonly<Record<string, string>> = {
  PERSISTENCE_PROVIDER: "the store is built in",
  KVROCKS_PASSWORD: "the store is built in",
  LOCAL_ARTIFACTS_DIR: "artifacts are stored with their results",
  IDENTITY_SERVICE_URL: "configure token issuers in auth.issuersFile",
  IDENTITY_SERVICE_API_KEY: "configure token issuers in auth.issuersFile",
  RESULT_WEBHOOK_MAX_ATTEMPTS: `${webhookCalls} --max-attempts`,
  RESULT_WEBHOOK_BASE_BACKOFF_SECONDS: `${webhookCalls} --backoff-seconds`,
  RESULT_WEBHOOK_MAX_BACKOFF_SECONDS: `${webhookCalls} --backoff-max`,
  SUBSCRIPTION_CLEANUP_INTERVAL_SECONDS: "subscriptions expire automatically",
  TRACING_SAMPLE_RATIO: "spans are created for tasks whose traces are sampled",
  RAFT_TOPIC_CATALOG_PROTOCOL: "topics are queue settings, which are replicated",
  RAFT_APPLY_TIMEOUT_SECONDS: "requests have their own timeouts",
  RAFT_LEADER_LEASE_MS: "raft.electionMs sets the leader timeout",
  RAFT_COMMIT_MS: "commits wait only for the disk",
};

/** codeQ persistence providers that are equivalent to the built-in store. */
const builtInProviders = new Set(["", "pebble", "quorumq"]);

/** Returns a warning for each codeQ variable that is set but has no effect. */
export function codeqWarnings(env: Readonly<Record<string, string | undefined>>): string[] {
  return Object.entries(unusedCodeqVariables)
    .filter(([name]) => (env[name] ?? "") !== "" && env[name] !== "false")
    .filter(([name]) => name !== "PERSISTENCE_PROVIDER" || !builtInProviders.has(env[name] ?? ""))
    .map(([name, why]) => `${name}: has no effect here: ${why}`);
}

/**
 * Returns whether Kubernetes or Docker defined the variable for a service or a linked container.
 */
export function isServiceVariable(name: string, value: string): boolean {
  if (serviceUrl.test(value) && name.endsWith("_PORT")) return true;
  if (name.endsWith("_NAME") && /^\/[^/]+\/[^/]+$/.test(value)) return true;
  return serviceNames.some((pattern) => pattern.test(name));
}

/** @param known - all variable names that a node recognizes */
export function classifyVariable(
  name: string,
  value: string,
  known: ReadonlySet<string>,
): VariableKind {
  if (isServiceVariable(name, value)) return { kind: "service" };
  const rest = name.slice(prefix.length);
  for (const [short, meant] of shortForms) {
    if (rest !== short && isTypo(rest, short)) return { kind: "typo", meant };
  }
  let similar: string | undefined;
  for (const meant of known) {
    const expected = meant.slice(prefix.length);
    if (isTypo(rest, expected)) return { kind: "typo", meant };
    if (expected.endsWith(`_${rest}`)) similar ??= meant;
  }
  return { kind: "other", similar };
}
