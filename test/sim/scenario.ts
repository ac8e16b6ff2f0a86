/**
 * The parameters derived from a seed: fault kinds, fault frequency, and node and client settings.
 * Each fault kind is enabled independently (swarm testing), so some runs have only one.
 */
import type { constants } from "../../src/common/base/constants/index.ts";
import { backoffPolicies } from "../../src/common/base/task/backoff-policies.ts";
import type { Settings } from "../../src/engine/queue/command.ts";
import type { ReadAhead } from "../../src/engine/shard/prefetch.ts";
import type { ClientScenario } from "./environment.ts";
import { Stream } from "./random.ts";

export const faultKinds = [
  "kill", // the process is killed between two events
  "power", // power loss: unsynced data may be lost
  "restart", // graceful shutdown and restart
  "sync", // an fsync fails
  "full", // the disk is full
  "jump", // the wall clock jumps
  "pause", // the process is paused
  "stall", // the disk is slow
] as const;

export type FaultKind = (typeof faultKinds)[number];

export interface Scenario extends ClientScenario {
  /** Length of the fault phase in virtual ms. Afterwards every task must finish. */
  readonly faultMs: number;
  readonly faults: readonly FaultKind[];
  /** Mean virtual ms between faults. */
  readonly faultEveryMs: number;
  /** Corruption injected at the end of the run. The node must then fail to start. */
  readonly damage: "none" | "log" | "table" | "tail";
  readonly durability:
    | { readonly kind: "always" }
    | { readonly kind: "interval"; readonly ms: number };
  readonly readAhead: ReadAhead;
  readonly clockRate: number;
  /** Mean duration of a disk operation, µs. */
  readonly diskUs: number;
  /** Constants that this run lowers, so that it reaches them. */
  readonly limits: ConstantOverrides;
}

export type ConstantOverrides = { readonly [Name in keyof typeof constants]?: number };

/** Longer than the sum of all clock jumps. */
const tenYearsMs = 10 * 365 * 86_400_000;

export function createScenario(seed: number): Scenario {
  const random = new Stream(seed, "scenario");
  const probability = random.pick([0.15, 0.4, 0.7]);
  const interval = random.chance(0.25);
  const lowered = limitsOf(random);
  const blockTasks = lowered.blockTasks ?? 256;
  const limits = { ...lowered, ...blockLimitsOf(new Stream(seed, "blocks"), blockTasks) };
  return {
    seed,
    faultMs: random.between(1_500, 8_000),
    faults: faultKinds.filter(() => random.chance(probability)),
    faultEveryMs: random.pick([150, 400, 1_200]),
    damage: random.pick(["none", "log", "table", "tail"]),
    durability: interval ? { kind: "interval", ms: random.pick([5, 50, 400]) } : { kind: "always" },
    settings: settingsOf(random),
    readAhead: random.pick([
      { readyRows: 1, dueRows: 1 },
      { readyRows: 3, dueRows: 4 },
      { readyRows: 512, dueRows: 2048 },
    ]),
    clockRate: 1 + random.between(-500, 500) / 1e6,
    diskUs: random.pick([50, 300, 3_000, 15_000]),
    limits,
    clientEveryMs: random.pick([40, 150, 400]),
    producers: random.between(1, 3),
    workers: random.between(1, 3),
    queues: ["mail", "bills", "a.b:c"].slice(0, random.between(1, 3)),
    tenants: ["acme", "bolt"].slice(0, random.between(1, 2)),
    responseLoss: random.pick([0, 0.03, 0.2]),
    payloadBytes: random.pick([20, 300, 3_000]),
    blockTasks,
    timeoutMs: Number.POSITIVE_INFINITY,
    actions: random.chance(0.5),
    isDurable: !interval,
  };
}

function settingsOf(random: Stream): Settings {
  return {
    backoffPolicy: random.pick(backoffPolicies),
    backoffBaseMs: random.pick([0, 20, 500]),
    backoffMaxMs: 2_000,
    doneRetentionMs: random.chance(0.2) ? random.pick([1_000, 4_000]) : tenYearsMs,
    failedRetentionMs: random.chance(0.1) ? 3_000 : tenYearsMs,
  };
}

function blockLimitsOf(random: Stream, blockTasks: number): ConstantOverrides {
  const eraseMs = random.pick([200, 1_000]);
  return { eraseMs, keyedBlockTasks: Math.min(random.pick([5, 64, 64]), blockTasks) };
}

function limitsOf(random: Stream): ConstantOverrides {
  if (random.chance(0.3)) return {};
  return {
    checkpointOps: random.pick([1, 20, 5_000]),
    checkpointBytes: random.pick([200, 10_000, 1_048_576]),
    checkpointMs: random.pick([5, 250]),
    overlayBytes: random.pick([2_000, 50_000, 8_388_608]),
    windowBytes: random.pick([0, 3_000, 33_554_432]),
    windowRows: random.pick([0, 30, 100_000]),
    payloadCacheBytes: random.pick([0, 5_000, 16_777_216]),
    entryCommands: 4096,
    entryBytes: random.pick([3_000, 4_194_304]),
    blockTasks: random.pick([3, 256]),
  };
}
