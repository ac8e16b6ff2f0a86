/**
 * Learns the cluster's nodes from the configured URLs, so that one URL is enough to fail over.
 *
 * An advertised address is only a hint. Behind `docker -p` or a proxy it may be unreachable, or lead
 * to another cluster. It therefore gets a token or a task only after it has reported the same
 * cluster id as the configured URL.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { jsonField, optionalString } from "./json-source.ts";

/** The cluster as one node reports it. */
export interface AdvertisedCluster {
  readonly clusterId: string;
  /** The addresses that the nodes advertise; "" if unknown. */
  readonly nodes: readonly {
    readonly http: string;
    readonly grpc: string;
    readonly shardsLed: readonly number[];
  }[];
}

/** Requests the list of nodes, and returns undefined if no node has responded. */
type NodeReader = (
  base: string,
  withinMs: number,
) => Promise<{ readonly body: unknown } | undefined>;

export class NodeDirectory {
  /** Null until a node has reported a cluster id. */
  view: AdvertisedCluster | null = null;
  private readonly clock: Pick<Clock, "monotonicMs">;
  private readonly configured: readonly string[];
  private readonly readNodes: NodeReader;
  private advertised: readonly string[] = [];
  private readMs = Number.NEGATIVE_INFINITY;
  private reading: Promise<boolean> | null = null;
  /** Whether each advertised URL led to this cluster, and until when that is cached. */
  private readonly checks = new Map<string, { isMember: boolean; untilMs: number }>();

  constructor(clock: Clock, configured: readonly string[], readNodes: NodeReader) {
    this.clock = clock;
    this.configured = configured;
    this.readNodes = readNodes;
  }

  /** The advertised base URLs, without those that have recently failed their check. */
  get urls(): readonly string[] {
    return this.advertised.filter((url) => this.knownMembership(url) !== false);
  }

  /** The time in ms since a node has last been asked for the list; infinite if none has responded. */
  get ageMs(): number {
    return this.clock.monotonicMs() - this.readMs;
  }

  /**
   * Reads the list again, and returns whether any node has responded. Never rejects.
   * @param first - a configured URL or a member that is known to respond
   */
  refresh(first?: string): Promise<boolean> {
    this.reading ??= this.readAny(first).finally(() => {
      this.reading = null;
    });
    return this.reading;
  }

  /** Returns whether a URL leads to this cluster. It sends no token. Never rejects. */
  async isMember(url: string, withinMs: number = constants.clientConnectMs): Promise<boolean> {
    const known = this.knownMembership(url);
    if (known !== undefined) return known;
    const id = optionalString((await this.readNodes(url, withinMs))?.body, "clusterId");
    const isMember = id !== undefined && id === this.view?.clusterId;
    const validMs = isMember ? constants.clientMembersMs : constants.clientAvoidNodeMs;
    if (this.checks.size >= constants.shards) this.checks.clear();
    this.checks.set(url, { isMember, untilMs: this.clock.monotonicMs() + validMs });
    return isMember;
  }

  /** Requires a new check of a URL whose connection has failed, since its port may be reused. */
  distrust(url: string): void {
    if (this.checks.get(url)?.isMember) this.checks.delete(url);
  }

  private knownMembership(url: string): boolean | undefined {
    const check = this.checks.get(url);
    return check && this.clock.monotonicMs() < check.untilMs ? check.isMember : undefined;
  }

  private async readAny(first: string | undefined): Promise<boolean> {
    for (const base of new Set([...(first ? [first] : []), ...this.configured, ...this.urls])) {
      if (!this.configured.includes(base) && !(await this.isMember(base))) continue;
      const response = await this.readNodes(base, constants.clientHelloMs);
      if (response === undefined) continue;
      this.learn(response.body, base);
      return true;
    }
    return false;
  }

  private learn(body: unknown, base: string): void {
    this.readMs = this.clock.monotonicMs();
    const clusterId = optionalString(body, "clusterId");
    const listed = jsonField(body, "nodes");
    if (clusterId === undefined || !Array.isArray(listed)) return;
    if (clusterId !== this.view?.clusterId) this.checks.clear();
    const nodes = listed.slice(0, constants.shards).map((node) => ({
      http: optionalString(node, "http") ?? "",
      grpc: optionalString(node, "grpc") ?? "",
      shardsLed: [jsonField(node, "shardsLed")].flat().filter((one) => typeof one === "number"),
    }));
    this.view = { clusterId, nodes };
    const urls = nodes.map(({ http }) => http).filter((url) => /^https?:/u.test(url) && isUrl(url));
    const origins = nodes.length < 2 ? [] : urls.map((url) => secured(base, new URL(url)).origin);
    this.advertised = [...new Set(origins)].filter((url) => !this.configured.includes(url));
  }
}

/** A client that was given https must not fail over or be redirected to plaintext. */
export function isDowngrade(base: string, to: URL): boolean {
  return base.startsWith("https:") && to.protocol !== "https:";
}

/**
 * Returns the https form of a URL that would be a downgrade. While TLS is optional, nodes advertise
 * http, but accept TLS on the same port.
 */
export function secured(base: string, url: URL): URL {
  return isDowngrade(base, url) ? new URL(url.href.replace(/^http:/u, "https:")) : url;
}

/** Like `URL.canParse`, which some edge runtimes lack. */
export function isUrl(text: string, base?: string): boolean {
  try {
    return new URL(text, base).href !== "";
  } catch {
    return false;
  }
}
