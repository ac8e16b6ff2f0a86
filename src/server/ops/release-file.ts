/**
 * The file `<root>/release` records which release last served from a data directory. It is only
 * informational: a release that finds another format names the one that can read them.
 */
import { UnsupportedFormatError } from "../../common/base/unsupported-format.ts";
import { packageVersion } from "../../common/platform/package.ts";
import type { Files } from "../../engine/storage/files.ts";
import { StorageError } from "../../engine/storage/kv.ts";
import { readSealedFile, writeSealedFile } from "../../engine/storage/sealed-file.ts";

const version = 1;
const name = "release";

/**
 * Records this release, once the node is serving.
 * @throws StorageError io
 */
export function recordRelease(files: Files, root: string): void {
  const release = packageVersion();
  if (readRelease(files, root) !== release)
    writeSealedFile(files, root, name, version, { release });
}

/** Adds the recorded release to an error about an unsupported format. Returns other errors unchanged. */
export function withRelease(files: Files, root: string, error: unknown): unknown {
  const isUnsupported =
    error instanceof UnsupportedFormatError ||
    (error instanceof StorageError && error.code === "unsupported_format");
  const release = isUnsupported ? readRelease(files, root) : null;
  if (release === null || release === packageVersion()) return error;
  const text = `${(error as Error).message} (QuorumQ ${release} served from ${root} last)`;
  return new StorageError("unsupported_format", text, error);
}

/** Returns the recorded release, or null if it is unknown. */
function readRelease(files: Files, root: string): string | null {
  try {
    const content = readSealedFile(files, root, name, version) as { readonly release?: unknown };
    return typeof content.release === "string" ? content.release : null;
  } catch (error) {
    if (error instanceof StorageError) return null; // The file is optional.
    throw error;
  }
}
