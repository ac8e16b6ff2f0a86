/** Safety checks on the responses that clients receive, and on the state of replicas. */
import type { ShardId } from "../../../src/common/base/brand.ts";
import { shardOfTaskId } from "../../../src/common/base/task/id.ts";
import { exportRows } from "../../../src/engine/queue/invariants.ts";
import { prefixes } from "../../../src/engine/queue/state/keys.ts";
import { NO_ONE } from "../../../src/engine/raft/types.ts";
import { decodeStateRow, stateKey } from "../../../src/engine/shard/checkpoint.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { readRecord } from "../../../src/engine/storage/record.ts";
import { moduleRegistry } from "../../../src/server/node/features.ts";
import { valuesOf } from "../checkers/state.ts";
import { must } from "../violation.ts";
import { nextLevel, nextRegistry } from "./next-release.ts";
import { type ClusterScenario, hasOnlyOneClockAhead } from "./scenario.ts";
import type { SimNode } from "./sim-node.ts";

/** A task as a worker received it. */
export interface Lease {
  readonly attempts: number;
  /** When the worker sent the claim. */
  readonly calledUs: number;
  readonly leaseMs: number;
  readonly respondedUs: number;
}

export class Checks {
  memberChanges = 0;
  private readonly nowUs: () => number;
  /** Whether a majority of the wall clocks is accurate when a process starts. */
  private readonly hasAccurateWallClocks: boolean;
  /** Fraction by which leader time may run fast, including slewing towards the wall clock. */
  private readonly rate: number;
  /** Maximum drift of a machine's clock, as a fraction. */
  private readonly drift: number;
  private readonly trace: (line: string) => void;
  /** Ids of acknowledged tasks, by idempotency key. */
  readonly created = new Map<string, string>();
  /** Tasks with an acknowledged completion, and the token of that completion. */
  readonly settled = new Map<string, number>();
  /** The leases of each task, by task id and lease token. */
  private readonly leases = new Map<string, Map<number, Lease>>();
  private readonly returned = new Set<string>();
  private readonly keyOfId = new Map<string, string>();

  constructor(scenario: ClusterScenario, trace: (line: string) => void, nowUs: () => number) {
    const { faults, clocks, wrongClocks } = scenario;
    const isOutvoted = wrongClocks === null || hasOnlyOneClockAhead(scenario);
    this.trace = trace;
    this.nowUs = nowUs;
    this.drift = clocks.rate;
    this.rate = 0.005 + clocks.rate;
    this.hasAccurateWallClocks =
      clocks.offsetMs <= 1 && clocks.rate < 0.01 && !faults.has("jump") && isOutvoted;
  }

  /** Records that a replica's role or leader changed. */
  role(node: SimNode, shard: LiveShard): void {
    const { role, term, leaderId } = shard.consensus.raft;
    if (role === "follower" && leaderId !== NO_ONE) this.timeSynced.add(shard);
    const hasWallOnly = role === "leader" && !this.timeSynced.has(shard);
    if (hasWallOnly && !this.hasAccurateWallClocks) this.jumpsUs.push(this.nowUs());
    this.trace(`${node.name}/${shard.id} ${role} ${term} of ${leaderId}`);
  }

  private readonly memberships = new Map<ShardId, string>();

  /** Records that a replica's membership changed. */
  members(node: SimNode, shard: LiveShard): void {
    const { voters, votersOutgoing, learners } = shard.consensus.raft.membership;
    const text = `${voters} (${votersOutgoing}) ${learners}`;
    this.trace(`${node.name}/${shard.id} members ${text}`);
    if (!shard.leads || this.memberships.get(shard.id) === text) return;
    this.memberships.set(shard.id, text);
    this.memberChanges++;
  }

  // Time

  /** Replicas that have learned a leader's time since they started. */
  private readonly timeSynced = new WeakSet<LiveShard>();
  /** Times at which leader time may have jumped from one wall clock to another. */
  private readonly jumpsUs: number[] = [];
  /** The time of the first create and the requested delay, by idempotency key. */
  private readonly creates = new Map<
    string,
    { readonly fromUs: number; readonly delayMs: number }
  >();

  /**
   * Records that a create is sent. Only the first call for a key counts, because a retry does not
   * change the due time.
   */
  createSent(key: string, fromUs: number, delayMs: number): void {
    if (!this.creates.has(key)) this.creates.set(key, { fromUs, delayMs });
  }

  /** Returns whether `ms` of leader time can have passed between `fromUs` and `toUs`. */
  private canHavePassed(ms: number, fromUs: number, toUs: number): boolean {
    // A leader that starts from its own wall clock may be ahead of its predecessor. One that
    // continues from the time it received uses its own clock for up to four seconds.
    const aheadMs =
      4 + 8_000 * this.drift + (this.hasAccurateWallClocks ? (2 * this.drift * toUs) / 1000 : 0);
    const minUs = Math.max(0, ms * (1 - this.rate) - aheadMs) * 1000;
    return toUs >= fromUs + minUs || this.jumpsUs.some((at) => at >= fromUs && at <= toUs);
  }

  /** Returns whether the task is known to have been claimed with a newer token. */
  isStale(id: string, token: number): boolean {
    for (const other of this.leases.get(id)?.keys() ?? []) if (other > token) return true;
    return false;
  }

