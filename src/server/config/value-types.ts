/**
 * Types of configuration values: how each is parsed from a string (environment, flags) or from
 * YAML, and the rule that it reports for an invalid value.
 */
import { isIP } from "node:net";
import { parseDuration } from "../../common/base/task/duration.ts";

/** An invalid value. The message is the violated rule. */
export class ValueError extends Error {
  override readonly name = "ValueError";
}

export interface ValueType<T> {
  /** Description of the valid values, for errors and help: "an integer from 1 to 65535". */
  readonly rule: string;
  /** Whether the flag may appear without a value, which means true. */
  readonly isSwitch: boolean;
  /** @throws ValueError */
  fromString(text: string): T;
  /** @throws ValueError */
  fromYaml(value: unknown): T;
  /** Formats a value in its input syntax. */
  format(value: T): string;
}

/** An address to bind or connect to. IPv6 hosts have no brackets. */
export interface Address {
  readonly host: string;
  /** 1..65535. In a listener for clients, 0 selects a free port. */
  readonly port: number;
}

export interface PeerAddress extends Address {
  readonly id: string;
}

/** An address that a node advertises to clients: its URL, or its gRPC address. */
export interface AdvertisedUrl {
  readonly id: string;
  readonly url: string;
}

const idPattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$/;
const hostPattern = /^[A-Za-z0-9]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?$/;

function valueType<T>(
  rule: string,
  fromString: (text: string) => T,
  rest: Partial<Pick<ValueType<T>, "fromYaml" | "format" | "isSwitch">> = {},
): ValueType<T> {
  const fromYaml = (value: unknown): T => {
    if (typeof value !== "string") throw new ValueError(`${rule}; a number needs quotes`);
    return fromString(value);
  };
  return { rule, isSwitch: false, fromString, fromYaml, format: String, ...rest };
}

function checkedString(rule: string, isValid: (input: string) => boolean): ValueType<string> {
  return valueType(rule, (input) => {
    if (!isValid(input)) throw new ValueError(rule);
    return input;
  });
}

/** A string of up to `max` characters without control characters. */
export function boundedString(max: number): ValueType<string> {
  const rule = `a string of at most ${max} characters without control characters`;
  return checkedString(rule, (input) => input.length <= max && !/\p{Cc}/u.test(input));
}

/** A node's name, or "" for none. */
export function nodeName(): ValueType<string> {
  const rule = "1 to 64 letters, digits, dots, dashes or underscores";
  return checkedString(rule, (input) => input === "" || idPattern.test(input));
}

export function integer(min: number, max: number): ValueType<number> {
  return numeric(`an integer from ${min} to ${max}`, /^\d{1,16}$/, (value) => {
    return Number.isInteger(value) && value >= min && value <= max;
  });
}

/** A duration in seconds, possibly fractional. */
export function seconds(min: number, max: number): ValueType<number> {
  const isInRange = (value: number) => value >= min && value <= max;
  const plain = numeric(`seconds from ${min} to ${max}`, /^\d{1,12}(\.\d{1,6})?$/, isInRange);
  return orDuration(plain, 1, "5m");
}

/** A duration in whole seconds. */
export function wholeSeconds(min: number, max: number): ValueType<number> {
  return orDuration({ ...integer(min, max), rule: `whole seconds from ${min} to ${max}` }, 1, "5m");
}

/** A duration in whole milliseconds. */
export function milliseconds(min: number, max: number): ValueType<number> {
  const rule = `whole milliseconds from ${min} to ${max}`;
  return orDuration({ ...integer(min, max), rule }, 1000, "500ms");
}

/**
 * Extends a number of time units so that it also accepts a duration with its own units.
 * @param perSecond - how many of the number's units make a second
 */
function orDuration(
  plain: ValueType<number>,
  perSecond: number,
  example: string,
): ValueType<number> {
  const rule = `${plain.rule}, or a duration such as ${example}`;
  const parse = (input: unknown, parsePlain: () => number): number => {
    const duration = typeof input === "string" ? parseDuration(input) : null;
    try {
      if (duration === null) return parsePlain();
      return plain.fromYaml(Number((duration * perSecond).toFixed(6)));
    } catch (error) {
      throw error instanceof ValueError ? new ValueError(rule) : error;
    }
  };
  return valueType(rule, (input) => parse(input, () => plain.fromString(input)), {
    fromYaml: (value) => parse(value, () => plain.fromYaml(value)),
  });
}

function numeric(
  rule: string,
  pattern: RegExp,
  isInRange: (value: number) => boolean,
): ValueType<number> {
  const check = (value: number): number => {
    if (!isInRange(value) || Object.is(value, -0)) throw new ValueError(rule);
    return value;
  };
  return valueType(rule, (input) => check(pattern.test(input) ? Number(input) : Number.NaN), {
    fromYaml: (value) => check(typeof value === "number" ? value : Number.NaN),
  });
}

