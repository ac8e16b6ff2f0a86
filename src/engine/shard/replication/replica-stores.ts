/** Manages the store generations in a shard's directory: the current one and its replacement. */
import { generationPath, readCurrent, writeCurrent } from "../../storage/current-file.ts";
import { createFenceFile } from "../../storage/fence-file.ts";
import type { Files } from "../../storage/files.ts";
import type { GroupCommit } from "../../storage/group-commit.ts";
import type { Kv } from "../../storage/kv.ts";
import { createVoteFile } from "../../storage/vote-file.ts";

export interface ReplicaStoresDeps {
  readonly files: Files;
  /** The shard's directory. */
  readonly path: string;
  /** Checks the files of the store in a directory and opens it. */
  readonly openKv: (path: string) => Promise<Kv>;
  readonly createCommit: (kv: Kv) => GroupCommit;
  /** Returns whether the disk has this many free bytes. */
  readonly hasSpace: (bytes: number) => boolean;
}

export type ReplicaStores = ReturnType<typeof createReplicaStores>;
/** The open files of a shard's directory. */
export type ReplicaStore = Awaited<ReturnType<ReplicaStores["open"]>>;

export function createReplicaStores(deps: ReplicaStoresDeps) {
  const { files, path } = deps;
  const nextPath = () => generationPath(path, readCurrent(files, path) + 1);
  return {
    /** Opens the current store and its files. */
    async open() {
      const kvPath = generationPath(path, readCurrent(files, path));
      removeOthers(files, path, kvPath);
      const kv = await deps.openKv(kvPath);
      return {
        kv,
        commit: deps.createCommit(kv),
        vote: createVoteFile(files, path),
        fence: createFenceFile(files, path),
        path: kvPath,
      };
    },
    /** Opens a received store for verification. */
    openAt: (at: string) => deps.openKv(at),
    nextPath,
    /** Durably makes the next generation current. `open` removes the old one. */
    switchToNext() {
      files.syncDirectorySync(nextPath());
      files.syncDirectorySync(path);
      writeCurrent(files, path, readCurrent(files, path) + 1);
    },
    hasSpace: deps.hasSpace,
  };
}

/** Removes replaced stores and the leftovers of interrupted snapshots and copies. */
function removeOthers(files: Files, path: string, kvPath: string): void {
  for (const name of files.listSync(path)) {
    const other = `${path}/${name}`;
    if (/^db-\d+(\.copy-\d+)?$/.test(name) && other !== kvPath) files.removeSync(other);
  }
}
