/** Backup destinations: a file, a folder, standard output, or an S3-compatible store. */
import {
  closeSync,
  createWriteStream,
  fsyncSync,
  openSync,
  readdirSync,
  renameSync,
  rmSync,
  statSync,
} from "node:fs";
import { join } from "node:path";
import type { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import type { Timers } from "../common/base/effects.ts";
import { ObjectStore } from "../common/platform/object-store/object-store.ts";
import {
  isObjectUrl,
  type ObjectLocation,
  type ObjectStoreSettings,
  objectStoreSettings,
  parseObjectUrl,
} from "../common/platform/object-store/settings.ts";
import { CliError, cliExitCodes, usageError } from "./exit-codes.ts";
import type { CliSession } from "./session.ts";
import type { Terminal } from "./terminal.ts";

export interface BackupDestination {
  /** Whether it holds several backups by name. Otherwise it holds one; see `ownName`. */
  readonly isFolder: boolean;
  /** Returns the path or URL of a backup; "-" is standard output. */
  pathOf(name: string): string;
  /** Writes a backup. It appears under its name only when it is complete and durable. */
  save(name: string, archive: Readable): Promise<void>;
  /** Lists the folder's entries. */
  names(): Promise<readonly string[]>;
  remove(name: string): Promise<void>;
}

/** @throws CliError if the folder does not exist, or the object store's settings are missing */
export function backupDestination(
  to: string,
  { terminal, effects }: Pick<CliSession, "terminal" | "effects">,
  env: Readonly<Record<string, string | undefined>>,
): BackupDestination {
  if (to === "-") return stdoutDestination(terminal);
  if (isObjectUrl(to)) return objectDestination(to, storeSettingsOf(env), effects.timers);
  return isDirectory(to) ? folderDestination(to) : fileDestination(to);
}

const noFolder = {
  isFolder: false,
  names: () => Promise.resolve([]),
  remove: () => Promise.resolve(),
};

function stdoutDestination({ stdout }: Pick<Terminal, "stdout">): BackupDestination {
  const save = (_name: string, archive: Readable) => pipeline(archive, stdout, { end: false });
  return { ...noFolder, pathOf: () => "-", save };
}

function fileDestination(file: string): BackupDestination {
  const pathOf = (name: string) => ownName(file, name);
  return { ...noFolder, pathOf, save: (name, archive) => saveFile(pathOf(name), archive) };
}

/** What the name of an incomplete backup has before its extension. */
export const incompleteMark = ".INCOMPLETE";

/** Returns the name that the operator has chosen. An incomplete backup must not replace that file. */
function ownName(chosen: string, name: string): string {
  if (!name.includes(incompleteMark)) return chosen;
  return chosen.replace(/(?:\.tar\.gz|\.tgz)?$/u, `${incompleteMark}$&`);
}

function folderDestination(folder: string): BackupDestination {
  return {
    isFolder: true,
    pathOf: (name) => join(folder, name),
    save: (name, archive) => saveFile(join(folder, name), archive),
    names: () => Promise.resolve(readdirSync(folder)),
    remove: (name) => Promise.resolve(rmSync(join(folder, name))),
  };
}

async function saveFile(file: string, archive: Readable): Promise<void> {
  const part = `${file}.part`;
  const fd = openSync(part, "w", 0o600);
  try {
    await pipeline(archive, createWriteStream(part, { fd }));
  } catch (error) {
    rmSync(part, { force: true });
    throw error;
  }
  const written = openSync(part, "r+");
  fsyncSync(written);
  closeSync(written);
  renameSync(part, file);
}

/** @throws CliError */
function storeSettingsOf(env: Readonly<Record<string, string | undefined>>): ObjectStoreSettings {
  try {
    return objectStoreSettings(env);
  } catch (error) {
    throw usageError((error as Error).message);
  }
}

/** A URL that ends in a slash, or names only a bucket, is a folder. */
function objectDestination(
  url: string,
  settings: ObjectStoreSettings,
  timers: Timers,
): BackupDestination {
  const { bucket, key } = placeOf(url);
  const store = new ObjectStore(settings, timers);
  const isFolder = key === "" || key.endsWith("/");
  const at = (name: string) => ({ bucket, key: isFolder ? key + name : ownName(key, name) });
  return {
    isFolder,
    pathOf: (name) => `s3://${bucket}/${at(name).key}`,
    save: (name, archive) => store.put(at(name), archive),
    names: async () => (await store.list({ bucket, key })).map((found) => found.slice(key.length)),
    remove: (name) => store.remove(at(name)),
  };
}

function placeOf(url: string): ObjectLocation {
  try {
    return parseObjectUrl(url);
  } catch (error) {
    throw usageError((error as Error).message);
  }
}

function isDirectory(path: string): boolean {
  const found = statSync(path, { throwIfNoEntry: false });
  if (found === undefined && path.endsWith("/")) {
    throw new CliError(
      cliExitCodes.noInput,
      "no_input",
      `${path}: no such folder; create it first`,
    );
  }
  return found?.isDirectory() === true;
}
