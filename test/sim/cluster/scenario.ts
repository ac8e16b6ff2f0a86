/**
 * The parameters derived from a seed: cluster size, machines, network and fault kinds. Each has its
 * own random stream, so adding one leaves the others unchanged.
 */
import { backoffPolicies } from "../../../src/common/base/task/backoff-policies.ts";
import type { Settings } from "../../../src/engine/queue/command.ts";
import type { ReadAhead } from "../../../src/engine/shard/prefetch.ts";
import { Stream } from "../random.ts";
import type { NetProfile } from "./net.ts";

export const faultKinds = [
  "crash", // process kill or power loss
  "crashSoon", // the same a few events later: during a write, a startup or a leadership transfer
  "crashAll", // all processes at once
  "stop", // graceful shutdown and restart
  "sync", // an fsync fails
  "full", // a disk is full
  "stall", // a disk is slow
  "pause", // a machine is paused
  "jump", // a wall clock jumps
  "cut", // one link
  "partition", // many links, in one of several shapes
  "isolateLeader",
  "clog", // a link delivers nothing for a while, and then everything
  "transfer", // leadership is transferred
  "replace", // a removed or lost node is replaced by an empty one
  "resize", // the cluster grows or shrinks by two
  "upgrade", // a node switches between the new and the previous release
] as const;

export type Fault = (typeof faultKinds)[number];

export interface ClusterScenario {
  readonly seed: number;
  readonly initialMembers: number;
  readonly shards: number;
  /** Whether nodes forward requests to the leader instead of redirecting clients. */
  readonly forward: boolean;
  /** Length of the fault phase in virtual ms. Afterwards every task must finish. */
  readonly faultMs: number;
  readonly faultEveryMs: number;
  /** The kinds of faults in this run. */
  readonly faults: ReadonlySet<Fault>;
  /** Whether a minority of nodes stays broken during the drain phase. */
  readonly leavesMinorityBroken: boolean;
  /** Durations of partitions; each partition picks one at random. */
  readonly holdsMs: readonly number[];
  /**
   * Whether the unique-task, fan-out, retry, ordered, steps, batch and keyed workloads run; true for
   * every fourth seed. Extra clients change every event of a run, so each environment uses a remainder that
   * none of its earlier regression seeds has.
   */
  readonly hasScripts: boolean;
  /** Whether the workload of single-shard queues runs; true for every eighth seed. */
  readonly hasSingleShardQueues: boolean;
  /** Whether the workload of waiting claims runs; true for another fourth of the seeds. */
  readonly hasQuietQueues: boolean;
  /** Whether new leaders are asked for overlapping membership changes; true for every 32nd seed. */
  readonly hasMemberUpdates: boolean;
  /**
   * Whether clients are rare and the features' workloads start only near the end, so that faults
   * hit quiescent groups; true for every eighth seed.
   */
  readonly isMostlyIdle: boolean;
  readonly clientEveryMs: number;
  readonly readEveryMs: number;
  readonly leaseMs: number;
  /** Maximum wait of a claim, and maximum delay of a task. */
  readonly claimWaitMs: number;
  readonly delayMaxMs: number;
  /**
   * Each node picks one of these values. With a small log, a lagging replica needs a snapshot. With
   * different values, the next leader may still have entries that another node compacted.
   */
  readonly logKeepBytes: readonly number[];
  readonly net: NetProfile;
  /** Clocks that are wrong from the start until they are corrected: the first node's, or all. */
  readonly wrongClocks: { readonly nodes: "one" | "all"; readonly byMs: number } | null;
  readonly clocks: {
    /** Maximum clock drift as a fraction, and maximum initial wall-clock offset in ms. */
    readonly rate: number;
    readonly offsetMs: number;
  };
  /** How often the simulation checks whether a phase is over, ms. */
  readonly pollEveryMs: number;
  /**
   * Replica states are compared at log indexes that are multiples of this. The cost is proportional
   * to the size of the state.
   */
  readonly compareEvery: number;
  readonly readAhead: ReadAhead;
  readonly settings: Settings;
}

/** Faults that are enabled more often, because they lead to many different situations. */
const frequentFaults: ReadonlySet<Fault> = new Set<Fault>(["crash", "partition", "isolateLeader"]);

const longMs = 100 * 86_400_000;
const largeLogBytes = 64 * 1024 * 1024;

