/**
 * The systems that `bench/peers.ts` compares with QuorumQ. A peer is another queue. It runs in one or
 * more variants, each with its own median and ratio.
 */
import { execFileSync } from "node:child_process";
import type { Period } from "../load/protocol.ts";
import type { LoadOutcome } from "../load-process.ts";
import { type Measurement, type Throughput, throughputOf } from "../measurement.ts";
import { ledgerProblems } from "../verify.ts";

/** Parameters of every measurement. */
export interface PeerRun {
  /** Folder for data directories. */
  readonly folder: string;
  /** 1, or a cluster of 3. */
  readonly nodes: number;
  readonly period: Period;
}

export interface PeerVariant {
  /** Unique name in the results. */
  readonly name: string;
  /** Human-readable title for the chart. */
  readonly title: string;
  /** When an acknowledged task becomes durable. */
  readonly durability: string;
  /** Target ratio of QuorumQ's throughput to this variant's, if any. */
  readonly bar?: number;
  /** Measures one run, on a new server. */
  readonly measure: () => Promise<Measurement>;
}

export interface Peer {
  readonly name: string;
  /** Name of the server's Debian package. */
  readonly debian: string;
  /**
   * Returns the server and client versions.
   * @throws PeerMissingError
   */
  readonly version: () => string;
  /** Returns the variants to measure, or none if the peer does not support this number of nodes. */
  readonly variants: (run: PeerRun) => readonly PeerVariant[];
}

/** The program is not installed. */
export class PeerMissingError extends Error {}

/** The standard payload size and backlog, used for every peer (see plans.ts). */
export const peerShape = { payloadBytes: 14, aheadMax: 20_000 } as const;

/**
 * Runs a program and returns its output.
 * @throws PeerMissingError if it is not installed
 */
export function outputOf(program: string, args: readonly string[]): string {
  try {
    return execFileSync(program, args, { encoding: "utf8" }).trim();
  } catch (error) {
    if (error instanceof Error && "code" in error && error.code === "ENOENT") {
      throw new PeerMissingError(`${program} is not installed`);
    }
    throw error;
  }
}

/** Builds the measurement for a server that has no counters to verify against. */
export function measurementOf(
  outcome: LoadOutcome,
  description: Pick<Measurement, "scenario" | "label" | "durability" | "configuration">,
  extraProblems: (throughput: Throughput) => readonly string[] = () => [],
): Measurement {
  const throughput = throughputOf(outcome);
  const problems = [...ledgerProblems(outcome), ...extraProblems(throughput)];
  return { ...description, throughput, figures: {}, bars: [], problems };
}