export function boolean(): ValueType<boolean> {
  const rule = "true or false";
  return valueType(
    rule,
    (input) => {
      const low = input.toLowerCase();
      if (low === "true" || low === "1") return true;
      if (low === "false" || low === "0") return false;
      throw new ValueError(rule);
    },
    {
      isSwitch: true,
      fromYaml: (value) => {
        if (typeof value !== "boolean") throw new ValueError(rule);
        return value;
      },
    },
  );
}

export function choice<T extends string>(...values: readonly T[]): ValueType<T> {
  const rule = `one of ${values.join(", ")}`;
  return valueType(rule, (input) => {
    const found = values.find((value) => value === input);
    if (found === undefined) throw new ValueError(rule);
    return found;
  });
}

export function replicaCount(): ValueType<1 | 3 | 5 | "all" | "auto"> {
  const rule = "one of 1, 3, 5, all, auto";
  const parse = (input: unknown) => {
    const found = ([1, 3, 5, "all", "auto"] as const).find((n) => n === input || `${n}` === input);
    if (found === undefined) throw new ValueError(rule);
    return found;
  };
  return valueType(rule, parse, { fromYaml: parse });
}

export function processCount(): ValueType<"one" | "auto" | "shards" | number> {
  const rule = "one of one, auto, shards, or an integer from 1 to 256";
  const parse = (input: unknown) => {
    const named = (["one", "auto", "shards"] as const).find((name) => name === input);
    if (named) return named;
    if (!/^[1-9]\d*$/.test(String(input)) || Number(input) > 256) throw new ValueError(rule);
    return Number(input);
  };
  return valueType(rule, parse, { fromYaml: parse });
}

export function hostName(): ValueType<string> {
  const rule = "a host name or an IP address without a port";
  return valueType(rule, (input) => parseHost(input, rule));
}

/** `host:port`. As in codeQ, `:port` means all interfaces. */
export function listener(): ValueType<Address> {
  const rule = "host:port with a port from 1 to 65535";
  return valueType(rule, (input) => parseAddress(input, rule), { format: formatAddress });
}

/** A listener, or `off` for none. */
export function optionalListener(): ValueType<Address | null> {
  const rule = "host:port, or off";
  const parse = (input: unknown) => {
    // YAML 1.1 parses `off` as false.
    if (input === "off" || input === false) return null;
    if (typeof input !== "string") throw new ValueError(rule);
    return parseAddress(input, rule, 0);
  };
  const format = (value: Address | null) => (value === null ? "off" : formatAddress(value));
  return valueType(rule, parse, { format, fromYaml: parse });
}

/** One or two listeners, separated by a comma. */
export function listeners(): ValueType<readonly Address[]> {
  const rule = "host:port, or two of them";
  return list(rule, (item) => parseAddress(item, rule, 0), formatAddress, { min: 1, max: 2 });
}

/** `id=host:port,…` */
export function peers(max: number): ValueType<readonly PeerAddress[]> {
  const rule = `at most ${max} of id=host:port, with unique ids and addresses`;
  return list(
    rule,
    (item): PeerAddress => {
      const { id, rest } = splitId(item, rule);
      const address = parseAddress(rest, rule);
      if (isUnspecified(address.host))
        throw new ValueError(`${rule}; other machines cannot reach ${rest}`);
      return { id, ...address };
    },
    (peer) => `${peer.id}=${formatAddress(peer)}`,
    { min: 0, max, unique: [(peer) => peer.id, formatAddress] },
  );
}

/** `id=http://host:port,…` */
export function peerUrls(max: number): ValueType<readonly AdvertisedUrl[]> {
  const rule = `at most ${max} of id=http://host:port without a path, with unique ids`;
  return list(
    rule,
    (item): AdvertisedUrl => {
      const { id, rest } = splitId(item, rule);
      return { id, url: parseUrl(rest, rule) };
    },
    (peer) => `${peer.id}=${peer.url}`,
    { min: 0, max, unique: [(peer) => peer.id, (peer) => peer.url] },
  );
}

/** Origins as browsers send them, `https://host` or `https://host:port`, or `*` for all. */
export function origins(max: number): ValueType<readonly string[]> {
  const rule = `at most ${max} of https://host:port without a path, or *`;
  return list(
    rule,
    (item) => {
      if (item !== "*" && item !== parseUrl(item, rule)) throw new ValueError(rule);
      return item;
    },
    String,
    { min: 0, max },
  );
}

/** An http or https URL, or "" for none. */
export function optionalUrl(): ValueType<string> {
  const isUrl = (input: string) => /^https?:\/\//u.test(input) && URL.canParse(input);
  return checkedString("an http or https URL", (input) => input === "" || isUrl(input));
}

/** Host names, addresses and networks, or `*` for all. */
export function destinations(max: number): ValueType<readonly string[]> {
  const rule = `at most ${max} host names, addresses or networks such as 10.1.0.0/16, or *`;
  return list(
    rule,
    (item) => {
      const [address = "", bits, ...rest] = item.split("/");
      const bitsMax = { 0: 0, 4: 32, 6: 128 }[isIP(address)] ?? 0;
      const isNetwork = bits === undefined || (/^\d{1,3}$/.test(bits) && Number(bits) <= bitsMax);
      const isKnown = bitsMax > 0 || (bits === undefined && hostPattern.test(address));
      if (item !== "*" && !(isKnown && isNetwork && rest.length === 0)) throw new ValueError(rule);
      return item;
    },
    String,
    { min: 0, max },
  );
}

