/** Creates directories for the commands that write files of their own. */
import { existsSync, mkdirSync } from "node:fs";
import { dirname } from "node:path";

/**
 * Creates a directory and its missing parents. A recursive `mkdirSync` would report ENOENT in place
 * of errors such as EROFS.
 * @throws the error of the file system
 */
export function makeDirectories(path: string, mode = 0o777): void {
  const parent = dirname(path);
  if (parent !== path && !existsSync(parent)) makeDirectories(parent, mode);
  try {
    mkdirSync(path, { mode });
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "EEXIST") throw error;
    // This fails unless what exists is a directory.
    mkdirSync(path, { recursive: true });
  }
}
