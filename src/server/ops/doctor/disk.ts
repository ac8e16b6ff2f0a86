/** The doctor's disk checks: file system, free space, fsync latency and write throughput. */
import { randomBytes } from "node:crypto";
import { closeSync, existsSync, fdatasyncSync, openSync, rmSync, writeSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { GiB, KiB, MiB } from "../../../common/base/constants/index.ts";
import { systemErrorOf } from "../../../common/base/system-errors.ts";
import { createClock } from "../../../common/platform/system.ts";
import { checkDirectoryFormat } from "../../../engine/storage/directory-format.ts";
import { filesystemKind } from "../../../engine/storage/filesystem-kind.ts";
import { sampleFreeSpace } from "../../../engine/storage/free-space.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import { createNodeFiles } from "../../../engine/storage/node-files.ts";
import type { DoctorCheck } from "./checks.ts";

const syncs = 100;
const syncBytes = 4 * KiB;
const streamBytes = 32 * MiB;
/** Every commit waits for an fsync. Above this latency, clients notice. */
const slowSyncMs = 5;
/** Above this latency, heartbeats and elections suffer. */
const badSyncMs = 50;
const slowMiBPerSecond = 50;

/** Returns a failed check if a node would refuse the data directory for its format. */
export function checkFormat(path: string): DoctorCheck | null {
  try {
    checkDirectoryFormat(createNodeFiles(), path);
    return null;
  } catch (error) {
    if (!(error instanceof StorageError)) throw error;
    return { name: "data directory", level: "fail", detail: error.message };
  }
}

/** @param path - the data directory, which need not exist yet */
export async function checkDisk(path: string): Promise<readonly DoctorCheck[]> {
  const folder = existsSync(path) ? resolve(path) : dirname(resolve(path));
  if (!existsSync(folder)) return []; // Another check reports the missing parent.
  const checks: DoctorCheck[] = [];
  try {
    checks.push(checkFileSystem(folder), checkFreeSpace(folder));
    checks.push(...measure(folder));
  } catch (error) {
    const detail = error instanceof Error ? error.message : String(error);
    const advice = systemErrorOf(error)?.advice ?? "the directory must be writable";
    checks.push({ name: "disk", level: "fail", detail, advice });
  }
  return checks;
}

function checkFileSystem(folder: string): DoctorCheck {
  const name = "file system";
  const { kind, name: detail } = filesystemKind(createNodeFiles().filesystemSync(folder).type);
  switch (kind) {
    case "supported":
      return { name, level: "ok", detail };
    case "unknown":
      return { name, level: "warn", detail, advice: "known to honor fsync: ext4, xfs, btrfs" };
    case "unsupported":
      return { name, level: "fail", detail, advice: "use ext4, xfs or btrfs on a local disk" };
  }
}

function checkFreeSpace(folder: string): DoctorCheck {
  const name = "free space";
  const { level, freeBytes, reserveBytes } = sampleFreeSpace(createNodeFiles(), folder);
  const detail = `${gib(freeBytes)} free, ${gib(reserveBytes)} reserved`;
  if (level === "ok") return { name, level: "ok", detail };
  return {
    name,
    level: "fail",
    detail,
    advice: "creates are rejected below the reserve: free some space",
  };
}

function gib(bytes: number): string {
  return `${(bytes / GiB).toFixed(1)} GiB`;
}

function measure(folder: string): readonly DoctorCheck[] {
  const path = join(folder, `.quorumq-doctor-${randomBytes(6).toString("hex")}`);
  const file = openSync(path, "wx", 0o600);
  try {
    return [checkSyncLatency(timeSyncs(file)), checkThroughput(measureThroughput(file))];
  } finally {
    closeSync(file);
    rmSync(path, { force: true });
  }
}

/** Returns the sorted latencies of 4 KiB appends with fdatasync, in ms. */
function timeSyncs(file: number): readonly number[] {
  const clock = createClock();
  const block = randomBytes(syncBytes);
  const times = Array.from({ length: syncs }, () => {
    const fromMs = clock.monotonicMs();
    writeSync(file, block);
    fdatasyncSync(file);
    return clock.monotonicMs() - fromMs;
  });
  return times.sort((a, b) => a - b);
}

/** @param times - sorted, in ms */
export function checkSyncLatency(times: readonly number[]): DoctorCheck {
  const name = "fsync";
  const median = times[Math.floor(times.length / 2)] ?? 0;
  const p99 = times[Math.floor(times.length * 0.99)] ?? 0;
  const detail = `median ${median.toFixed(2)} ms, p99 ${p99.toFixed(2)} ms`;
  if (median < slowSyncMs) return { name, level: "ok", detail };
  const advice =
    "every acknowledgement waits for an fsync: use an SSD, ideally with power-loss protection; on a single node, storage.durability interval trades safety for latency";
  return { name, level: median < badSyncMs ? "warn" : "fail", detail, advice };
}

/** Returns the throughput of large writes with a final sync, in MiB/s. */
function measureThroughput(file: number): number {
  const clock = createClock();
  const block = randomBytes(MiB);
  const fromMs = clock.monotonicMs();
  for (let written = 0; written < streamBytes; written += block.length) writeSync(file, block);
  fdatasyncSync(file);
  return streamBytes / MiB / ((clock.monotonicMs() - fromMs) / 1000);
}

export function checkThroughput(mibPerSecond: number): DoctorCheck {
  const name = "write speed";
  const detail = `${Math.round(mibPerSecond)} MiB/s`;
  if (mibPerSecond >= slowMiBPerSecond) return { name, level: "ok", detail };
  const advice = "compactions will stall writes: use a faster disk";
  return { name, level: "warn", detail, advice };
}
