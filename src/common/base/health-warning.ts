/** The kinds of warning that name a tenant's queue or pool. */
const queueKinds = [
  "hung_worker",
  "blocked_keys",
  "lost_leases",
  "missing_limit",
  "failing_webhooks",
  "late_schedule",
  "full_pool",
  "full_quota",
  "blocked_schedule",
  "unapplied_definition",
] as const;

/** The kinds of warning about shards that lack their intended margin. */
const marginKinds = ["no_quorum", "under_replicated", "zone_majority"] as const;

export const healthWarningKinds = [
  "little_space",
  "low_memory",
  "connection_limit",
  "slow_disk",
  "slow_node",
  "unreachable_node",
  "wrong_clock",
  "foreign_cluster",
  "diverged_replica",
  "unlisted_store",
  "clock_set_back",
  ...queueKinds,
  "undelivered_settings",
  "expiring_certificate",
  "unreachable_issuer",
  ...marginKinds,
  "dead_node",
  "stuck_move",
] as const;

/** The problems that a node can report while it is still serving. */
export type HealthWarningKind = (typeof healthWarningKinds)[number];

/**
 * Returns whether the warning names a tenant's queue or pool, and so is shown only to callers with
 * access to it.
 */
export function isQueueWarning({ kind }: HealthWarning): boolean {
  return queueKinds.some((one) => one === kind);
}

/** Returns whether a warning or a problem of the placement is about the margins of shards. */
export function isAboutMargins({ kind }: { readonly kind: string }): boolean {
  return marginKinds.some((one) => one === kind);
}

/**
 * Returns whether a tenant's admin may see a warning. One that names a queue requires access to it.
 * @param allowed - the queues of the token; null for all
 */
export function isWarningVisible(
  warning: HealthWarning,
  tenant: string,
  allowed: ReadonlySet<string> | null,
): boolean {
  if (!isQueueWarning(warning)) return true;
  const { about } = warning;
  const isOwn = about.startsWith(`${tenant}/`);
  return isOwn && allowed?.has(about.slice(tenant.length + 1)) !== false;
}

export interface HealthWarning {
  readonly kind: HealthWarningKind;
  /** The subject: this node, another node, or "tenant/queue". */
  readonly about: string;
  /** A message for the operator, including the next step. */
  readonly text: string;
}

/** Describes the limits that a queue names but that do not exist. */
export function missingLimitsText(queue: string, limits: readonly string[]): string {
  const fault = `no limit is named ${limits.join(" or ")}, so the queue runs without it`;
  return `queue ${queue}: ${fault}: create the limit (quorumq limit set), or correct the queue's limits`;
}
