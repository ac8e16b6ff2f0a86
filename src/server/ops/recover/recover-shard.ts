/**
 * Recovery of one shard in an offline data directory. Every row is verified. A damaged store is
 * rebuilt next to the old one, and replaces it only on `apply`.
 *
 *   checked → intact, or damaged → salvaged (the new store is built) → applied or discarded
 */
import { type ShardId, type StoreId, toLogIndex, toTerm } from "../../../common/base/brand.ts";
import { DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { UnsupportedFormatError } from "../../../common/base/unsupported-format.ts";
import type { ModuleRegistry } from "../../../engine/queue/registry.ts";
import type { AppliedPoint } from "../../../engine/shard/checkpoint.ts";
import type { RebuildWriter } from "../../../engine/shard/rebuild/blocks.ts";
import {
  type GroupState,
  groupOfOne,
  inspectGroup,
} from "../../../engine/shard/rebuild/force-group.ts";
import { type RebuildReport, rebuildShard } from "../../../engine/shard/rebuild/rebuild.ts";
import {
  type HistoryEnd,
  type ResumedStore,
  resumeStores,
} from "../../../engine/shard/rebuild/resume.ts";
import type { TokenBounds } from "../../../engine/shard/rebuild/token-floor.ts";
import {
  decodeLogStart,
  type LogStart,
  logStartKey,
} from "../../../engine/shard/replication/log-store.ts";
import { generationPath, readCurrent, writeCurrent } from "../../../engine/storage/current-file.ts";
import type { Salvage, StorageEngine } from "../../../engine/storage/engine.ts";
import {
  createFenceFile,
  initFenceFile,
  type LogFence,
  reachesFence,
} from "../../../engine/storage/fence-file.ts";
import type { Files } from "../../../engine/storage/files.ts";
import {
  readHeader,
  type StoreIdentity,
  writeHeader,
} from "../../../engine/storage/header-file.ts";
import { type Kv, type KvBatch, StorageError } from "../../../engine/storage/kv.ts";
import { checkAtStart } from "../../../engine/storage/scrub.ts";
import { finishRenames, shardPath } from "../../../engine/storage/store-directory.ts";
import { createVoteFile, initVoteFile, type Vote } from "../../../engine/storage/vote-file.ts";

export interface ShardRecoveryDeps {
  readonly registry: ModuleRegistry;
  readonly files: Files;
  readonly engine: StorageEngine;
  readonly root: string;
  readonly identity: StoreIdentity;
  /** The log start of a store that has never been written to. */
  readonly first: LogStart;
}

/** A row or record that is quarantined instead of kept. */
export interface DiscardedRecord {
  readonly why: string;
  readonly key: Buffer;
  readonly bytes: Buffer;
}

/** The result of rebuilding a damaged shard. */
export interface RebuiltShard {
  readonly report: RebuildReport;
  /** The log start recorded in the damaged store, or null if it was lost. */
  readonly start: LogStart | null;
  readonly discarded: readonly DiscardedRecord[];
}

export class ShardRecovery {
  readonly shard: ShardId;
  readonly path: string;
  /** One line per problem. */
  readonly damages: string[] = [];
  /** Set if the shard is intact. */
  group: GroupState | null = null;
  /** Set once a damaged shard has been salvaged. */
  rebuilt: RebuiltShard | null = null;
  private readonly deps: ShardRecoveryDeps;
  /** Generation of the existing store, or 0 if there is none. */
  private readonly generation: number;

  constructor(deps: ShardRecoveryDeps, shard: ShardId) {
    this.deps = deps;
    this.shard = shard;
    this.path = shardPath(deps.root, shard);
    this.generation = generationOf(deps.files, this.path);
  }

  /**
   * Verifies the store. Modifies nothing that a normal start would not.
   * @param depth - all data, or only what is checked at startup
   * @throws StorageError io, locked
   */
  async check(depth: "all" | "start" = "all"): Promise<void> {
    try {
      await this.readAll(depth);
    } catch (error) {
      this.damages.push(damageOf(error));
    }
  }

  private async readAll(depth: "all" | "start"): Promise<void> {
    const { files, engine, identity, root } = this.deps;
    finishRenames(files, root, [this.shard], identity);
    const { shard: _, ...found } = readHeader(files, this.path);
    if (JSON.stringify(found) !== JSON.stringify(identity)) {
      throw new StorageError("corrupt", `${this.path}/header belongs to another store`);
    }
    const vote = this.readVote();
    const fence = this.readFence();
    const kvPath = generationPath(this.path, readCurrent(files, this.path));
    const budget = depth === "all" ? Number.POSITIVE_INFINITY : constants.startCheckBytes;
    const nothingElse = () => Promise.resolve();
    await checkAtStart(engine, kvPath, budget / identity.shardCount, nothingElse);
    const kv = await engine.open(kvPath, { createIfMissing: false });
    try {
      const group = await this.readLog(kv, vote, fence);
      if (depth === "all") await this.readRows(kv, vote, fence);
      this.group = group;
    } finally {
      await kv.close();
    }
  }

  private async readLog(kv: Kv, vote: Vote, fence: LogFence): Promise<GroupState> {
    const group = await inspectGroup(kv, vote, this.deps.first, this.deps.registry);
    const { last } = group;
    if (!reachesFence(fence, toTerm(last.term), toLogIndex(last.index))) {
      const text = `the log ends at ${last.index}, but was synced up to ${fence.index}`;
      throw new StorageError("corrupt", text);
    }
    return group;
  }

  private async readRows(kv: Kv, vote: Vote, fence: LogFence): Promise<void> {
    const { first, identity } = this.deps;
    const put = () => undefined;
    const writer = { put, maybeFlush: () => Promise.resolve() };
    const report = await rebuildShard(kv, writer, {
      registry: this.deps.registry,
      group: groupOfOne(identity.storeId, []),
      first: pointOf(first),
      fence,
      term: vote.term,
      quarantine: (why, key) => {
        throw new StorageError("corrupt", `${why}: ${key.toString("hex")}`);
      },
    });
    const inconsistency = inconsistencyOf(report);
    if (inconsistency !== "") throw new StorageError("corrupt", inconsistency);
  }

  private readVote(): Vote {
    const file = createVoteFile(this.deps.files, this.path);
    const vote = file.load();
    file.closeSync();
    return vote;
  }

  private readFence(): LogFence {
    const file = createFenceFile(this.deps.files, this.path);
    const fence = file.load();
    file.closeSync();
    return fence;
  }

  /** Builds the replacement for the damaged store. @throws StorageError io */
  async salvage(): Promise<void> {
    const { files, engine, identity, first } = this.deps;
    const { storeId } = identity;
    files.makeDirectorySync(this.path);
    const salvage = await engine.salvage(this.oldPath, `${this.path}/salvage`);
    const discarded: DiscardedRecord[] = [];
    try {
      const start = await startOf(salvage.kv);
      const report = await this.build(salvage, {
        registry: this.deps.registry,
        group: groupOfOne(storeId, start?.members ?? first.members),
        first: pointOf(first),
        fence: orElse<AppliedPoint>(() => this.readFence(), { index: 0, term: 0 }),
        term: orElse(() => this.readVote().term as number, 0),
        quarantine: (why, key, bytes) => discarded.push({ why, key, bytes: Buffer.from(bytes) }),
      });
      for (const { key, record } of salvage.bad) {
        discarded.push({ why: "record with a bad checksum", key, bytes: record });
      }
      for (const damage of salvage.damages)
        if (!this.damages.includes(damage)) this.damages.push(damage);
      this.rebuilt = { report, start, discarded };
    } finally {
      await salvage.close();
    }
  }

  private async build(
    { kv }: Salvage,
    options: Parameters<typeof rebuildShard>[2],
  ): Promise<RebuildReport> {
    const { files, engine } = this.deps;
    const { newPath } = this;
    files.removeSync(newPath);
    files.makeDirectorySync(newPath);
    const target = await engine.open(newPath, { createIfMissing: true });
    try {
      const writer = new BatchWriter(target);
      const report = await rebuildShard(kv, writer, options);
      await writer.finish();
      return report;
    } finally {
      await target.close();
      files.syncDirectorySync(newPath);
    }
  }

  private get oldPath(): string {
    return generationPath(this.path, this.generation);
  }

  private get newPath(): string {
    return generationPath(this.path, this.generation + 1);
  }

  /**
   * Switches to the new store, and moves the old one and the quarantined records to `asidePath`.
   */
  apply(asidePath: string): void {
    const { files, identity } = this.deps;
    const { rebuilt, generation } = this;
    if (!rebuilt) return;
    const { last } = rebuilt.report;
    files.makeDirectorySync(asidePath);
    files.writeSync(`${asidePath}/records.jsonl`, linesOf(rebuilt.discarded));
    // Any of these files may be the damaged one. A readable vote is preserved.
    if (orElse(() => this.readVote(), null) === null) initVoteFile(files, this.path, last.term);
    files.removeSync(`${this.path}/fence`);
    initFenceFile(files, this.path, last);
    writeHeader(files, this.path, { ...identity, shard: this.shard });
    writeCurrent(files, this.path, generation + 1);
    const old = generationPath(this.path, generation);
    if (files.existsSync(old)) files.renameSync(old, `${asidePath}/store`);
    files.syncDirectorySync(this.path);
    files.syncDirectorySync(asidePath);
  }

  /** Deletes the rebuilt store. */
  discard(): void {
    if (this.rebuilt) this.deps.files.removeSync(this.newPath);
  }

  /** Opens the current store, for changing its Raft group. */
  async withStore<T>(work: (kv: Kv, vote: Vote) => Promise<T>): Promise<T> {
    const { files, engine } = this.deps;
    const kvPath = generationPath(this.path, readCurrent(files, this.path));
    const kv = await engine.open(kvPath, { createIfMissing: false });
    try {
      return await work(kv, this.readVote());
    } finally {
      await kv.close();
    }
  }

  get storeId(): StoreId {
    return this.deps.identity.storeId;
  }
}

/** Opens the stores of all of a node's shards, and runs `resumeStores` on them. */
export async function resumeNode(
  { registry, identity, first }: Pick<ShardRecoveryDeps, "registry" | "identity" | "first">,
  shards: readonly ShardRecovery[],
  bounds: TokenBounds,
  opened: readonly ResumedStore[] = [],
): Promise<HistoryEnd> {
  const next = shards[opened.length];
  if (!next) return resumeStores(registry, opened, first, bounds);
  const home = { shard: next.shard, shards: identity.shardCount };
  return next.withStore((kv, vote) => {
    const store = { home, kv, vote, isRebuilt: next.rebuilt !== null };
    return resumeNode({ registry, identity, first }, shards, bounds, [...opened, store]);
  });
}

/** Writes rows in synced batches. */
class BatchWriter implements RebuildWriter {
  private readonly kv: Kv;
  private batch: KvBatch;

  constructor(kv: Kv) {
    this.kv = kv;
    this.batch = kv.batch();
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.batch.put(key, value);
  }

  async maybeFlush(): Promise<void> {
    const { ops, bytes } = this.batch;
    if (ops < constants.checkpointOps && bytes < constants.checkpointBytes) return;
    await this.batch.write();
    this.batch = this.kv.batch();
  }

  async finish(): Promise<void> {
    await this.batch.write();
  }
}

/** Returns the generation named in `current`, or else the newest one present. */
function generationOf(files: Files, path: string): number {
  const named = orElse(() => readCurrent(files, path), 0);
  if (named > 0 || !files.existsSync(path)) return named;
  const numbers = files.listSync(path).map((name) => /^db-(\d+)$/.exec(name)?.[1]);
  return Math.max(0, ...numbers.map((number) => Number(number ?? 0)));
}

function pointOf({ compactedIndex: index, compactedTerm: term }: LogStart): AppliedPoint {
  return { index, term };
}

async function startOf(kv: Kv): Promise<LogStart | null> {
  const row = await kv.get(logStartKey);
  return row ? orElse(() => decodeLogStart(row), null) : null;
}

/** Describes inconsistencies between individually valid rows. Returns "" if there are none. */
function inconsistencyOf(report: RebuildReport): string {
  const lost = lossesOf(report);
  if (lost.length > 0) return lost.join(", ");
  const { missingRows, strayRows, gaps } = report;
  if (gaps.length > 0) return "the log has gaps";
  return missingRows + strayRows > 0
    ? `index rows: ${missingRows} missing, ${strayRows} stray`
    : "";
}

/** Describes the data that a rebuilt store has lost. */
export function lossesOf(report: RebuildReport): string[] {
  const counts: readonly (readonly [number, string])[] = [
    [report.withoutPayload, "tasks whose payload is missing"],
    [report.withoutState, "tasks whose state is missing"],
    [report.withoutQueue, "tasks whose queue name is missing"],
    [report.duplicateIds, "tasks whose id a newer task has"],
    [report.brokenRuns, "blocks of up to 256 tasks whose state is corrupt"],
    [report.withoutResult, "results or errors of tasks that are kept"],
    [report.brokenRows, "rows of other features"],
    [report.unknownRows, "rows of unknown types, written by a later version"],
  ];
  const lost = counts.filter(([count]) => count > 0).map(([count, what]) => `${count} ${what}`);
  if (report.isPointLost) lost.push("the applied index of the last checkpoint");
  return lost;
}

function linesOf(discarded: readonly DiscardedRecord[]): Buffer {
  const lines = discarded.map(({ why, key, bytes }) =>
    JSON.stringify({ why, key: key.toString("hex"), base64: bytes.toString("base64") }),
  );
  return Buffer.from(lines.map((line) => `${line}\n`).join(""));
}

/**
 * Returns the message of a corruption error.
 * @throws any other error, such as another process's lock, a newer format or an I/O failure
 */
function damageOf(error: unknown): string {
  if (error instanceof UnsupportedFormatError) throw error;
  if (error instanceof DecodeError) return error.message;
  return damageText(error);
}

/** Returns the result of `read`, or the fallback if the data is corrupt. */
function orElse<T>(read: () => T, fallback: T): T {
  try {
    return read();
  } catch (error) {
    damageOf(error);
    return fallback;
  }
}

/** Returns the message of an error that reports a corrupt or missing file. Rethrows any other. */
export function damageText(error: unknown): string {
  const isDamage =
    error instanceof StorageError && (error.code === "corrupt" || error.code === "missing");
  if (isDamage) return error.message;
  throw error;
}
