/**
 * The backup format: a tar archive, optionally compressed with gzip. Its entries are:
 *
 *     backup.json      the manifest (BackupManifest)
 *     shard-<n>/<file> the files of a point-in-time copy of each shard's store
 *     end              an empty marker; without it, the archive is truncated
 */
import { pipeline, Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { createGunzip } from "node:zlib";
import { extract, type Pack, pack } from "tar-stream";
import { ChunkPool, type Recycler } from "../../../common/base/chunk-pool.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { systemErrorOf } from "../../../common/base/system-errors.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import type { StoreCopy, StoreFile } from "../../../engine/storage/store-copy.ts";
import type { ReplicaCount } from "../../cluster/placement/table.ts";

/** The format version. Other archives are refused. */
const format = 2;
const manifestName = "backup.json";
const endName = "end";
const manifestBytesMax = 1_000_000;
const fileName = /^shard-(\d{1,3})\/([A-Za-z0-9.-]{1,64})$/;

export interface BackupManifest {
  /** Version of the program that created the backup. */
  readonly release: string;
  readonly nodeId: string;
  /** Creation time by that node's wall clock, in Unix ms; for information only. */
  readonly createdAtMs: number;
  /** Total number of shards in the node or cluster. */
  readonly shardCount: number;
  /** The shards in the archive: all, or those of one node. */
  readonly shards: readonly number[];
  /** The number of replicas per shard, which a restore keeps. Absent if the cluster had no choice. */
  readonly replicas?: ReplicaCount | undefined;
  /** Present in an incomplete backup: the shards that it should have, but that were unavailable. */
  readonly missingShards?: readonly number[];
}

/**
 * Returns the archive as a stream, which reads the copies with backpressure. The copies are closed
 * when the stream ends or is destroyed.
 * @param copies - in the order of `manifest.shards`
 */
export function writeArchive(
  manifest: BackupManifest,
  copies: readonly StoreCopy[],
): Readable & Recycler {
  const archive = pack();
  const pool = new ChunkPool(constants.snapshotChunkBytes);
  fill(archive, manifest, copies, pool).catch((error: unknown) => archive.destroy(error as Error));
  archive.once("close", () => {
    for (const copy of copies) copy.close();
  });
  const stream = Readable.from(archive, {
    objectMode: false,
    highWaterMark: constants.snapshotChunkBytes,
  });
  return Object.assign(stream, { recycle: (chunk: Buffer) => pool.recycle(chunk) });
}

async function fill(
  archive: Pack,
  manifest: BackupManifest,
  copies: readonly StoreCopy[],
  pool: ChunkPool,
): Promise<void> {
  const text = Buffer.from(`${JSON.stringify({ format, ...manifest }, null, 2)}\n`);
  await put(archive, manifestName, text.length, [text]);
  for (const [i, copy] of copies.entries()) {
    for (const file of copy.files) {
      const name = `shard-${manifest.shards[i]}/${file.name}`;
      await put(archive, name, file.bytes, chunksOf(copy, file, pool));
    }
  }
  await put(archive, endName, 0, []);
  archive.finalize();
}

async function* chunksOf(
  copy: StoreCopy,
  file: StoreFile,
  pool: ChunkPool,
): AsyncGenerator<Buffer> {
  for (let at = 0; at < file.bytes;) {
    const block = pool.take();
    const bytes = await copy.read(file, at, block.length, block);
    pool.track(block, bytes);
    at += bytes.length;
    yield bytes;
  }
}

/** Writes an entry. Resolves when the reader has consumed it. */
function put(
  archive: Pack,
  name: string,
  size: number,
  chunks: AsyncIterable<Buffer> | Iterable<Buffer>,
): Promise<void> {
  return new Promise((resolve, reject) => {
    const done = (error?: Error | null) => (error ? reject(error) : resolve());
    const header = { name, size, mode: 0o600 };
    if (size === 0) archive.entry(header, "", done);
    else
      pipeline(
        Readable.from(chunks),
        archive.entry(header, done),
        (error) => error && reject(error),
      );
  });
}

export interface ArchivedFile {
  readonly shard: number;
  readonly file: StoreFile;
  readonly chunks: AsyncIterable<Buffer>;
}

/**
 * Reads an archive: first its manifest, then the files. Each file's chunks must be consumed before
 * the next file.
 * @param path - the archive's name in error messages
 * @throws StorageError, also while files are read: corrupt (not a backup, damaged or truncated) or
 *   unsupported_format
 */
export async function readArchive(
  source: Readable,
  path: string,
): Promise<{ readonly manifest: BackupManifest; readonly files: AsyncGenerator<ArchivedFile> }> {
  const entries = entriesOf(await decompressed(source, path), path);
  const first = await entries.next();
  if (first.done || first.value.name !== manifestName || first.value.size > manifestBytesMax) {
    throw new StorageError("corrupt", `${path}: is not a backup`);
  }
  const manifest = parseManifest(await buffer(first.value.chunks), path);
  return { manifest, files: filesOf(entries, path) };
}

interface RawEntry {
  readonly name: string;
  readonly size: number;
  readonly chunks: AsyncIterable<Buffer>;
}

/** Decompresses the stream if it starts with the gzip magic number. */
async function decompressed(source: Readable, path: string): Promise<Readable> {
  const chunks = source[Symbol.asyncIterator]() as AsyncIterableIterator<Buffer>;
  let first: Buffer;
  try {
    first = (await chunks.next()).value ?? Buffer.alloc(0);
  } catch (error) {
    throw damaged(path, error);
  }
  const all = async function* (): AsyncGenerator<Buffer> {
    yield first;
    yield* chunks;
  };
  const plain = Readable.from(all(), { objectMode: false });
  if (first[0] !== 0x1f || first[1] !== 0x8b) return plain;
  // A source error destroys the returned stream.
  return pipeline(plain, createGunzip(), () => undefined);
}

async function* entriesOf(archive: Readable, path: string): AsyncGenerator<RawEntry> {
  const reader = extract();
  pipeline(archive, reader, () => undefined);
  try {
    for await (const entry of reader) {
      const { name, size = 0 } = entry.header;
      yield { name, size, chunks: readable(entry as AsyncIterable<Buffer>, path) };
      entry.resume();
    }
  } catch (error) {
    throw damaged(path, error);
  }
}

async function* readable(chunks: AsyncIterable<Buffer>, path: string): AsyncGenerator<Buffer> {
  try {
    yield* chunks;
  } catch (error) {
    throw damaged(path, error);
  }
}

/** Wraps an error from gzip, tar or the disk. */
function damaged(path: string, error: unknown): StorageError {
  const code = systemErrorOf(error) === null ? "corrupt" : "io";
  return new StorageError(code, `${path}: ${(error as Error).message}`, error);
}

async function* filesOf(
  entries: AsyncGenerator<RawEntry>,
  path: string,
): AsyncGenerator<ArchivedFile> {
  let isComplete = false;
  for await (const { name, size, chunks } of entries) {
    if (name === endName) {
      isComplete = true;
      continue;
    }
    const [, shard, file = ""] = fileName.exec(name) ?? [];
    if (shard === undefined)
      throw new StorageError("corrupt", `${path}: has an unknown entry ${name}`);
    yield { shard: Number(shard), file: { name: file, bytes: size }, chunks };
  }
  if (!isComplete) throw new StorageError("corrupt", `${path}: is truncated`);
}

function parseManifest(bytes: Buffer, path: string): BackupManifest {
  let value: Partial<BackupManifest> & { readonly format?: number };
  try {
    value = JSON.parse(bytes.toString("utf8"));
  } catch {
    throw new StorageError("corrupt", `${path}: ${manifestName} is damaged`);
  }
  if (typeof value.format === "number" && value.format !== format) {
    throw new StorageError(
      "unsupported_format",
      `${path}: backup format ${value.format}, supported: ${format}: restore it with the build that created it, version ${value.release}`,
    );
  }
  const { release = "", nodeId = "", createdAtMs = 0, shardCount = 0, shards } = value;
  const { replicas, missingShards } = value;
  const isList = (list: unknown): list is number[] =>
    Array.isArray(list) && list.every(Number.isInteger);
  const isValid = isList(shards) && isList(missingShards ?? []) && Number.isInteger(shardCount);
  const hasValidReplicas = [undefined, 1, 3, 5, "all"].includes(replicas);
  if (value.format !== format || !isValid || !hasValidReplicas) {
    throw new StorageError("corrupt", `${path}: ${manifestName} is damaged`);
  }
  const optional = { ...(replicas && { replicas }), ...(missingShards && { missingShards }) };
  return { release, nodeId, createdAtMs, shardCount, shards, ...optional };
}