/** A JSON object, as a string or as a YAML map. */
export function jsonObject(): ValueType<Readonly<Record<string, unknown>> | null> {
  const rule = "a JSON object";
  const check = (value: unknown): Readonly<Record<string, unknown>> => {
    if (typeof value !== "object" || value === null || Array.isArray(value)) {
      throw new ValueError(rule);
    }
    return value as Readonly<Record<string, unknown>>;
  };
  const fromString = (input: string) => check(parseJsonSetting(input, rule));
  return valueType<Readonly<Record<string, unknown>> | null>(rule, fromString, {
    fromYaml: (value) => (typeof value === "string" ? fromString(value) : check(value)),
    format: (value) => (value === null ? "" : JSON.stringify(value)),
  });
}

/** @throws ValueError with the rule but without the input, which may contain a secret */
export function parseJsonSetting(input: string, rule: string): unknown {
  try {
    return JSON.parse(input);
  } catch {
    throw new ValueError(`${rule} (it is not JSON)`);
  }
}

interface ListRules<T> {
  readonly min: number;
  readonly max: number;
  /** Properties that must be unique among the items. */
  readonly unique?: readonly ((item: T) => string)[];
}

function list<T>(
  rule: string,
  parseItem: (item: string) => T,
  format: (item: T) => string,
  rules: ListRules<T>,
): ValueType<readonly T[]> {
  const fromItems = (input: readonly string[]): readonly T[] => {
    if (input.length < rules.min || input.length > rules.max) throw new ValueError(rule);
    const items = input.map((item) => parseItem(item.trim()));
    for (const property of rules.unique ?? [format]) {
      if (new Set(items.map(property)).size < items.length) throw new ValueError(rule);
    }
    return items;
  };
  const fromString = (input: string) => fromItems(input === "" ? [] : input.split(","));
  return valueType(rule, fromString, {
    format: (items) => items.map(format).join(","),
    fromYaml: (value) => {
      if (typeof value === "string") return fromString(value);
      if (Array.isArray(value) && value.every((item) => typeof item === "string"))
        return fromItems(value);
      throw new ValueError(rule);
    },
  });
}

function splitId(item: string, rule: string): { readonly id: string; readonly rest: string } {
  const at = item.indexOf("=");
  const id = item.slice(0, Math.max(at, 0));
  if (!idPattern.test(id)) throw new ValueError(rule);
  return { id, rest: item.slice(at + 1) };
}

function parseHost(input: string, rule: string): string {
  const bare = input.startsWith("[") && input.endsWith("]") ? input.slice(1, -1) : input;
  const isIp6 = isIP(bare) === 6;
  if (isIp6 || (bare === input && hostPattern.test(input))) return bare;
  throw new ValueError(rule);
}

function parseAddress(input: string, rule: string, portMin = 1): Address {
  const at = input.lastIndexOf(":");
  const host = input.slice(0, Math.max(at, 0));
  const port = /^\d{1,5}$/.test(input.slice(at + 1)) ? Number(input.slice(at + 1)) : -1;
  if (at < 0 || port < portMin || port > 65_535) throw new ValueError(rule);
  if (host === "") return { host: "::", port };
  const isBare6 = host.includes(":") && !host.startsWith("[");
  if (isBare6) throw new ValueError(`${rule}; IPv6 in brackets`);
  return { host: parseHost(host, rule), port };
}

function parseUrl(input: string, rule: string): string {
  if (!URL.canParse(input)) throw new ValueError(rule);
  const url = new URL(input);
  const isPlain = url.pathname === "/" && url.search === "" && url.hash === "";
  const isWeb = url.protocol === "http:" || url.protocol === "https:";
  const hasUser = url.username !== "" || url.password !== "";
  if (!isPlain || !isWeb || hasUser || url.port === "0") throw new ValueError(rule);
  if (isUnspecified(url.hostname))
    throw new ValueError(`${rule}; other machines cannot reach ${input}`);
  return url.origin;
}

/** Formats an address as `host:port`, with an IPv6 host in brackets. */
export function formatAddress(address: Address): string {
  return `${address.host.includes(":") ? `[${address.host}]` : address.host}:${address.port}`;
}

/** Returns whether the host is in 127.0.0.0/8, or is ::1 or localhost. */
export function isLoopback(host: string): boolean {
  const bare = host.replace(/^\[|\]$/g, "").toLowerCase();
  return bare === "localhost" || bare === "::1" || /^(::ffff:)?127\.\d+\.\d+\.\d+$/.test(bare);
}

/**
 * Returns whether the host is a wildcard address (0.0.0.0, ::), to which clients cannot connect.
 */
export function isUnspecified(host: string): boolean {
  const bare = host.replace(/^\[|\]$/g, "");
  return bare === "0.0.0.0" || /^[0:]+$/.test(bare);
}
