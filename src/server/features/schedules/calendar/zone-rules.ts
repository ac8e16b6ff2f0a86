/**
 * Time-zone rules in the packed format of moment-timezone: for each IANA zone, its UTC offsets and
 * the transitions between them.
 */
import { QueueError } from "../../../../common/base/errors.ts";

/** The file `data/packed/latest.json` of the package moment-timezone. */
export interface PackedZones {
  /** The release of the IANA database, such as `2026f`. */
  readonly version: string;
  /** `name|abbreviations|offsets|offset indexes|transitions|population`. */
  readonly zones: readonly string[];
  /** `name|alias`. */
  readonly links: readonly string[];
}

/** Offset i is in effect until transition i. The last offset never ends. */
export interface Zone {
  /** The end of each offset in ms since 1970. The last is Infinity. */
  readonly ends: readonly number[];
  /** The ms to add to UTC to get local time. */
  readonly offsets: readonly number[];
}

export class ZoneRules {
  readonly version: string;
  private readonly source: PackedZones;
  /** The packed zones by name, indexed on first use. */
  private packed: ReadonlyMap<string, string> | null = null;
  private readonly zones = new Map<string, Zone>();

  constructor(source: PackedZones) {
    this.version = source.version;
    this.source = source;
  }

  /** @throws QueueError invalid_argument if the zone is unknown */
  zone(name: string): Zone {
    let zone = this.zones.get(name);
    if (zone) return zone;
    this.packed ??= indexZones(this.source);
    const packed = this.packed.get(name);
    if (packed === undefined) {
      const rule = "timeZone must be a name of the IANA database, like Europe/Berlin";
      throw new QueueError("invalid_argument", rule, { field: "timeZone" });
    }
    zone = unpack(packed);
    this.zones.set(name, zone);
    return zone;
  }
}

function indexZones({ zones, links }: PackedZones): Map<string, string> {
  const packed = new Map(zones.map((zone) => [nameOf(zone), zone]));
  for (const link of links) {
    const [to = "", from = ""] = link.split("|");
    const zone = packed.get(to);
    if (zone !== undefined) packed.set(from, zone);
  }
  return packed;
}

function nameOf(packed: string): string {
  return packed.slice(0, packed.indexOf("|"));
}

/** Unpacks a zone. Offsets are minutes west of UTC; transitions are deltas in minutes. */
function unpack(packed: string): Zone {
  const [, , offsets = "", order = "", changes = ""] = packed.split("|");
  const known = offsets.split(" ").map((text) => -base60(text) * 60_000);
  const used = [...order].map((digit) => known[base60(digit)] ?? 0);
  let minutes = 0;
  const ends = changes === "" ? [] : changes.split(" ").map((text) => (minutes += base60(text)));
  const endsMs = ends.slice(0, used.length - 1).map((end) => Math.round(end * 60) * 1000);
  return {
    offsets: used.map((offset) => Math.round(offset / 1000) * 1000),
    ends: [...endsMs, Number.POSITIVE_INFINITY],
  };
}

/** Parses a base-60 number (digits 0-9, a-z, A-X) with an optional sign and fraction. */
function base60(text: string): number {
  const isNegative = text.startsWith("-");
  const [whole = "", fraction = ""] = text.slice(isNegative ? 1 : 0).split(".");
  let value = 0;
  for (const digit of whole) value = value * 60 + digitOf(digit);
  let unit = 1;
  for (const digit of fraction) {
    unit /= 60;
    value += digitOf(digit) * unit;
  }
  return isNegative ? -value : value;
}

function digitOf(digit: string): number {
  const code = digit.charCodeAt(0);
  if (code > 96) return code - 87;
  return code > 64 ? code - 29 : code - 48;
}
