/** The three frames of a snapshot transfer: offer, chunk and response. */

import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { enumOf, field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { isStoreFile, type StoreFile } from "../../storage/store-copy.ts";
import type { AppliedPoint } from "../checkpoint.ts";

/** Announces a snapshot: its log position and its files. */
export interface SnapshotOffer {
  /** The transfer id, chosen by the sender and repeated in every frame. */
  readonly transfer: number;
  /** The last entry that the snapshot includes. */
  readonly point: AppliedPoint;
  readonly files: readonly StoreFile[];
}

/** A part of one file. Files and chunks are sent in order, without gaps. */
export interface SnapshotChunk {
  readonly transfer: number;
  readonly file: number;
  readonly at: number;
  readonly bytes: Buffer;
}

export const noSpaceReason = "not enough disk space";

const snapshotResponseKinds = ["progress", "rejected", "done"] as const;

/** `progress` acknowledges `chunks` written chunks; `rejected` and `done` end the transfer. */
export interface SnapshotResponse {
  readonly transfer: number;
  readonly kind: (typeof snapshotResponseKinds)[number];
  readonly chunks: number;
  readonly reason: string;
}

export function encodeOffer({ transfer, point, files }: SnapshotOffer): Buffer {
  const out = new ByteWriter(64 + 32 * files.length);
  out.u64(transfer);
  out.u64(point.index);
  out.u64(point.term);
  out.varint(files.length);
  for (const { name, bytes } of files) {
    out.utf8(name);
    out.varint(bytes);
  }
  return out.finish();
}

/** @throws DecodeError */
export function decodeOffer(body: Buffer): SnapshotOffer {
  const input = new ByteReader(body);
  const transfer = input.u64();
  const point = { index: input.u64(), term: input.u64() };
  const count = input.varint();
  if (count > constants.snapshotFiles) throw new DecodeError(`${count} files in a snapshot`);
  const files = Array.from({ length: count }, () => {
    const name = input.sized().toString("latin1");
    return { name, bytes: input.varint() };
  });
  const isDistinct = new Set(files.map(({ name }) => name)).size === files.length;
  if (!isDistinct || !files.every(({ name }) => isStoreFileName(name))) {
    throw new DecodeError("invalid file name in a snapshot");
  }
  return { transfer, point, files };
}

/** File names come from a peer, so anything but a store file must be rejected. */
function isStoreFileName(name: string): boolean {
  return isStoreFile(name) || name === "rows";
}

export function encodeChunk(chunk: SnapshotChunk): Buffer[] {
  const header = new ByteWriter(24);
  header.u64(chunk.transfer);
  header.varint(chunk.file);
  header.varint(chunk.at);
  return [header.finish(), chunk.bytes];
}

/** @throws DecodeError */
export function decodeChunk(body: Buffer): SnapshotChunk {
  const input = new ByteReader(body);
  const [transfer, file, at] = [input.u64(), input.varint(), input.varint()];
  return { transfer, file, at, bytes: input.bytes(input.left) };
}

export const snapshotResponseCodec = recordOf<SnapshotResponse>({
  transfer: field.u64,
  kind: enumOf(snapshotResponseKinds),
  chunks: field.varint,
  reason: field.utf8,
});
