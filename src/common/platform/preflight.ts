/**
 * Checks the machine, before anything is written, for problems that would later make the node fail
 * or lose acknowledged writes. engine/storage/ checks the filesystem type and the free space.
 */

import { accessSync, constants, statSync } from "node:fs";
import { dirname, resolve } from "node:path";
import type { NodeBudget } from "../base/constants/budget.ts";

export interface MachineFacts {
  /** The size of libuv's thread pool. */
  readonly poolThreads: number;
  /** The limit on open files, or Infinity if unknown. */
  readonly openFilesMax: number;
  /** How many of them the node keeps for its stores and peers. */
  readonly openFilesReserved: number;
  readonly wallMs: number;
  readonly dataDirectory: "usable" | "parent missing" | "not a directory" | "not writable";
  /** The process's user id, or -1 on platforms without one. */
  readonly userId: number;
  /** The owner of the directory that must be writable, or null if it does not exist. */
  readonly owner: { readonly userId: number; readonly path: string } | null;
}

export interface Preflight {
  /** The problems that prevent the start. */
  readonly errors: readonly string[];
  readonly warnings: readonly string[];
}

const poolThreadsMin = 8;
/** The fewest descriptors that must remain for clients and webhooks. */
const socketsMin = 128;
/** The year 2020. An earlier clock was never set, and would corrupt ids and retention. */
const wallMsMin = 1_577_836_800_000;

/** @param path - the data directory, for the message */
export function checkMachine(facts: MachineFacts, path: string): Preflight {
  const errors: string[] = [];
  const warnings: string[] = [];
  if (facts.dataDirectory !== "usable") {
    errors.push(`storage.path: ${path}: ${facts.dataDirectory}${adviceFor(facts)}`);
  }
  if (facts.openFilesMax < facts.openFilesReserved + socketsMin) {
    // The reserve can grow with the limit.
    const openFilesMin = 2 ** Math.ceil(Math.log2(2 * facts.openFilesReserved + socketsMin));
    errors.push(`open files: the limit is ${facts.openFilesMax}, raise it to ${openFilesMin}`);
  }
  if (facts.wallMs < wallMsMin) errors.push("clock: the system time is before 2020; set it");
  if (facts.poolThreads < poolThreadsMin) {
    warnings.push(
      `UV_THREADPOOL_SIZE is ${facts.poolThreads}: under ${poolThreadsMin}, reads wait for syncs`,
    );
  }
  return { errors, warnings };
}

/**
 * Returns the next step for an unusable directory. An unwritable one is usually a host mount that a
 * container's user does not own.
 */
function adviceFor({ dataDirectory, userId, owner }: MachineFacts): string {
  if (dataDirectory === "parent missing") return ": create the parent, or mount the volume";
  if (dataDirectory !== "not writable" || userId < 0 || owner === null) {
    return ": choose a directory that this user can write to";
  }
  if (userId === owner.userId) return " for its owner: is it mounted read-only?";
  return ` for user ${userId}, since user ${owner.userId} owns ${owner.path}: chown -R ${userId} that directory`;
}

export function readMachine(path: string, wallMs: number, budget: NodeBudget): MachineFacts {
  return {
    userId: process.getuid?.() ?? -1,
    owner: ownerOf(resolve(path)),
    poolThreads: Number(process.env["UV_THREADPOOL_SIZE"] ?? 4),
    openFilesMax: budget.limits.descriptors,
    openFilesReserved: budget.reservedDescriptors,
    wallMs,
    dataDirectory: readDirectory(resolve(path)),
  };
}

function readDirectory(path: string): MachineFacts["dataDirectory"] {
  const isThere = kindOf(path);
  if (isThere === "file") return "not a directory";
  const nearest = isThere === "directory" ? path : dirname(path);
  if (kindOf(nearest) !== "directory") return "parent missing";
  try {
    accessSync(nearest, constants.W_OK | constants.X_OK);
    return "usable";
  } catch {
    return "not writable";
  }
}

/** Returns the owner of the directory, or of its parent if it does not exist yet. */
function ownerOf(path: string): MachineFacts["owner"] {
  const existing = [path, dirname(path)].find((one) => kindOf(one) !== "nothing");
  return existing === undefined ? null : { userId: statSync(existing).uid, path: existing };
}

function kindOf(path: string): "directory" | "file" | "nothing" {
  try {
    return statSync(path).isDirectory() ? "directory" : "file";
  } catch {
    return "nothing"; // Missing, below a file, or inaccessible.
  }
}
