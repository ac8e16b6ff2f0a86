/**
 * The `ClusterMap` of a running node. Each node sends its announcement to a peer when they connect
 * and whenever it changes. A node that learns of a newer table requests it from one peer, so a change
 * costs one copy per node.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import {
  type Codec,
  decodeWith,
  encodeRow,
  field,
  listOf,
  optional,
  recordOf,
} from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Logger, Timers } from "../../../common/base/effects.ts";
import { nodeFrames } from "../../../engine/shard/replication/replica-frames.ts";
import type { CopyRefusal } from "../../../engine/shard/replication/snapshot-sender.ts";
import type { Files } from "../../../engine/storage/files.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import { readSealedFile, writeSealedFile } from "../../../engine/storage/sealed-file.ts";
import {
  type NodeIdentity,
  nodeGroup,
  type Transport,
} from "../../../engine/transport/transport.ts";
import type { ClusterMap, LedShard, NodeAnnouncement } from "./cluster-map.ts";
import type { PlacementTable } from "./table.ts";
import { decodeTable, encodeTable, invalidFieldOf } from "./table-codec.ts";

export interface PeerMapDeps {
  readonly selfId: StoreId;
  readonly transport: Pick<Transport, "send">;
  readonly timers: Timers;
  /** The table in the data directory; null if there is none. */
  readonly stored: PlacementTable | null;
  /** Persists a table. */
  readonly save: (table: PlacementTable) => void;
  /** Stops the node, because a table could not be saved. */
  readonly fatal: (error: unknown) => void;
  /** Returns the cluster whose tables count; "" if it is not known yet. */
  readonly clusterId: () => string;
  /** Returns version 0; null until this node has joined. */
  readonly derive: () => PlacementTable | null;
  /** Returns what this node announces about itself. */
  readonly status: () => Omit<NodeAnnouncement, "tableVersion">;
}

interface MapPeer {
  announcement: NodeAnnouncement | null;
  /** This node's announcement as it was last sent to the peer. */
  sent: Buffer | null;
}

export class PeerMap implements ClusterMap {
  table: PlacementTable | null;
  private readonly deps: PeerMapDeps;
  /** The connected peers. */
  private readonly peers = new Map<StoreId, MapPeer>();
  private readonly listeners = new Set<() => void>();
  private own: NodeAnnouncement | null = null;
  private encoded: Buffer = Buffer.alloc(0);
  /** Whether a table was requested since the last tick and has not arrived. */
  private isFetching = false;
  private isRefreshDue = false;

  constructor(deps: PeerMapDeps) {
    this.deps = deps;
    this.table = deps.stored?.clusterId === deps.clusterId() ? deps.stored : null;
  }

  /** The version of the table; 0 until this node has seen a stored one. */
  get version(): number {
    return this.table?.version ?? 0;
  }

  /** @param clusterId - the cluster that this node is about to join */
  adopt(table: PlacementTable, clusterId = this.deps.clusterId()): void {
    if (table.clusterId !== clusterId || table.version <= this.version) return;
    try {
      this.deps.save(table);
    } catch (error) {
      this.deps.fatal(error);
      return;
    }
    this.table = table;
    this.update(true);
  }

  announcementOf(storeId: StoreId): NodeAnnouncement | null {
    if (storeId === this.deps.selfId) return this.own;
    return this.peers.get(storeId)?.announcement ?? null;
  }

