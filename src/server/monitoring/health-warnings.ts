/**
 * Health checks for problems that do not stop a node from serving: a slow or full disk, a slow
 * peer, a skewed clock, and hung or crashing workers. The log, the metrics and `quorumq status`
 * report the same warnings, each with the next step.
 */

import { formatAge } from "../../common/base/age.ts";
import { constants, MiB } from "../../common/base/constants/index.ts";
import { type HealthWarning, missingLimitsText } from "../../common/base/health-warning.ts";
import { formatTime } from "../../common/base/rfc3339.ts";
import type { CertificateValidity } from "../../common/platform/tls.ts";
import { changesAfter } from "../../engine/queue/commands/settings-log.ts";
import type { QueueActivity, Shard } from "../../engine/shard/shard-port.ts";
import type { FreeSpace } from "../../engine/storage/free-space.ts";
import type { UnreachablePeer } from "../../engine/transport/transport.ts";

/** Threshold for the mean fsync latency: five times that of a good disk under load. */
const slowSyncMs = 50;
/** Threshold for a peer's response time in excess of its best. Clients notice anything higher. */
const slowResponseMs = 25;
/**
 * A slow peer must also be this many times slower than the fastest, since a busy machine slows all
 * its nodes.
 */
const slowFactor = 4;
/** Time without a connection after which a peer is reported. */
const unreachableMs = 10_000;
/** Free space is low below this multiple of the reserve. */
const lowSpaceFactor = 1.5;
/** Minimum age of a lease that counts as hung, however short the queue's tasks are. */
const hungMinMs = 60_000;
/** The same for a queue with too few results to know its usual duration. */
const hungUnknownMs = 900_000;
/**
 * Expired leases per queue that are tolerated within a few minutes, as when a worker or two are
 * killed.
 */
const expiredLeasesMax = 5;
/** Age at which a change of settings should have reached every shard. */
const undeliveredMs = 10_000;
/** Time before a certificate's expiry from which it is reported: a week. */
const certificateWarningMs = 7 * 86_400_000;
/** Results needed to estimate how long a queue's tasks take. */
const knownResults = 10;
/** The most queues that are reported for a missing limit, since thousands may share one. */
const missingLimitQueuesMax = 100;

/** Checks the number and mean latency of the synced writes since the last poll. */
export function findSlowDisk(
  node: string,
  { count, meanMs }: { readonly count: number; readonly meanMs: number },
): HealthWarning[] {
  if (count === 0 || meanMs <= slowSyncMs) return [];
  const took = `a synced write takes ${Math.round(meanMs)} ms on average`;
  const text = `node ${node}: slow disk: ${took}: check for other processes using it, a throttled volume or a failing disk (quorumq doctor)`;
  return [{ kind: "slow_disk", about: node, text }];
}

/** Warns before creates are rejected, at the same threshold as the alert rule. */
export function findLowSpace(node: string, space: FreeSpace | null): HealthWarning[] {
  if (space === null || space.freeBytes >= lowSpaceFactor * space.reserveBytes) return [];
  const [free, reserve] = [space.freeBytes, space.reserveBytes].map((n) => Math.floor(n / MiB));
  const rule = `below ${reserve} MiB it rejects new tasks`;
  const text = `node ${node}: its disk has ${free} MiB left, and ${rule}: enlarge the disk, or remove other files, finished tasks or unneeded queues`;
  return [{ kind: "little_space", about: node, text }];
}

/** @param delays - each peer's response time in excess of its best, in ms */
export function findSlowNodes(delays: ReadonlyMap<string, number>): HealthWarning[] {
  const found: HealthWarning[] = [];
  for (const [node, delayMs] of delays) {
    const others = [...delays].filter(([other]) => other !== node).map(([, ms]) => ms);
    if (others.length === 0 || delayMs <= slowResponseMs) continue;
    if (delayMs <= slowFactor * Math.min(...others)) continue;
    const text = `node ${node}: slower than the others: check its CPU limit and the other processes on its machine`;
    found.push({ kind: "slow_node", about: node, text });
  }
  return found;
}

/** Finds the peers that have been unreachable for longer than a restart usually takes. */
export function findUnreachableNodes(
  node: string,
  peers: readonly UnreachablePeer[],
): HealthWarning[] {
  return peers
    .filter(({ forMs }) => forMs >= unreachableMs)
    .map(({ nodeId, addresses, reason, rejectsUs }) => {
      if (rejectsUs) {
        const text = `node ${node}: ${nodeId} does not list it as a member: add it with quorumq member add ${node} --raft <address>, or stop it`;
        return { kind: "unreachable_node", about: nodeId, text };
      }
      const fault = `cannot reach ${nodeId} at ${addresses.join(" or ")} (${reason || "no response"})`;
      const text = `node ${node}: ${fault}: start ${nodeId} or check the network; if it has moved, correct raft.peers or run quorumq member update ${nodeId} --raft <address>`;
      return { kind: "unreachable_node", about: nodeId, text };
    });
}