/** Draws a scenario; each kind of fault is switched on or off independently. */
export function clusterScenario(seed: number): ClusterScenario {
  const stream = (what: string) => new Stream(seed, `cluster ${what}`);
  const pick = <T>(what: string, list: readonly T[]) => stream(what).pick(list);
  const probability = pick("share", [0.2, 0.4, 0.6]);
  const faults = new Set(
    faultKinds.filter((kind) => stream(kind).chance(frequentFaults.has(kind) ? 0.6 : probability)),
  );
  if (faults.size === 0) faults.add("crash");
  const isMostlyIdle = seed % 8 === 6;
  return {
    seed,
    isMostlyIdle,
    initialMembers: pick("founders", [3, 3, 3, 3, 5, 5, 1]),
    shards: pick("shards", [1, 1, 1, 2, 2, 4]),
    forward: pick("forward", [true, false]),
    faultMs: stream("faultMs").between(4_000, 15_000) * (isMostlyIdle ? 3 : 1),
    faultEveryMs: isMostlyIdle ? 1_000 : pick("faultEvery", [100, 200, 400, 1_000]),
    faults,
    leavesMinorityBroken: pick("broken", [true, false]),
    // Some of these are shorter than the silence timeout.
    holdsMs: [100, 300, 900, 2_500],
    clientEveryMs: isMostlyIdle ? 5_000 : pick("clientEvery", [20, 60, 200]),
    hasScripts: seed % 4 === 3,
    hasSingleShardQueues: seed % 16 === 1 || seed % 16 === 5,
    hasQuietQueues: seed % 4 === 0,
    hasMemberUpdates: seed % 32 === 21,
    // A linearizable read sends heartbeats, so frequent ones hide faults of quiescent groups.
    readEveryMs: isMostlyIdle ? pick("readEvery", [60, 5_000]) : 60,
    leaseMs: 2_000,
    claimWaitMs: 500,
    delayMaxMs: 3_000,
    pollEveryMs: 10,
    compareEvery: 32,
    logKeepBytes: pick("logKeep", [[0], [2_000], [20_000], [largeLogBytes], [0, largeLogBytes]]),
    net: {
      ...pick("delay", [
        { minUs: 100, meanUs: 200 },
        { minUs: 500, meanUs: 5_000 },
        { minUs: 5_000, meanUs: 20_000 },
      ]),
      bytesPerUs: pick("bandwidth", [0.1, 10, 100]),
      silenceUs: pick("silence", [600_000, 2_000_000]),
      datagrams: pick("datagrams", [
        null,
        null,
        null,
        { lost: 0.02, repeated: 0.5, reordered: 0.3 },
        { lost: 0.1, repeated: 0.2, reordered: 0.5 },
      ]),
    },
    wrongClocks: pick("wrongClocks", [
      ...new Array<null>(8).fill(null),
      { nodes: "one", byMs: 86_400_000 },
      { nodes: "one", byMs: -3_600_000 },
      { nodes: "all", byMs: 28_800_000 },
      { nodes: "all", byMs: -3_600_000 },
    ] as const),
    clocks: pick("clocks", [
      { rate: 0.0005, offsetMs: 1 },
      { rate: 0.0005, offsetMs: 1 },
      { rate: 0.05, offsetMs: 1 },
      { rate: 0.0005, offsetMs: 5_000 },
    ]),
    readAhead: pick("readAhead", [
      { dueRows: 1, readyRows: 1 },
      { dueRows: 512, readyRows: 512 },
    ]),
    settings: {
      backoffPolicy: pick("policy", backoffPolicies),
      backoffBaseMs: pick("backoff", [10, 300]),
      backoffMaxMs: 2_000,
      // Longer than any jump of a wall clock.
      doneRetentionMs: longMs,
      failedRetentionMs: longMs,
    },
  };
}

/**
 * Draws a long-running scenario: minutes without faults, long partitions, and long leases and
 * delays.
 */
export function longScenario(seed: number): ClusterScenario {
  const stream = (what: string) => new Stream(seed, `long ${what}`);
  const pick = <T>(what: string, list: readonly T[]) => stream(what).pick(list);
  return {
    ...clusterScenario(seed),
    isMostlyIdle: false,
    shards: pick("shards", [1, 1, 2]),
    faultMs: stream("faultMs").between(600_000, 1_200_000),
    faultEveryMs: pick("faultEvery", [5_000, 15_000, 60_000]),
    holdsMs: [900, 2_500, 12_000, 60_000],
    clientEveryMs: pick("clientEvery", [2_000, 8_000, 20_000]),
    hasScripts: seed % 4 === 1,
    hasSingleShardQueues: false,
    hasQuietQueues: false,
    hasMemberUpdates: false,
    readEveryMs: 1_000,
    leaseMs: 15_000,
    claimWaitMs: 2_500,
    delayMaxMs: 20_000,
    pollEveryMs: 100,
    compareEvery: 1024,
  };
}

/** The interval between Raft ticks on every node, in ms. */
export const raftTickMs = 50;

/** The true time at the start of a run, in ms. */
export const epochMs = 1_800_000_000_000;

/** Returns whether a single clock is far ahead, in groups that always have another voter. */
export function hasOnlyOneClockAhead(scenario: ClusterScenario): boolean {
  const { wrongClocks, faults, initialMembers } = scenario;
  const isOutvoted = initialMembers >= 3 && !faults.has("resize") && !faults.has("jump");
  return isOutvoted && wrongClocks?.nodes === "one" && wrongClocks.byMs > 0;
}
