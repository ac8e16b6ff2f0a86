/** How a worker identifies itself to servers. */
import { createHash, randomBytes } from "node:crypto";
import { hostname } from "node:os";
import { sdkVersion } from "../version.ts";

let key: string | undefined;

/** Returns the secret with which another process can end the leases of this one (worker-record.ts). */
export function workerKey(): string {
  key ??= randomBytes(16).toString("hex");
  return key;
}

/**
 * Returns the default worker id: host, process id and SDK version, enough to find a hung worker, and
 * a hash of the key.
 */
export function workerName(): string {
  const hash = createHash("sha256").update(workerKey()).digest("hex").slice(0, 16);
  return `${hostname().slice(0, 64)}:${process.pid} sdk/${sdkVersion} #${hash}`;
}
