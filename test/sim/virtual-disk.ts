/**
 * A virtual disk that survives node crashes and reproduces the failures observed with LevelDB 1.20
 * on real disks. Files and stores share one directory tree. Durable and unsynced data are tracked
 * separately.
 *
 * All randomness comes from `unit` and all delays from `schedule`, so a seed is deterministic.
 */
import { StorageError } from "../../src/engine/storage/kv.ts";
import { flipBit } from "./flip-bit.ts";
import { VirtualStore } from "./virtual-store.ts";

export interface VirtualDiskEffects {
  /** Uniform in 0 ≤ x < 1, seeded. */
  unit(): number;
  /** Calls back later in virtual time; operations of one store may complete in any order. */
  schedule(callback: () => void): void;
}

export interface VirtualFile {
  readonly kind: "file";
  data: Buffer;
  /** Writes in progress, which a crash may or may not leave on the disk. */
  readonly inFlight: Set<SlotWrite>;
}

export interface SlotWrite {
  readonly at: number;
  readonly bytes: Buffer;
}

export interface VirtualDirectory {
  readonly kind: "directory";
  entries: Map<string, VirtualNode>;
  /** The entries that survive a power loss. */
  durable: Map<string, VirtualNode>;
  /** The key-value store in this directory, if there is one. */
  store: VirtualStore | undefined;
}

export type VirtualNode = VirtualFile | VirtualDirectory;

interface Place {
  readonly directory: VirtualDirectory;
  readonly name: string;
}

export type CrashKind =
  | "kill" // the process dies; written data survives
  | "power"; // power loss; only synced data is guaranteed to survive

export class VirtualDisk {
  readonly effects: VirtualDiskEffects;
  /** Incremented by each crash, which invalidates the handles of earlier epochs. */
  epoch = 0;
  /** Whether writes fail for lack of space. */
  full = false;
  /** Number of upcoming syncs that will fail. */
  failingSyncs = 0;
  totalBytes = 100 * 1024 ** 3;
  freeBytes = 50 * 1024 ** 3;
  /** ext4 */
  filesystemType = 0xef53;
  readonly root: VirtualDirectory = newDirectory();
  #moves: { readonly from: Place; readonly to: Place; readonly node: VirtualNode }[] = [];

  constructor(effects: VirtualDiskEffects) {
    this.effects = effects;
  }

  /** Invalidates every open handle. The disk can be reopened immediately. */
  crash(kind: CrashKind): void {
    this.epoch++;
    this.failingSyncs = 0;
    const moves = this.#moves.filter(({ to, node }) => holds(to, node));
    this.#crashNode(this.root, kind);
    // A rename is atomic on a journaling filesystem: a power loss may undo it, but not lose the file.
    for (const { from, to, node } of moves) {
      if (holds(to, node) || from.directory.entries.has(from.name)) continue;
      from.directory.entries.set(from.name, node);
      from.directory.durable.set(from.name, node);
      this.#crashNode(node, kind);
    }
    if (kind === "power") this.#moves = [];
  }

  /** Records a rename from one directory to another. */
  moved(from: Place, to: Place, node: VirtualNode): void {
    this.#moves.push({ from, to, node });
  }

  /** Returns whether this sync must fail, and consumes one injected failure if so. */
  takeSyncFailure(): boolean {
    if (this.failingSyncs === 0) return false;
    this.failingSyncs--;
    return true;
  }

  chance(probability: number): boolean {
    return this.effects.unit() < probability;
  }

  find(path: string): VirtualNode | undefined {
    let node: VirtualNode | undefined = this.root;
    for (const name of namesOf(path)) {
      if (node?.kind !== "directory") return undefined;
      node = node.entries.get(name);
    }
    return node;
  }

  directory(path: string): VirtualDirectory {
    const node = this.find(path);
    if (node?.kind === "directory") return node;
    throw new StorageError("missing", `${path}: no such directory`);
  }

  file(path: string): VirtualFile {
    const node = this.find(path);
    if (node?.kind === "file") return node;
    throw new StorageError("missing", `${path}: no such file`);
  }

  parent(path: string): Place {
    const names = [...namesOf(path)];
    const name = names.pop();
    if (name === undefined) throw new StorageError("io", `${path}: has no parent`);
    return { directory: this.directory(`/${names.join("/")}`), name };
  }

  store(path: string): VirtualStore {
    const { store } = this.directory(path);
    if (store === undefined) throw new StorageError("missing", `${path}: no store`);
    return store;
  }

  /** Returns the store at `path`, creating it if necessary. */
  makeStore(path: string): VirtualStore {
    const directory = this.directory(path);
    directory.store ??= new VirtualStore(this);
    return directory.store;
  }

  /** Appends a line to the store's own LOG, as LevelDB's recovery does. */
  appendStoreLog(path: string, line: string): void {
    const { entries, durable } = this.directory(path);
    const old = entries.get("LOG");
    const before = old?.kind === "file" ? old.data : Buffer.alloc(0);
    const file = newFile(Buffer.concat([before, Buffer.from(`${line}\n`)]));
    entries.set("LOG", file);
    durable.set("LOG", file);
  }

  /** Flips one bit of a file. */
  rotFile(path: string): void {
    flipBit(this.file(path).data, this.effects.unit());
  }

  #crashNode(node: VirtualNode, kind: CrashKind): void {
    if (node.kind === "file") {
      for (const write of node.inFlight) this.#crashSlotWrite(node, write, kind);
      node.inFlight.clear();
      return;
    }
    node.store?.crash();
    if (kind === "power") this.#crashNames(node);
    for (const child of node.entries.values()) this.#crashNode(child, kind);
  }

  /**
   * Applies all or none of an in-flight write. A power loss may also tear it: only a prefix is
   * written, and the rest may be zeroed.
   */
  #crashSlotWrite(file: VirtualFile, write: SlotWrite, kind: CrashKind): void {
    if (this.chance(0.5)) return;
    const whole = kind === "kill" || this.chance(0.5);
    const size = whole ? write.bytes.length : Math.floor(this.effects.unit() * write.bytes.length);
    file.data.set(write.bytes.subarray(0, size), write.at);
    if (size % 2 === 1) file.data.fill(0, write.at + size, write.at + write.bytes.length);
  }

  /** Either keeps or reverts all unsynced changes to a directory's entries. */
  #crashNames(directory: VirtualDirectory): void {
    if (this.chance(0.5)) directory.durable = new Map(directory.entries);
    else directory.entries = new Map(directory.durable);
  }
}

export function newDirectory(): VirtualDirectory {
  return { kind: "directory", entries: new Map(), durable: new Map(), store: undefined };
}

export function newFile(data: Buffer): VirtualFile {
  return { kind: "file", data, inFlight: new Set() };
}

function holds({ directory, name }: Place, node: VirtualNode): boolean {
  return directory.entries.get(name) === node;
}

/** The checkers resolve the same few paths after most events. */
const splitPaths = new Map<string, readonly string[]>();
/** Far more paths than one run uses. */
const splitPathsMax = 10_000;

function namesOf(path: string): readonly string[] {
  let names = splitPaths.get(path);
  if (!names) {
    if (splitPaths.size >= splitPathsMax) splitPaths.clear();
    names = path.split("/").filter((name) => name !== "");
    splitPaths.set(path, names);
  }
  return names;
}
