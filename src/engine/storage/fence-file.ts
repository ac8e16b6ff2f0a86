/**
 * The fence file of a replica, which holds a synced log position that is at most one second old. If
 * the log ends before the fence, durable entries have vanished in a way that no checksum detects,
 * for example with the newest log file. Such a replica must neither vote nor acknowledge.
 */
import { type LogIndex, type Term, toLogIndex, toTerm } from "../../common/base/brand.ts";
import type { Files } from "./files.ts";
import { createSlotFile, openSlotFile, type SlotFormat } from "./slot-file.ts";

const format: SlotFormat = { name: "fence", magic: 0x5146_4e43, fields: 2 };

export interface LogFence {
  /** Term of the entry at `index`; 0 for an empty log. */
  readonly term: Term;
  /** Last synced index of the log; 0 = none. */
  readonly index: LogIndex;
}

export interface FenceFile {
  load(): LogFence;
  /**
   * Resolves when the fence is durable. Call it only for synced entries, one call at a time, at
   * most once a second and at shutdown. The index may decrease when the term increases, because a
   * follower's log is truncated where it conflicts with a new leader's.
   * @throws StorageError io
   */
  save(fence: LogFence): Promise<void>;
  saveSync(fence: LogFence): void;
  closeSync(): void;
}

/**
 * Creates the fence file of a new shard directory. Sync the directory afterwards.
 * @param last - the last entry, if the log replaces another one
 */
export function initFenceFile(
  files: Files,
  directory: string,
  last: { readonly term: number; readonly index: number } = { term: 0, index: 0 },
): void {
  createSlotFile(files, fencePath(directory), format, [last.term, last.index]);
}

/**
 * Opens the fence of a shard directory.
 * @throws StorageError missing, corrupt, unsupported_format, io
 */
export function createFenceFile(files: Files, directory: string): FenceFile {
  const slots = openSlotFile(files, fencePath(directory), format);
  return {
    load() {
      const [term, index] = slots.values as readonly [number, number];
      return { term: toTerm(term), index: toLogIndex(index) };
    },
    save: (fence) => slots.save([fence.term, fence.index]),
    saveSync: (fence) => slots.saveSync([fence.term, fence.index]),
    closeSync: () => slots.closeSync(),
  };
}

/**
 * Returns whether a recovered log reaches the fence. Terms are compared first, because a log that
 * was truncated in a later term may be shorter.
 */
export function reachesFence(fence: LogFence, lastTerm: Term, lastIndex: LogIndex): boolean {
  return lastTerm > fence.term || (lastTerm === fence.term && lastIndex >= fence.index);
}

function fencePath(directory: string): string {
  return `${directory}/fence`;
}
