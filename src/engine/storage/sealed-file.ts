/**
 * A small checksummed file that is always replaced atomically. The first line has its kind, version
 * and checksum, and the second is human-readable JSON.
 *
 *     quorumq-header 2 1a2b3c4d
 *     {"clusterId":"…"}
 *
 * The checksum (CRC32C, hex) covers the name, the version and the JSON.
 */

import { constants } from "../../common/base/constants/index.ts";
import { crc32c } from "../../common/base/crc32c.ts";
import { describeOtherVersion } from "../../common/base/unsupported-format.ts";
import { type Files, replaceFileSync } from "./files.ts";
import { StorageError } from "./kv.ts";

/** Writes `directory/name` with fsync and rename, and syncs the directory. */
export function writeSealedFile(
  files: Files,
  directory: string,
  name: string,
  version: number,
  content: unknown,
): void {
  const text = JSON.stringify(content);
  const title = `quorumq-${kindOf(name)} ${version}`;
  const bytes = Buffer.from(`${title} ${checksum(title, text)}\n${text}\n`);
  replaceFileSync(files, directory, name, bytes);
}

/**
 * Reads `directory/name` and verifies its checksum. The caller validates the fields.
 * @param version - the supported version
 * @throws StorageError missing, corrupt, unsupported_format, io
 */
export function readSealedFile(
  files: Files,
  directory: string,
  name: string,
  version: number,
  bytesMax = constants.sealedFileBytes,
): unknown {
  const path = `${directory}/${name}`;
  const file = files.readSync(path, 0, bytesMax).toString("utf8");
  const match = /^(quorumq-([a-z]+) (\d{1,6})) ([0-9a-f]{8})\n([^\n]*)\n$/.exec(file);
  if (match === null) throw new StorageError("corrupt", `${path} is not a file of QuorumQ`);
  const [, title = "", kind, found = "", sum, text = ""] = match;
  if (kind !== kindOf(name) || checksum(title, text) !== sum) {
    throw new StorageError("corrupt", `${path} fails its checksum`);
  }
  if (Number(found) !== version) {
    const text = `${path}: ${describeOtherVersion(Number(found), version)}`;
    throw new StorageError("unsupported_format", text);
  }
  return JSON.parse(text) as unknown;
}

/** Files that differ only by a number, like `replica-3`, are of one kind. */
function kindOf(name: string): string {
  return name.replace(/-\d+$/, "");
}

function checksum(title: string, text: string): string {
  return crc32c(Buffer.from(`${title}\n${text}`))
    .toString(16)
    .padStart(8, "0");
}
