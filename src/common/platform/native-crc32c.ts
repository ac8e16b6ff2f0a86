/** Loads the CRC-32C that uses the processor's instructions. */
import { useNativeCrc32c } from "../base/crc32c.ts";

/**
 * Makes `crc32c` use the native implementation for long input.
 * @returns false if no binary is installed for this platform. The checksums are the same then.
 */
export async function loadNativeCrc32c(): Promise<boolean> {
  const addon = await import("@node-rs/crc32").catch(() => null);
  if (addon !== null) useNativeCrc32c(addon.crc32c);
  return addon !== null;
}
