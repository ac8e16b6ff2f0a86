import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import type { PackedZones } from "../../../../../../src/server/features/schedules/calendar/zone-rules.ts";

/** Returns the time-zone rules that are bundled with the product. */
export function packedZones(): PackedZones {
  const path = createRequire(import.meta.url).resolve("moment-timezone/data/packed/latest.json");
  return JSON.parse(readFileSync(path, "utf8")) as PackedZones;
}