/**
 * Finds the clocks that deviate from the median.
 * @param ahead - how far each peer's clock is ahead of this node's, in ms
 */
export function findWrongClocks(node: string, ahead: ReadonlyMap<string, number>): HealthWarning[] {
  const all = [[node, 0] as const, ...ahead];
  const sorted = all.map(([, ms]) => ms).sort((a, b) => a - b);
  const usualMs = sorted[(sorted.length - 1) >> 1] ?? 0;
  const found: HealthWarning[] = [];
  for (const [about, ms] of all) {
    const offMs = ms - usualMs;
    if (Math.abs(offMs) <= constants.clockToleranceMs) continue;
    const off = `${formatAge(Math.abs(offMs))} ${offMs > 0 ? "ahead of" : "behind"} the other nodes'`;
    const text = `node ${about}: its clock is ${off}: synchronize it (chrony or systemd-timesyncd)`;
    found.push({ kind: "wrong_clock", about, text });
  }
  return found;
}

/** Reports that the wall time of a shard that this node leads is before an earlier write. */
export function findClockSetBack(
  node: string,
  shards: readonly Pick<Shard, "leads" | "now" | "state">[],
): HealthWarning[] {
  const [furthest] = shards
    .filter(({ leads }) => leads)
    .map((shard) => {
      const { setBackFromMs, offsetMs } = shard.state.wall;
      return { setBackFromMs, byMs: setBackFromMs - shard.now() - offsetMs };
    })
    .sort((a, b) => b.byMs - a.byMs);
  if (!furthest || furthest.byMs <= 0) return [];
  const before = `the clock is ${formatAge(furthest.byMs)} before an earlier write (${formatTime(furthest.setBackFromMs)})`;
  const text = `node ${node}: ${before}, and schedules skip the times that have already run: if the clock is wrong, set it; if it is right, run quorumq clock repair`;
  return [{ kind: "clock_set_back", about: node, text }];
}

interface QueueLeases {
  readonly tenant: string;
  readonly queue: string;
  /** The longest time for which a lease has been held without a report of progress. */
  readonly ageMs: number;
  /** Number of results so far, and the longest processing time among them. */
  readonly results: number;
  readonly longestMs: number;
}

export function findHungWorker(leases: QueueLeases): HealthWarning[] {
  const { tenant, queue, ageMs, results, longestMs } = leases;
  if (ageMs <= Math.max(results < knownResults ? hungUnknownMs : hungMinMs, 2 * longestMs))
    return [];
  const held = `a worker has held a task for ${Math.floor(ageMs / 60_000)} min, far longer than usual, without reporting progress`;
  const text = `queue ${queue}: ${held}: quorumq task list --queue ${queue} --state leased names the worker; a task that is merely long should report progress or log lines`;
  return [{ kind: "hung_worker", about: `${tenant}/${queue}`, text }];
}

/** @param recent - number of leases that expired in the last few minutes */
export function findLostLeases(tenant: string, queue: string, recent: number): HealthWarning[] {
  if (recent <= expiredLeasesMax) return [];
  const lost = `${Math.round(recent)} leases expired in the last few minutes: its workers are crashing, being killed or blocking`;
  const text = `queue ${queue}: ${lost}: check their logs and the affected tasks (quorumq task list --queue ${queue} --text LEASE_EXPIRED)`;
  return [{ kind: "lost_leases", about: `${tenant}/${queue}`, text }];
}

/** Finds the queues that name a limit that does not exist. Every shard has the same ones. */
export function findMissingLimits(shard: Pick<Shard, "state"> | undefined): HealthWarning[] {
  const byQueue = new Map<string, { queue: string; limits: string[] }>();
  for (const { queue, limit } of shard?.state.limiters.missingLimits() ?? []) {
    const about = `${queue.tenant.name}/${queue.name}`;
    if (!byQueue.has(about) && byQueue.size === missingLimitQueuesMax) break;
    byQueue.set(about, {
      queue: queue.name,
      limits: [...(byQueue.get(about)?.limits ?? []), limit],
    });
  }
  return [...byQueue].map(([about, { queue, limits }]) => {
    return { kind: "missing_limit", about, text: missingLimitsText(queue, limits.sort()) };
  });
}

