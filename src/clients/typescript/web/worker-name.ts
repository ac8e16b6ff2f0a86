/** Replaces ../worker/worker-name.ts in the web build, which has no host name or process id. */
import { sdkVersion } from "../version.ts";

export function workerName(): string {
  return `web-${crypto.randomUUID().slice(0, 8)} sdk/${sdkVersion}`;
}