  onChange(listener: () => void): () => void {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  /** Call when this node's status or replicas have changed. Calls in one iteration are merged. */
  refresh(): void {
    if (this.isRefreshDue) return;
    this.isRefreshDue = true;
    this.deps.timers.soon(() => {
      this.isRefreshDue = false;
      this.update(false);
    });
  }

  /** Repeats what a full buffer or a broken connection has lost. Call it periodically. */
  tick(): void {
    this.isFetching = false;
    if (this.version === 0) this.update(false);
    else this.exchange();
  }

  /** Brings version 0 and this node's announcement up to date, and reports any change. */
  update(hasChanged: boolean): void {
    const before = this.table;
    if (this.version === 0) {
      const derived = this.deps.derive();
      if (JSON.stringify(derived) !== JSON.stringify(before)) this.table = derived;
    }
    const own = { ...this.deps.status(), tableVersion: this.version };
    const encoded = encodeRow(announcementCodec, own);
    const isNew = !encoded.equals(this.encoded);
    if (isNew) [this.own, this.encoded] = [own, encoded];
    this.exchange();
    if (!hasChanged && !isNew && this.table === before) return;
    for (const listener of this.listeners) listener();
  }

  private exchange(): void {
    const { encoded } = this;
    const canAdopt = this.deps.clusterId() !== "";
    for (const [id, peer] of this.peers) {
      if (peer.sent !== encoded && this.send(id, nodeFrames.announcement, [encoded])) {
        peer.sent = encoded;
      }
      if (canAdopt && !this.isFetching && (peer.announcement?.tableVersion ?? 0) > this.version) {
        this.isFetching = this.send(id, nodeFrames.tableRequest, []);
      }
    }
  }

  private send(to: StoreId, type: number, parts: readonly Uint8Array[]): boolean {
    return this.deps.transport.send(to, "control", nodeGroup, type, parts);
  }

  connected({ storeId }: NodeIdentity): void {
    this.peers.set(storeId, { announcement: null, sent: null });
    this.update(true);
  }

  disconnected(storeId: StoreId): void {
    this.peers.delete(storeId);
    this.update(true);
  }

  /** Handles a frame, and returns false if it is not one of this protocol. @throws DecodeError */
  frame(from: StoreId, type: number, body: Buffer): boolean {
    const peer = this.peers.get(from);
    if (!peer) return false;
    if (type === nodeFrames.announcement) {
      peer.announcement = decodeWith(announcementCodec, body);
      this.update(true);
    } else if (type === nodeFrames.tableRequest) {
      if (this.table && this.version > 0) {
        this.send(from, nodeFrames.table, [encodeTable(this.table)]);
      }
    } else if (type === nodeFrames.table) {
      const table = decodeTable(body);
      // The table of another cluster is not requested again before the next tick.
      if (table.clusterId === this.deps.clusterId()) this.isFetching = false;
      this.adopt(table);
      this.exchange();
    } else return false;
    return true;
  }
}

const refusalCodec = recordOf<CopyRefusal>({
  storeId: field.u64 as Codec<StoreId>,
  reason: field.utf8,
  isCostly: optional(field.bool),
});

const announcementCodec = recordOf<NodeAnnouncement>({
  tableVersion: field.varint,
  zone: field.utf8,
  isDiskFull: field.bool,
  spareBytes: optional(field.u64),
  led: listOf(
    recordOf<LedShard>({
      shard: field.varint,
      term: field.varint,
      reachedVersion: field.varint,
      bytes: optional(field.u64),
      transfer: optional(recordOf({ sentBytes: field.u64, totalBytes: field.u64 })),
      refusals: optional(listOf(refusalCodec)),
      obstacle: optional(field.utf8),
      incarnation: optional(field.varint),
    }),
  ),
});

const fileName = "placement";
const fileVersion = 1;
const bytesMax = constants.placementFileBytes;

/** Writes `<root>/placement` durably. @throws StorageError io */
export function writeTableFile(files: Files, root: string, table: PlacementTable): void {
  writeSealedFile(files, root, fileName, fileVersion, table);
}

/**
 * Returns null if there is no such file, or if it is corrupt: shard 0 and the peers have the table.
 * @throws StorageError unsupported_format, io
 */
export function readTableFile(files: Files, root: string, logger?: Logger): PlacementTable | null {
  if (!files.existsSync(`${root}/${fileName}`)) return null;
  try {
    const table = readSealedFile(files, root, fileName, fileVersion, bytesMax) as PlacementTable;
    const invalid = invalidFieldOf(table);
    if (invalid === null) return table;
    throw new StorageError("corrupt", `${root}/${fileName}: invalid ${invalid}`);
  } catch (error) {
    if (!(error instanceof StorageError) || error.code !== "corrupt") throw error;
    logger?.warn("fetching the placement table from the cluster", { reason: error.message });
    return null;
  }
}