/** Finds changes of settings that shard 0 has not been able to deliver to every other shard. */
export function findUndeliveredSettings(
  shard: Pick<Shard, "leads" | "state" | "now">,
): HealthWarning[] {
  const [oldest] = shard.leads ? changesAfter(shard.state, 0, shard.now()) : [];
  if (oldest === undefined || oldest.ageMs < undeliveredMs) return [];
  const text = `a change of queue settings or limits has not reached every shard for ${formatAge(oldest.ageMs)}, so some tasks still follow the old ones: check that every shard has a leader and disk space`;
  return [{ kind: "undelivered_settings", about: "settings", text }];
}

/**
 * Warns a week before a certificate expires, or in the last fifth of a shorter one's validity. Tools
 * that renew certificates do so earlier.
 */
export function findExpiringCertificate(
  node: string,
  { fromMs, untilMs }: CertificateValidity,
  nowMs: number,
): HealthWarning[] {
  const leftMs = untilMs - nowMs;
  if (leftMs > Math.min(certificateWarningMs, (untilMs - fromMs) / 5)) return [];
  const state = leftMs > 0 ? `expires in ${formatAge(leftMs)}` : "has expired";
  const text = `node ${node}: its TLS certificate ${state}: replace the files of tls.cert and tls.key, which the node reloads`;
  return [{ kind: "expiring_certificate", about: node, text }];
}

/** Merges the warnings of a node's processes and removes duplicates. */
export function mergeWarnings(
  sources: readonly { readonly warnings: readonly HealthWarning[] }[],
): HealthWarning[] {
  const all = sources.flatMap(({ warnings }) => warnings);
  return [...new Map(all.map((warning) => [keyOf(warning), warning])).values()];
}

function keyOf({ kind, about }: HealthWarning): string {
  return `${kind} ${about}`;
}

/** Debounces warnings. */
export class WarningDebouncer {
  private readonly seen = new Map<
    string,
    { warning: HealthWarning; score: number; isActive: boolean }
  >();

  private readonly polls: number;

  /** @param polls - for how many a condition must hold to raise a warning, and be absent to clear it */
  constructor(polls = 6) {
    this.polls = polls;
  }

  get current(): readonly HealthWarning[] {
    return [...this.seen.values()].filter(({ isActive }) => isActive).map(({ warning }) => warning);
  }

  /**
   * Records the conditions found by one poll. Returns the warnings that were raised and cleared.
   */
  update(found: readonly HealthWarning[]): {
    raised: readonly HealthWarning[];
    cleared: readonly HealthWarning[];
  } {
    const raised: HealthWarning[] = [];
    const cleared: HealthWarning[] = [];
    const now = new Map(found.map((warning) => [keyOf(warning), warning]));
    for (const [key, warning] of now) {
      if (!this.seen.has(key)) this.seen.set(key, { warning, score: 0, isActive: false });
    }
    for (const [key, entry] of this.seen) {
      const warning = now.get(key);
      if (warning) entry.warning = warning;
      // One successful fetch of an issuer's keys is conclusive, unlike one good measurement.
      else if (entry.warning.kind === "unreachable_issuer") entry.score = 0;
      entry.score = Math.min(this.polls, entry.score + (warning ? 1 : -1));
      if (entry.score === this.polls && !entry.isActive) {
        entry.isActive = true;
        raised.push(entry.warning);
      }
      if (entry.score > 0) continue;
      this.seen.delete(key);
      if (entry.isActive) cleared.push(entry.warning);
    }
    return { raised, cleared };
  }
}

/** Time constant of the exponential decay of expired lease counts. */
const decayMs = 180_000;

/** Counts recently expired leases per queue, a sign of crashing workers. */
export class ExpiredLeaseCounter {
  private readonly decay: number;
  private readonly queues = new WeakMap<QueueActivity, { count: number; recent: number }>();

  /** @param pollMs - interval between two samples of a queue */
  constructor(pollMs: number) {
    this.decay = Math.exp(-pollMs / decayMs);
  }

  /**
   * Returns the decayed count of recently expired leases. Those before the first sample are
   * ignored.
   */
  sample(activity: QueueActivity): number {
    const count = activity.count("lease_expired");
    const known = this.queues.get(activity);
    if (!known) {
      this.queues.set(activity, { count, recent: 0 });
      return 0;
    }
    known.recent = known.recent * this.decay + count - known.count;
    known.count = count;
    return known.recent;
  }
}
