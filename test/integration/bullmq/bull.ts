/** Bull 4, which is installed with the benchmarks' peers, and the part of its interface that tests use. */
import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import type { Prerequisite } from "../../prerequisites.ts";

export interface BullJob {
  readonly id: string | number;
  readonly name: string;
  readonly data: unknown;
  log(line: string): Promise<unknown>;
  releaseLock(): Promise<unknown>;
  moveToCompleted(result: unknown, ignoresLock: boolean, isLast: boolean): Promise<unknown>;
  moveToFailed(error: Error): Promise<unknown>;
}

export interface BullQueue {
  add(name: string, data: unknown, options?: object): Promise<BullJob>;
  getNextJob(): Promise<BullJob>;
  getWaiting(): Promise<BullJob[]>;
  process(name: string, handler: (job: BullJob) => Promise<unknown>): Promise<void>;
  pause(): Promise<void>;
  resume(): Promise<void>;
  isPaused(): Promise<boolean>;
  close(doNotWait?: boolean): Promise<void>;
}

const path = fileURLToPath(new URL("../../../bench/node_modules/bull", import.meta.url));

export const bullPackage: Prerequisite = {
  name: "bull (npm -C bench run setup)",
  isPresent: existsSync(path),
};

export function openBull(name: string, redis: { host: string; port: number }): BullQueue {
  const Bull = createRequire(import.meta.url)(path);
  return new Bull(name, { redis });
}
