/**
 * Lets a worker end the leases of its predecessor. A closed connection does not prove that a worker
 * has died, but its own machine can:
 *
 * 1. A running worker keeps a record in a private temporary directory. The file's name has its process
 *    id, and a hash of its servers and of the scope in which that id is valid.
 * 2. A signal marks the record, and a completed `stop` deletes it.
 * 3. A new worker that finds the record of a process that no longer exists sends it to the server.
 *
 * Whenever something is missing or uncertain, such as a process id that has been reused, the leases
 * expire by themselves.
 */
import { createHash, randomUUID } from "node:crypto";
import { lstatSync, mkdirSync, readFileSync, readlinkSync, rmSync, writeFileSync } from "node:fs";
import { readdir, readFile, rm, stat } from "node:fs/promises";
import { hostname, tmpdir } from "node:os";
import { join } from "node:path";
import { constants } from "../../../common/base/constants/index.ts";
import type { ClusterConnection } from "../connection.ts";
import { describeThrown } from "../error-text.ts";
import { realWallMs } from "../real-time.ts";
import { realTimers } from "../system.ts";
import { workerKey, workerName } from "./worker-name.ts";

interface Contents {
  readonly workerId: string;
  readonly key: string;
  readonly signaled: boolean;
  /** Empty for all queues. */
  readonly queues: readonly string[];
}

export class WorkerRecord {
  private readonly clusters: readonly ClusterConnection[];
  private readonly contents: Contents;
  private readonly directory = privateDirectory();
  private readonly scope: string;
  private readonly path: string;
  private readonly removed = new AbortController();

  /** Writes the record, and starts to look for predecessors. Returns null if it cannot be kept. */
  static create(clusters: readonly ClusterConnection[], queues: readonly string[]) {
    try {
      const record = new WorkerRecord(clusters, queues);
      record.watch(constants.clientPredecessorChecks);
      return record;
    } catch (error) {
      clusters[0]?.logger.debug({}, `the worker keeps no record: ${describeThrown(error)}`);
      return null;
    }
  }

  private constructor(clusters: readonly ClusterConnection[], queues: readonly string[]) {
    this.clusters = clusters;
    this.contents = { workerId: workerName(), key: workerKey(), signaled: false, queues };
    const scope = JSON.stringify([pidScope(), clusters.map(({ settings }) => settings.urls)]);
    this.scope = createHash("sha256").update(scope).digest("hex").slice(0, 32);
    this.path = join(this.directory, `${this.scope}_${process.pid}_${randomUUID()}`);
    writeFileSync(this.path, JSON.stringify(this.contents));
  }

  /** Synchronous, because the next listener of the signal may end the process. */
  markSignaled(): void {
    const text = JSON.stringify({ ...this.contents, signaled: true });
    this.attempt(() => writeFileSync(this.path, text));
  }

  remove(): void {
    this.removed.abort();
    this.attempt(() => rmSync(this.path, { force: true }));
  }

  private attempt(change: () => void): void {
    try {
      change();
    } catch (error) {
      this.clusters[0]?.logger.debug({}, `cannot change ${this.path}: ${describeThrown(error)}`);
    }
  }

  /** Keeps checking for a while, because a predecessor may still be exiting. */
  private watch(checksLeft: number): void {
    if (checksLeft === 0 || this.removed.signal.aborted) return;
    const checkLater = () =>
      realTimers.after(constants.clientPredecessorCheckMs, () => this.watch(checksLeft - 1));
    void this.check(checksLeft === constants.clientPredecessorChecks).then(
      (hasOthers) => hasOthers && checkLater().unref?.(),
      () => undefined,
    );
  }

  /** Returns whether other processes have workers for the same servers. */
  private async check(sweeps: boolean): Promise<boolean> {
    let hasOthers = false;
    const leftovers: string[] = [];
    for (const name of await readdir(this.directory)) {
      const [scope, pid] = name.split("_");
      const path = join(this.directory, name);
      if (scope === this.scope && !isRunning(Number(pid)))
        await this.recover(path).catch((error) => this.report(error));
      else if (scope === this.scope) hasOthers ||= Number(pid) !== process.pid;
      if (sweeps && !isRunning(Number(pid))) leftovers.push(path);
    }
    for (const path of leftovers) await removeIfOld(path).catch(() => undefined);
    return hasOthers;
  }

  private async recover(path: string): Promise<void> {
    const { queues, ...fields } = JSON.parse(await readFile(path, "utf8")) as Contents;
    // The worker of another application may lack the rights, and would waste the record.
    const own = this.contents.queues;
    if (own.length > 0 && queues.length > 0 && !own.some((one) => queues.includes(one))) return;
    const call = { abortSignal: this.removed.signal };
    const recoverIn = async ({ http, logger }: ClusterConnection) => {
      const { tasks } = await http.call("recoverWorker", [], { fields, call });
      const { workerId } = fields;
      if (tasks > 0) logger.info({ workerId, tasks }, "ended the leases of a worker that has died");
    };
    await Promise.all(this.clusters.map(recoverIn));
    await rm(path, { force: true });
  }

  private report(error: unknown): void {
    const text = `cannot end the leases of a worker that has died: ${describeThrown(error)}`;
    this.clusters[0]?.logger.debug({}, text);
  }
}

/** @throws if another user could read or plant records */
function privateDirectory(): string {
  const uid = process.getuid?.();
  const path = join(tmpdir(), `quorumq-workers-${uid ?? "user"}`);
  mkdirSync(path, { recursive: true, mode: 0o700 });
  const found = lstatSync(path);
  // On Windows, the temporary directory itself belongs to the user.
  if (uid === undefined || (found.uid === uid && (found.mode & 0o077) === 0)) return path;
  throw new Error(`${path} is not private`);
}

/** Identifies the processes that see each other. Containers can share a host name and a directory. */
function pidScope(): string[] {
  if (process.platform === "darwin" || process.platform === "win32") return [hostname()];
  const boot = readFileSync("/proc/sys/kernel/random/boot_id", "utf8");
  return [hostname(), boot, readlinkSync("/proc/self/ns/pid")];
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return (error as NodeJS.ErrnoException).code !== "ESRCH";
  }
}

/** Deletes a record for which no successor has come. */
async function removeIfOld(path: string): Promise<void> {
  const { mtimeMs } = await stat(path);
  if (realWallMs() - mtimeMs > constants.leaseSecondsMax * 1000) await rm(path);
}
