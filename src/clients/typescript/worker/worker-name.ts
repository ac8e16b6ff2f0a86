/** How a worker identifies itself to servers. */
import { hostname } from "node:os";
import { sdkVersion } from "../version.ts";

/**
 * Returns the default worker id: host, process id and SDK version, enough to find a hung worker.
 */
export function workerName(): string {
  return `${hostname().slice(0, 64)}:${process.pid} sdk/${sdkVersion}`;
}