  acknowledged(key: string, id: string): void {
    const known = this.created.get(key) ?? id;
    must(known === id, "one task per key", key, known, id);
    const other = this.keyOfId.get(id) ?? key;
    must(other === key, "one key per task", id, other, key);
    this.created.set(key, id);
    this.keyOfId.set(id, key);
  }

  /** Checks a task that a worker received. */
  delivered(id: string, payload: string, token: number, lease: Lease): void {
    const { fromUs, delayMs } = this.creates.get(payload) ?? { fromUs: Infinity, delayMs: 0 };
    const isDue = this.canHavePassed(delayMs, fromUs, lease.respondedUs);
    must(isDue, "no task is delivered before it is due", id, payload, fromUs, delayMs);
    // The response to an old claim may arrive late. Only a claim after the settled one is an error.
    const settled = this.settled.get(id) ?? Number.POSITIVE_INFINITY;
    must(token <= settled, "no claim after an acknowledged settle", id, token, settled);
    const key = this.keyOfId.get(id) ?? payload;
    must(key === payload, "the payload is unchanged", id, key, payload);
    const leases = this.leases.get(id) ?? new Map<number, Lease>();
    must(!leases.has(token), "lease tokens are unique", id, token);
    for (const [other, known] of leases) {
      const isOlder = other < token;
      const increases = isOlder === known.attempts < lease.attempts;
      must(increases, "tokens and attempts increase together", id, other, token);
      const [first, next] = isOlder ? [known, lease] : [lease, known];
      const hasExpired =
        this.returned.has(`${id} ${Math.min(other, token)}`) ||
        this.canHavePassed(first.leaseMs, first.calledUs, next.respondedUs);
      must(hasExpired, "a lease is exclusive until it expires", id, other, token, first.calledUs);
    }
    this.leases.set(id, leases.set(token, lease));
  }

  /** Records that a worker sent a nack, which may end the lease early. */
  returnsTask(id: string, token: number): void {
    this.returned.add(`${id} ${token}`);
  }
}

/**
 * Checks that a node's replicas find the task of every acknowledged idempotency key.
 * @param created - see `Checks.created`
 */
export function recognizesKeys(node: SimNode, created: ReadonlyMap<string, string>): void {
  for (const [key, text] of created) {
    const id = Buffer.from(text.replaceAll("-", ""), "hex");
    const replica = node.shards[shardOfTaskId(id, 0, node.shards.length)];
    const queue = replica?.queueOf("t", id.toString("latin1"));
    must(queue === "q", "an acknowledged key is recognized", node.name, key, queue);
  }
}

const ownPrefixes: ReadonlySet<string> = new Set<string>([prefixes.log, prefixes.meta]);
const stateRow = stateKey.toString("latin1");

type ReplicaHolder = Pick<SimNode, "name" | "shards" | "disk" | "storePath">;

interface Rows {
  readonly name: string;
  /** Formatted keys and values, in key order. */
  readonly rows: readonly string[];
}

/** Returns the rows of a stopped shard, excluding the log and replica-local rows. */
function storedRows(node: SimNode, shard: ShardId): Rows & { readonly applied: number } {
  const { rows } = node.disk.store(node.storePath(shard));
  const texts: string[] = [];
  for (let i = 0; i < rows.size; i++) {
    const key = rows.keyAt(i);
    if (!ownPrefixes.has(key.slice(0, 1))) texts.push(rowText(key, rows.get(key) as Buffer));
  }
  const state = readRecord(stateKey, rows.get(stateRow) as Buffer);
  const appliedIndex = decodeStateRow(nextRegistry.createState(false), state, nextLevel).index;
  return { name: node.name, rows: texts, applied: appliedIndex };
}

/** Returns the rows of a running replica as a checkpoint would write them. */
function liveRows(node: ReplicaHolder, shard: ShardId): Rows {
  const { state } = node.shards[shard] as LiveShard;
  const stored = valuesOf(node.disk.store(node.storePath(shard)).rows);
  const rows = [...exportRows(state, stored, moduleRegistry)].map(([key, value]) =>
    rowText(key, value),
  );
  return { name: node.name, rows: rows.sort() };
}

function rowText(key: string, value: Uint8Array): string {
  return `${Buffer.from(key, "latin1").toString("hex")}=${Buffer.from(value).toString("hex")}`;
}

/** Checks that replicas that applied the same log have the same state. */
export function sameStates(nodes: readonly ReplicaHolder[], shard: ShardId): void {
  const [first, ...others] = nodes.map((node) => liveRows(node, shard));
  for (const other of others) same(first as Rows, other);
}

/** Compares the rows on disk of replicas that stopped at the same index. */
export function sameRows(nodes: readonly SimNode[], shard: ShardId): void {
  const byIndex = new Map<number, Rows>();
  for (const node of nodes) {
    const found = storedRows(node, shard);
    const known = byIndex.get(found.applied);
    if (known) same(known, found);
    else byIndex.set(found.applied, found);
  }
}

function same(first: Rows, other: Rows): void {
  const at = first.rows.findIndex((row, i) => row !== other.rows[i]);
  must(
    at < 0 && other.rows.length === first.rows.length,
    "replicas hold the same rows",
    `${first.name} ${first.rows.length}, ${other.name} ${other.rows.length}`,
    first.rows[at]?.slice(0, 120),
    other.rows[at]?.slice(0, 120),
  );
}
