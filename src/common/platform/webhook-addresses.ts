/**
 * Restricts the addresses that webhooks may call. Tenants choose the URLs, so they could otherwise
 * reach this node's private network: other services, cloud metadata, or the node itself (SSRF).
 */
import { BlockList, isIP } from "node:net";
import { urlToHttpOptions } from "node:url";
import { constants } from "../base/constants/index.ts";
import { type WebhookUrlCheck, webhookUrlErrors } from "../base/webhooks.ts";
import { hostOf } from "./proxy.ts";

/** The networks that are not on the public Internet (IANA's special-purpose registries). */
const special = [
  "0.0.0.0/8",
  "10.0.0.0/8",
  "100.64.0.0/10",
  "127.0.0.0/8",
  // The host agent of an Azure virtual machine, which is in a public range.
  "168.63.129.16/32",
  "169.254.0.0/16",
  "172.16.0.0/12",
  "192.0.0.0/24",
  "192.0.2.0/24",
  "192.168.0.0/16",
  "198.18.0.0/15",
  "198.51.100.0/24",
  "203.0.113.0/24",
  "224.0.0.0/3",
  // IPv4-compatible addresses.
  "::/96",
  // These embed an IPv4 address, which a gateway would reach.
  "::ffff:0:0:0/96",
  "64:ff9b::/96",
  "64:ff9b:1::/48",
  "2002::/16",
  "2001::/23",
  "100::/64",
  "2001:db8::/32",
  "fc00::/7",
  "fe80::/10",
  "fec0::/10",
  "ff00::/8",
];
const specials = listOf(special);

/**
 * Names that are not on the public Internet: those without a dot, which a proxy completes with its
 * search domains, those under a reserved or customary private domain, and the metadata server of
 * Google Cloud.
 */
const internalName =
  /^[^.]*\.*$|(^|\.)metadata\.goog\.*$|\.(localhost|localdomain|local|internal|intranet|private|corp|home|lan|arpa|svc|consul)\.*$/iu;

export interface AddressRules {
  /** Host names, addresses and networks (`10.0.0.0/8`) that are exempt. `*` exempts all. */
  readonly allow: readonly string[];
  /** True if only local users can create tasks, who may then call local services. */
  readonly allowsLoopback: boolean;
}

/**
 * Returns a function that checks whether a host may be called at an address that it resolved to.
 * The address is null if only the proxy can resolve the name, which is then judged by its form.
 */
export function createAddressFilter({ allow, allowsLoopback }: AddressRules) {
  const names = new Set(allow.map((one) => one.toLowerCase()));
  const networks = allow.filter((one) => isIP(one.replace(/\/.*$/u, "")) !== 0);
  const allowed = listOf([...networks, ...(allowsLoopback ? ["127.0.0.0/8", "::1"] : [])]);
  return (host: string, address: string | null): boolean => {
    if (names.has("*") || names.has(host.toLowerCase())) return true;
    if (address === null) return !internalName.test(host);
    const family = isIP(address) === 6 ? "ipv6" : "ipv4";
    // BlockList treats an IPv4-mapped address (::ffff:10.0.0.1) as IPv4.
    return !specials.check(address, family) || allowed.check(address, family);
  };
}

/** The part of a URL before its path. The parser treats `\` as `/`, and skips further slashes. */
const schemeAndAuthority = /^https?:[/\\]*[^/\\?#]*/u;

/**
 * Returns a function that finds the URLs which can never be called. It resolves no names, because
 * their addresses can change before the call. A URL of a recent host costs one map lookup.
 */
export function createWebhookUrlCheck(rules: AddressRules): WebhookUrlCheck {
  const mayReach = createAddressFilter(rules);
  const recent = new Map<string, string | null>();
  return (url) => {
    const start = schemeAndAuthority.exec(url)?.[0] ?? "";
    let error = recent.get(start);
    if (error === undefined) {
      error = findError(start, mayReach);
      if (recent.size >= constants.webhookCheckedHosts) recent.clear();
      recent.set(start, error);
    }
    return error;
  };
}

function findError(text: string, mayReach: ReturnType<typeof createAddressFilter>): string | null {
  let url: URL;
  try {
    // The parser normalizes every spelling of an address, such as 0x7f.1 and 2130706433.
    url = new URL(text);
    // This throws if the credentials are not correctly percent-encoded.
    urlToHttpOptions(url);
  } catch {
    return webhookUrlErrors.invalid;
  }
  if (url.port === "0") return webhookUrlErrors.invalid;
  const host = hostOf(url);
  // RFC 6761, 6.3.
  const isLocalhost = /(^|\.)localhost\.?$/u.test(host);
  if (!isLocalhost && isIP(host) === 0) return null;
  const addresses = isLocalhost ? ["127.0.0.1", "::1"] : [host];
  return addresses.some((address) => mayReach(host, address)) ? null : webhookUrlErrors.blocked;
}

function listOf(networks: readonly string[]): BlockList {
  const list = new BlockList();
  for (const network of networks) {
    const [address = "", bits] = network.split("/");
    // The first `isIP` of an IPv6 address would add 5 ms to the start.
    const family = address.includes(":") ? "ipv6" : "ipv4";
    list.addSubnet(
      address,
      bits === undefined ? (family === "ipv6" ? 128 : 32) : Number(bits),
      family,
    );
  }
  return list;
}
