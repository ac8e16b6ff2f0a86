/**
 * Chooses the proxy for an outbound request from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. The
 * rules are those of Go's `httpproxy` package, except that a lower-case variable takes precedence,
 * as in curl, and that the exceptions in both spellings apply.
 */
import { BlockList, isIP } from "node:net";
import { unescape as percentDecode } from "node:querystring";

export type ProxyVariables = Readonly<Record<string, string | undefined>>;

export interface HttpProxy {
  /** Identifies the proxy in errors, which tenants can read, without its address or credentials. */
  readonly label: string;
  /** The proxy's origin, without credentials. */
  readonly url: URL;
  /** The headers that authenticate the node to the proxy. */
  readonly headers: Readonly<Record<string, string>>;
}

/** Returns whether an entry of `NO_PROXY` covers a host name or IP address, at a port. */
type Exception = (host: string, port: number) => boolean;

/** A proxy would reach its own loopback interface, not this machine's. */
const loopback = "localhost,127.0.0.0/8,::1";

/**
 * Returns a function that gives the proxy for a URL, or null for a direct connection. It throws an
 * Error if the URL needs a proxy whose variable is invalid. Nodes that send no such request can
 * therefore run with any value.
 */
export function createProxySelector(env: ProxyVariables): (url: URL) => HttpProxy | null {
  const exceptions = [loopback, env["no_proxy"], env["NO_PROXY"]]
    .join(",")
    .toLowerCase()
    .split(/[\s,]+/u)
    .filter((entry) => entry !== "")
    .map(parseException);
  return (url) => {
    const names = url.protocol === "https:" ? secureNames : plainNames;
    const name = names.find((one) => env[one]?.trim());
    if (name === undefined) return null;
    const host = hostOf(url).replace(/\.$/u, "");
    if (exceptions.some((covers) => covers(host, portOf(url)))) return null;
    return parseProxy(name, env[name]?.trim() ?? "");
  };
}

const secureNames = ["https_proxy", "HTTPS_PROXY"];
const plainNames = ["http_proxy", "HTTP_PROXY"];

/** Returns a URL's host name, or its IP address without brackets. */
export function hostOf(url: URL): string {
  return url.hostname.replace(/^\[|\]$/gu, "");
}

function portOf(url: URL): number {
  return Number(url.port || (url.protocol === "https:" ? 443 : 80));
}

function parseProxy(name: string, value: string): HttpProxy {
  const text = value.includes("://") ? value : `http://${value}`;
  const url = URL.canParse(text) ? new URL(text) : null;
  // An unescaped "/", "?" or "#" in a password would make a part of the credentials the host.
  const isValid =
    url !== null &&
    /^https?:$/u.test(url.protocol) &&
    !(url.pathname + url.search + url.hash).includes("@");
  if (!isValid) {
    throw new Error(`${name} must be an http or https URL, with percent-encoded credentials`);
  }
  const credentials = `${percentDecode(url.username)}:${percentDecode(url.password)}`;
  const basic = `Basic ${Buffer.from(credentials).toString("base64")}`;
  return {
    label: `the proxy in ${name}`,
    url: new URL(url.origin),
    headers: credentials === ":" ? {} : { "proxy-authorization": basic },
  };
}

/** Parses `*`, a network, or an address or a domain with an optional port. */
function parseException(entry: string): Exception {
  if (entry === "*") return () => true;
  const [, bracketed, plain, port] = /^(?:\[(.+)\]|([^:]+))(?::(\d+))?$/u.exec(entry) ?? [];
  const covers = parseHosts(bracketed ?? plain ?? entry);
  return (host, given) => (port === undefined || Number(port) === given) && covers(host);
}

function parseHosts(pattern: string): (host: string) => boolean {
  const [, address = "", bits] = /^(.*?)(?:\/(\d+))?$/u.exec(pattern) ?? [];
  if (isIP(address) === 0) {
    const domain = pattern.replace(/^\*?\.|\.$/gu, "");
    return (host) => isIP(host) === 0 && (host === domain || host.endsWith(`.${domain}`));
  }
  const width = isIP(address) === 6 ? 128 : 32;
  const network = new BlockList();
  network.addSubnet(address, Math.min(Number(bits ?? width), width), familyOf(address));
  return (host) => isIP(host) !== 0 && network.check(host, familyOf(host));
}

function familyOf(address: string): "ipv4" | "ipv6" {
  return isIP(address) === 6 ? "ipv6" : "ipv4";
}
