/** The doctor's local checks: versions, resource limits, memory and clock. */

import { execFile } from "node:child_process";
import { availableParallelism } from "node:os";
import type { NodeBudget } from "../../../common/base/constants/budget.ts";
import { GiB, MiB } from "../../../common/base/constants/index.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { readMachineLimits } from "../../../common/platform/machine-limits.ts";
import { checkMachine, readMachine } from "../../../common/platform/preflight.ts";
import { createClock } from "../../../common/platform/system.ts";
import { budgetOf } from "../../cluster/node-budget.ts";
import type { Config } from "../../config/keys.ts";

/** The result of one check. */
export interface DoctorCheck {
  readonly name: string;
  /** `fail` means that the node would not start, or would lose or reject work. */
  readonly level: "ok" | "warn" | "fail";
  readonly detail: string;
  /** The suggested fix, if one is needed. */
  readonly advice?: string;
}

/** Recommended minimum for a node and its page cache. */
const memoryBytesMin = 512 * MiB;
const cpusMin = 2;
/** The oldest supported major version of Node.js, as in `engines` of package.json. */
const nodeMajorMin = 26;
const timedatectlMs = 2000;

/** @param version - in the format of process.versions.node */
export function checkNode(version: string): DoctorCheck {
  const name = "node";
  if (Number.parseInt(version, 10) >= nodeMajorMin) return { name, level: "ok", detail: version };
  return {
    name,
    level: "fail",
    detail: version,
    advice: `needs ${nodeMajorMin} or newer`,
  };
}

export function checkConfig(problems: readonly string[]): DoctorCheck {
  const name = "configuration";
  if (problems.length === 0) return { name, level: "ok", detail: "valid" };
  const advice = "quorumq serve --help lists every key with its rule";
  return { name, level: "fail", detail: problems.join("; "), advice };
}

/** Checks the open file limit, threads, data directory, memory and cores. */
export function checkMachineFacts(config: Config): readonly DoctorCheck[] {
  const path = config.storage.path;
  const limits = readMachineLimits();
  const budget = budgetOf(config, limits);
  const facts = readMachine(path, createClock().wallMs(), budget);
  const { errors, warnings } = checkMachine(facts, path);
  const cpus = availableParallelism();
  return [
    ...errors.map((detail): DoctorCheck => ({ name: "machine", level: "fail", detail })),
    ...warnings.map((detail): DoctorCheck => ({ name: "machine", level: "warn", detail })),
    ...(errors.length + warnings.length > 0
      ? []
      : [{ name: "machine", level: "ok", detail: `open files ${facts.openFilesMax}` } as const]),
    checkMemory(limits.memoryBytes),
    describeBudget(budget),
    cpus >= cpusMin
      ? { name: "cores", level: "ok", detail: String(cpus) }
      : {
          name: "cores",
          level: "warn",
          detail: String(cpus),
          advice: "a second core keeps storage work off the event loop",
        },
  ];
}

/** @param bytes - memory available to this process */
export function checkMemory(bytes: number): DoctorCheck {
  const name = "memory";
  const detail = `${(bytes / GiB).toFixed(1)} GiB`;
  if (bytes >= memoryBytesMin) return { name, level: "ok", detail };
  const advice = `give it ${memoryBytesMin / MiB} MiB or more`;
  return { name, level: "warn", detail, advice };
}

function describeBudget(budget: NodeBudget): DoctorCheck {
  const size = (bytes: number) => `${Math.round(bytes / MiB)} MiB`;
  const detail =
    `${budget.connections} client connections, ${budget.outboundSockets} webhook sockets; of a heap of ` +
    `${size(budget.limits.heapBytes)}, ${size(budget.poolBytes)} for stored objects`;
  return { name: "budget", level: "ok", detail };
}

/** Checks that the clock is synchronized. Task ids and retention depend on it. */
export async function checkClock(): Promise<readonly DoctorCheck[]> {
  const name = "clock";
  const synced = await new Promise<string>((resolve) => {
    const args = ["show", "-p", "NTPSynchronized", "--value"];
    execFile("timedatectl", args, { timeout: timedatectlMs }, (error, stdout) =>
      resolve(error === null ? stdout.trim() : ""),
    );
  });
  const now = formatTime(createClock().wallMs());
  if (synced === "yes") return [{ name, level: "ok", detail: `${now}, synchronized` }];
  const advice = "run chrony or systemd-timesyncd: ids, runAt and retention depend on the clock";
  if (synced === "no") return [{ name, level: "warn", detail: `${now}, not synchronized`, advice }];
  return [{ name, level: "ok", detail: `${now}, synchronization status unknown` }];
}
