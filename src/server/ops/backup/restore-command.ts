/** `quorumq restore`: creates a data directory from a backup. */

import { createReadStream, mkdtempSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import type { Readable } from "node:stream";
import { formatAge } from "../../../common/base/age.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { missingShardsText } from "../../../common/base/missing-shards.ts";
import { formatTime, parseTime } from "../../../common/base/rfc3339.ts";
import { explainError } from "../../../common/base/system-errors.ts";
import { systemTenant } from "../../../common/base/webhooks.ts";
import { makeDirectories } from "../../../common/platform/directories.ts";
import { createLogger } from "../../../common/platform/logger.ts";
import { createMetrics } from "../../../common/platform/metrics.ts";
import {
  ObjectStore,
  ObjectStoreError,
} from "../../../common/platform/object-store/object-store.ts";
import {
  isObjectUrl,
  objectStoreSettings,
  parseObjectUrl,
} from "../../../common/platform/object-store/settings.ts";
import { createClock, createRandom, createTimers } from "../../../common/platform/system.ts";
import type { ModuleRegistry } from "../../../engine/queue/registry.ts";
import type { HistoryEnd } from "../../../engine/shard/rebuild/resume.ts";
import { minTokenMax } from "../../../engine/shard/rebuild/token-floor.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import { generationPath, readCurrent } from "../../../engine/storage/current-file.ts";
import { createStorageEngine } from "../../../engine/storage/default-engine.ts";
import type { Files } from "../../../engine/storage/files.ts";
import { readHeader } from "../../../engine/storage/header-file.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import { createNodeFiles } from "../../../engine/storage/node-files.ts";
import { isStoreFile } from "../../../engine/storage/store-copy.ts";
import { defaultTenant } from "../../auth/token-entries.ts";
import { readTableFile } from "../../cluster/placement/peer-map.ts";
import { type Config, ConfigError, parseConfig } from "../../config/config.ts";
import { exitCodes, reportError } from "../../config/exit-code.ts";
import type { NodeEffects } from "../../config/node-environment.ts";
import { createSystemFiles } from "../../config/system-files.ts";
import { type ArchivedFile, readArchive } from "./archive.ts";
import { DivergedDirectory } from "./diverged-directory.ts";
import { type RestoreResult, type RestoreSource, restoreDirectory } from "./restore.ts";
import { QueuesRestorer, type QueuesTarget, type RestoreCounts } from "./restore-queues.ts";
import { findPeersInCluster } from "./running-peers.ts";

const usage = `quorumq restore <backup> ... [--check] [--config <file>] [--<key> <value> ...]

Creates the data directory of a stopped node. Takes the same file, environment and flags as serve.

  <backup>   a file from quorumq backup, s3://bucket/key, - for standard input, or a copy of a data directory.
             Name several if each has only some shards: the newest copy of each shard is used
  --check    verify the backup and list its contents without restoring it. Same as quorumq backup verify <backup>;
             needs as much space as the store, in --storage.path or the temporary directory
  --accept-missing-shards <n,...>
             restore although no backup has these shards. Their tasks, schedules and other objects are lost
  --min-token <token>
             make new fencing tokens higher than this one; needed after a wrong clock, or if a shard has
             averaged over 2,000 log writes per second since an earlier restore

  --queue <name> --to <url>
             add this queue's queued tasks to a running server, for example to undo a
             purge. --queue may be repeated; --tenant <name> selects a tenant; the token is read from QUORUMQ_TOKEN.
             For a directory of diverged replicas, --to also lists what only it has, and exits with 6 if there is any
  --created-after <time>
             add only the tasks created after this RFC 3339 time. Default: all tasks of a backup, and those
             of a diverged replica that its cluster has never had

The directory must not contain a store. Tasks keep their ids, keys, times and results; leases are released.
In a cluster, stop all nodes, restore one, and empty the directories of the others. Then start all, in any
order, with --rejoin. To replace the disk of one node, do not restore: start it empty with --rejoin.
`;

export async function runRestore(argv: readonly string[], registry: ModuleRegistry): Promise<void> {
  const firstFlag = argv.findIndex((argument) => /^-./.test(argument));
  const paths = firstFlag < 0 ? argv : argv.slice(0, firstFlag);
  const flags = argv.slice(paths.length);
  if (argv.includes("--help") || argv.includes("-h")) {
    process.stdout.write(usage);
    return;
  }
  if (paths.length === 0) {
    process.stderr.write(usage);
    process.exitCode = exitCodes.usage;
    return;
  }
  const isCheck = flags.includes("--check");
  const rest = flags.filter((flag) => flag !== "--check");
  try {
    const options = {
      isCheck,
      target: extractTarget(rest),
      minToken: extractMinToken(rest),
      acceptedMissing: extractAcceptedMissing(rest),
    };
    process.exitCode = await restore(paths, rest, options, registry);
  } catch (error) {
    process.exitCode = reportError(error, false);
  }
}

/** Removes a flag from `flags`, and returns its values. @throws ConfigError */
function take(flags: string[], name: string): string[] {
  const values: string[] = [];
  for (let at = flags.indexOf(name); at >= 0; at = flags.indexOf(name)) {
    const [, value = ""] = flags.splice(at, 2);
    if (value === "" || value.startsWith("--")) throw new ConfigError([`${name}: needs a value`]);
    values.push(value);
  }
  return values;
}

/** @throws ConfigError */
function extractMinToken(flags: string[]): number {
  const [text = "0"] = take(flags, "--min-token");
  if (/^\d+$/.test(text) && Number(text) <= minTokenMax) return Number(text);
  throw new ConfigError([`--min-token: must be an integer from 0 to ${minTokenMax}`]);
}

/** @throws ConfigError */
function extractAcceptedMissing(flags: string[]): number[] {
  const texts = take(flags, "--accept-missing-shards").flatMap((list) => list.split(","));
  if (texts.every((text) => /^\d{1,3}$/.test(text))) return texts.map(Number);
  throw new ConfigError(["--accept-missing-shards: must be shard numbers, separated by commas"]);
}

/**
 * Removes --to and the flags that go with it from `flags` and parses them.
 * @returns null if a data directory is to be restored
 * @throws ConfigError
 */
function extractTarget(flags: string[]): QueuesTarget | null {
  const [queues, [url], [tenant = defaultTenant], [time]] = [
    take(flags, "--queue"),
    take(flags, "--to"),
    take(flags, "--tenant"),
    take(flags, "--created-after"),
  ];
  if (queues.length === 0 && url === undefined && time === undefined) return null;
  if (url === undefined) throw new ConfigError(["--queue and --created-after need --to"]);
  const createdAfterMs = time === undefined ? undefined : parseTime(time);
  if (time !== undefined && createdAfterMs === undefined)
    throw new ConfigError([`--created-after: ${time} is not an RFC 3339 time`]);
  if (!URL.canParse(url)) throw new ConfigError([`--to: ${url} is not a URL`]);
  const token = process.env["QUORUMQ_TOKEN"] ?? "";
  return {
    url: url.replace(/\/+$/u, ""),
    token,
    tenant,
    queues: new Set(queues),
    ...(createdAfterMs !== undefined && { createdAfterMs }),
  };
}

/** Returns null unless the source is a directory of diverged replicas. @throws ConfigError, StorageError */
function findDiverged(
  files: Files,
  paths: readonly string[],
  sources: readonly RestoreSource[],
  { queues }: QueuesTarget,
): DivergedDirectory | null {
  const [diverged = null] = paths.flatMap((path, i) => {
    const shards = sources[i]?.manifest.shards ?? [];
    return (isDirectory(path) && DivergedDirectory.open(files, path, shards)) || [];
  });
  // Only the longest copy of a shard would be read, and the others may have another history.
  if (diverged && paths.length > 1)
    throw new ConfigError(["--to: name one directory of diverged replicas at a time"]);
  if (!diverged && queues.size === 0) throw new ConfigError(["--to: needs --queue"]);
  return diverged;
}

interface RestoreOptions {
  readonly isCheck: boolean;
  /** Null to restore a data directory. */
  readonly target: QueuesTarget | null;
  readonly minToken: number;
  readonly acceptedMissing: readonly number[];
}

/** @returns the exit code */
async function restore(
  paths: readonly string[],
  argv: readonly string[],
  { isCheck, target, minToken, acceptedMissing }: RestoreOptions,
  registry: ModuleRegistry,
): Promise<number> {
  const parsed = parseConfig({ argv, env: process.env, files: createSystemFiles() });
  const { storage, log } = parsed.config;
  const files = createNodeFiles();
  const sources: RestoreSource[] = [];
  for (const path of paths) sources.push(await readBackupSource(files, path));
  const diverged = target && findDiverged(files, paths, sources, target);
  const time = { clock: createClock(), timers: createTimers() };
  const restorer = target && new QueuesRestorer(target, time, warn, diverged);
  await restorer?.checkTenant();
  const isKept = !isCheck && !target;
  const deps = {
    ...(restorer && { visit: (shard: Shard) => restorer.restoreShard(shard) }),
    files,
    engine: createStorageEngine(files),
    registry,
    minToken,
    acceptedMissing,
    effects: {
      ...time,
      random: createRandom(),
      logger: createLogger({ ...log, level: "error" }),
      metrics: createMetrics(),
      configFiles: createSystemFiles(),
    },
  };
  const into = async (to: string): Promise<number> => {
    const config = { ...parsed.config, storage: { ...storage, path: to } };
    const restored = await restoreDirectory(deps, config, sources, isKept);
    const counts = restored.damages.length === 0 && restorer?.counts;
    const lines = counts ? describeCounts(counts) : describe(restored, to, isCheck);
    if (restored.end) reportClock(restored.end, deps.effects.clock.wallMs(), minToken);
    for (const line of lines) console.log(line);
    if (restored.damages.length > 0) return exitCodes.storage;
    for (const line of diverged?.describe() ?? []) console.log(line);
    restorer?.finish();
    if (diverged?.isNeeded) return exitCodes.incomplete;
    return isCheck && restored.missingShards.length > 0 ? exitCodes.incomplete : exitCodes.ok;
  };
  if (isKept) {
    await warnAboutPeers(parsed.config, deps.effects);
    return into(resolve(storage.path));
  }
  // Use a temporary directory, because the configured one may hold live data.
  const isNamed = argv.some((flag) => flag.startsWith("--storage.path"));
  const scratch = createScratch(isNamed ? resolve(storage.path) : tmpdir());
  try {
    return await into(scratch);
  } finally {
    rmSync(scratch, { recursive: true, force: true });
  }
}

/** Creates a directory to unpack a backup into. @throws ConfigError */
function createScratch(parent: string): string {
  try {
    makeDirectories(parent);
    return mkdtempSync(join(parent, "quorumq-check-"));
  } catch (error) {
    throw new ConfigError([
      `cannot unpack the backup in ${parent}: ${(error as Error).message}`,
      "help: choose a writable directory with room for the store, with --storage.path or TMPDIR",
    ]);
  }
}

function warn(text: string): void {
  console.error(`quorumq: warning: ${text}`);
}

/**
 * Compares this machine's clock with the cluster's time in the backup. The manifest's time is of no
 * use here: it comes from the clock of a single node.
 */
function reportClock(
  { wallMs, hasTokensAhead }: HistoryEnd,
  nowMs: number,
  minToken: number,
): void {
  const isBehind = nowMs < wallMs - constants.clockToleranceMs;
  if (isBehind) {
    warn(
      `this machine's clock is before the time of the backup, ${formatTime(wallMs)}, so fencing tokens may be lower than earlier ones: correct the clock and restore again, or use --min-token`,
    );
  } else if (wallMs > 0) {
    const age = formatAge(Math.max(0, nowMs - wallMs));
    console.log(
      `this machine's clock reads ${formatTime(nowMs)}, ${age} after the backup's last write: that time counts toward delays and retention, so correct a wrong clock before you start the node`,
    );
  }
  if (hasTokensAhead && !isBehind && minToken === 0) {
    warn(
      "the backup's fencing tokens are higher than the clock accounts for, as after an earlier --min-token or a wrong clock, so new tokens may repeat earlier ones: restore again with --min-token and the highest token that your systems have seen",
    );
  }
}

async function warnAboutPeers(config: Config, effects: NodeEffects): Promise<void> {
  if (!config.raft.enabled || config.raft.peers.length < 2) return;
  const running = await findPeersInCluster(config, effects);
  warn(
    running.length > 0
      ? `nodes in raft.peers are running in another cluster (${running.join(", ")}), and the restored node will not serve beside them: to replace this node's disk, start it with an empty data directory and --rejoin instead; to go back to the backup, stop them and empty their data directories`
      : "the restored node starts a new cluster: restore only this one, and start the other nodes in raft.peers with empty data directories and --rejoin",
  );
}

/** Opens a backup or a copy of a data directory. @throws ConfigError, StorageError */
export async function readBackupSource(files: Files, path: string): Promise<RestoreSource> {
  if (isDirectory(path)) return readDataDirectory(files, path);
  return readArchive(await openBackup(path), path);
}

/** @throws ConfigError */
async function openBackup(path: string): Promise<Readable> {
  if (path === "-") return process.stdin;
  if (!isObjectUrl(path)) return createReadStream(path);
  try {
    return await new ObjectStore(objectStoreSettings(process.env), createTimers()).get(
      parseObjectUrl(path),
    );
  } catch (error) {
    if (error instanceof ObjectStoreError) throw new StorageError("missing", error.message);
    throw new ConfigError([(error as Error).message]);
  }
}

/** @throws ConfigError */
function isDirectory(path: string): boolean {
  if (path === "-" || isObjectUrl(path)) return false;
  try {
    return statSync(path).isDirectory();
  } catch (error) {
    throw new ConfigError([`${path}: ${explainError(error)}`]);
  }
}

function describeCounts({
  restored,
  known,
  skipped,
  held,
  resent,
  earlier,
}: RestoreCounts): readonly string[] {
  const lines = [`${restored} tasks restored, ${known} already on the server and left unchanged`];
  if (skipped > 0)
    lines.push(
      `${skipped} skipped: tasks with a workflow, a parent or steps, or payloads that are not JSON`,
    );
  if (held > 0) lines.push(`${held} skipped: other tasks hold their keys`);
  if (resent > 0) lines.push(`${resent} skipped: unique tasks that seem to have been sent again`);
  if (earlier > 0)
    lines.push(
      `${earlier} skipped: earlier tasks, which the server may have finished or purged; --created-after <time> restores them, and they may then run twice`,
    );
  return lines;
}

function describe(restored: RestoreResult, root: string, isCheck: boolean): readonly string[] {
  const { damages, shards, shardCount, missingShards, timeMs } = restored;
  if (damages.length > 0) return [...damages, "the backup is damaged: nothing was restored"];
  const queues = new Map<string, { unfinished: number; failed: number }>();
  for (const { tenant, name, unfinished, failed } of shards.flatMap((shard) => shard.queues)) {
    if (tenant === systemTenant) continue;
    const label = tenant === "" ? name : `${tenant} ${name}`;
    const sum = queues.get(label) ?? { unfinished: 0, failed: 0 };
    queues.set(label, { unfinished: sum.unfinished + unfinished, failed: sum.failed + failed });
  }
  const lines = [...queues].map(
    ([label, { unfinished, failed }]) => `${label}: ${unfinished} unfinished, ${failed} failed`,
  );
  const leases = shards.reduce((sum, shard) => sum + shard.leases, 0);
  const when = timeMs > 0 ? formatTime(timeMs) : "before the first task";
  if (shards.length < shardCount) lines.push(`only ${shards.length} of ${shardCount} shards`);
  lines.push(`as of ${when}; ${leases} leases released`);
  if (missingShards.length > 0)
    lines.push(`the backup is INCOMPLETE: ${missingShardsText(missingShards)}`);
  else if (isCheck) lines.push("the backup is intact");
  if (!isCheck) lines.push(`restored into ${root}: start the node`);
  return lines;
}

/**
 * Reads a point-in-time copy of a data directory, such as a volume snapshot, without modifying it.
 * @throws ConfigError if it is not a data directory; StorageError
 */
export function readDataDirectory(files: Files, root: string): RestoreSource {
  const shards = files
    .listSync(root)
    .map((name) => /^shard-(\d{1,3})$/.exec(name)?.[1])
    .filter((digits) => digits !== undefined)
    .map(Number);
  const [first] = shards;
  if (first === undefined) throw new ConfigError([`${root}: is not a data directory`]);
  const { nodeId, shardCount, clusterNodes } = readHeader(files, `${root}/shard-${first}`);
  const stored = readTableFile(files, root)?.replicas;
  const replicas = clusterNodes.length > 0 && stored === 1 ? undefined : stored;
  return {
    manifest: { release: "", nodeId, createdAtMs: 0, shardCount, shards, replicas },
    files: filesOf(files, root, shards),
  };
}

async function* filesOf(
  files: Files,
  root: string,
  shards: readonly number[],
): AsyncGenerator<ArchivedFile> {
  for (const shard of shards) {
    const path = `${root}/shard-${shard}`;
    const store = generationPath(path, readCurrent(files, path));
    for (const name of files.listSync(store)) {
      if (!isStoreFile(name)) continue;
      // A file that the reader skips must not be opened.
      const open = () => createReadStream(`${store}/${name}`)[Symbol.asyncIterator]();
      const chunks: AsyncIterable<Buffer> = { [Symbol.asyncIterator]: open };
      yield { shard, file: { name, bytes: files.sizeSync(`${store}/${name}`) }, chunks };
    }
  }
}
