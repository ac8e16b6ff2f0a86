/**
 * Chooses the node to connect to: the configured endpoints in round robin, followed by the
 * addresses that the cluster advertises. The token is sent to no other address.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { invalidArgument } from "../errors.ts";

const hostAndPort = /^(?:\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+):(\d{1,5})$/u;

/**
 * Parses "host:port" addresses from an array or a comma-separated string.
 * @throws QuorumQError invalid_argument
 */
export function parseEndpoints(
  endpoints: string | readonly string[],
  name = "endpoints",
): readonly string[] {
  const texts = splitEndpoints(endpoints, "host:port", name);
  const invalid = texts.find((text) => !isEndpoint(text));
  if (invalid !== undefined) throw invalidArgument(`${name}: "${invalid}" is not host:port`);
  return [...new Set(texts)];
}

/**
 * Splits an `endpoints` option, which is an array or a comma-separated string.
 * @param format - the format of one endpoint, for the error message
 * @throws QuorumQError invalid_argument if it is neither, which plain JavaScript allows
 */
export function splitEndpoints(
  endpoints: unknown,
  format: string,
  name: string,
): readonly string[] {
  const texts: unknown = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  if (!Array.isArray(texts)) {
    throw invalidArgument(`${name}: missing; expected "${format}" or an array of them`);
  }
  if (texts.length === 0 || texts.length > constants.shards) {
    throw invalidArgument(`${name}: must have 1 to ${constants.shards} entries`);
  }
  return texts.map((text) => String(text).trim());
}

export function isEndpoint(text: string): boolean {
  const port = Number(hostAndPort.exec(text)?.[1] ?? 0);
  return port >= 1 && port <= 65_535;
}

/** A node as advertised by the cluster. */
interface AdvertisedNode {
  readonly id: string;
  readonly grpcAddr: string;
}

/**
 * Advertised addresses are only hints, because nodes in Kubernetes or Compose advertise addresses
 * that are private to their network. The configured endpoints are always tried too, and an
 * advertised address that failed is avoided for a while.
 */
export class Endpoints {
  private readonly configured: readonly string[];
  private readonly clock: Pick<Clock, "monotonicMs">;
  private readonly discovered: () => readonly string[];
  private learned: readonly string[] = [];
  /** Number of nodes that the cluster reports. */
  private nodes = 0;
  /** The node that each endpoint last reached. */
  private readonly nodeOf = new Map<string, string>();
  /** Advertised addresses that failed, and when, in monotonic ms. */
  private readonly dead = new Map<string, number>();
  /** Configured endpoints that failed since a node was last reached. */
  private readonly down = new Set<string>();
  private last = "";
  private following: string;

  /** @param start - where in the list to begin, 0 ≤ start < 1, so that clients spread out */
  constructor(
    configured: readonly string[],
    start: number,
    clock: Pick<Clock, "monotonicMs">,
    discovered: () => readonly string[] = () => [],
  ) {
    this.discovered = discovered;
    this.configured = configured;
    this.clock = clock;
    this.following = configured[Math.floor(start * configured.length)] ?? "";
  }

  /** Number of known endpoints, 1 or more. */
  get count(): number {
    return this.known().length;
  }

  /** The known endpoints that lead to other nodes than the last one. */
  get others(): readonly string[] {
    return this.known().filter(
      (one) => one !== this.last && this.nodeOf.get(one) !== this.nodeOf.get(this.last),
    );
  }

  /** Returns the next endpoint to try. */
  next(): string {
    const known = this.known();
    // Look up the last endpoint by value: the list may have changed, and it must not be repeated.
    const after = known[(known.indexOf(this.last) + 1) % known.length] ?? "";
    this.last = this.following === "" ? after : this.following;
    this.following = "";
    return this.last;
  }

  /** Records which node the last endpoint reached. */
  reached(nodeId: string): void {
    // If all configured endpoints failed, the whole cluster was down, and its advertised addresses
    // may work again now.
    if (this.configured.every((one) => this.down.has(one))) this.dead.clear();
    this.down.clear();
    this.dead.delete(this.last);
    this.nodeOf.set(this.last, nodeId);
  }

  /** Returns the other configured endpoints that the cluster does not advertise. */
  unlisted(nodes: readonly AdvertisedNode[]): readonly string[] {
    const named = new Set([this.last, ...nodes.map(({ grpcAddr }) => grpcAddr)]);
    return this.configured.filter((one) => !named.has(one));
  }

  /** Records that the last endpoint reached no node. */
  failed(): void {
    this.nodeOf.delete(this.last);
    if (this.configured.includes(this.last)) this.down.add(this.last);
    else this.dead.set(this.last, this.clock.monotonicMs());
  }

  /** Replaces the advertised addresses. */
  learn(nodes: readonly AdvertisedNode[]): void {
    this.nodes = nodes.length;
    const addresses = nodes.map(({ grpcAddr }) => grpcAddr);
    this.learned = addresses.filter(isEndpoint).slice(0, constants.shards);
    const all = [...this.configured, ...this.learned, ...this.discovered()];
    for (const map of [this.dead, this.nodeOf]) {
      for (const one of map.keys()) {
        if (!all.includes(one)) map.delete(one);
      }
    }
  }

  /** Makes an endpoint that may reach the node the next one, and returns whether there is one. */
  prefer({ id, grpcAddr }: AdvertisedNode): boolean {
    if (id === "" && grpcAddr === "") return false;
    const known = this.known();
    const route = known.find((one) => id !== "" && this.nodeOf.get(one) === id);
    const isConfigured = this.configured.includes(grpcAddr);
    // If as many endpoints are configured as there are nodes, advertised addresses are not needed.
    const isAllConfigured = this.nodes > 0 && this.configured.length >= this.nodes;
    if (route !== undefined) this.following = route;
    else if (known.includes(grpcAddr) && (isConfigured || !isAllConfigured))
      this.following = grpcAddr;
    else this.following = this.untried();
    return this.following !== "";
  }

  /** Returns a configured endpoint that may lead to a node not yet reached, or "". */
  private untried(): string {
    return this.configured.find((one) => one !== this.last && !this.nodeOf.has(one)) ?? "";
  }

  private known(): readonly string[] {
    const cutoffMs = this.clock.monotonicMs() - constants.clientMembersMs;
    const live = [...this.learned, ...this.discovered()].filter(
      (one) => (this.dead.get(one) ?? cutoffMs) <= cutoffMs,
    );
    return [...new Set([...this.configured, ...live])];
  }
}
