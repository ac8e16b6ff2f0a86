/** Finds the gRPC port of the cluster behind a client's URL. See http/node-directory.ts. */

import { constants } from "../../../common/base/constants/index.ts";
import type { ClusterSettings } from "../client-options.ts";
import type { ClusterConnection } from "../connection.ts";
import { describeThrown } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import type { HttpRequester } from "../http/request.ts";
import { TlsLoader, type TlsSource } from "../tls.ts";
import type { ConnectOptions } from "./connect.ts";
import { isEndpoint, parseEndpoints } from "./endpoints.ts";
import { identifyEndpoint } from "./identify.ts";
import type { GrpcDiscovery } from "./verified-opener.ts";

/** Trusts the CAs bundled with Node. Clients that share this object share their connections. */
const defaultTls: TlsSource = {};

/** The clients of one process take consecutive slots, from a random start. */
let lastSlot: number | null = null;

/** @throws QuorumQError invalid_argument */
export function createGrpcFinder(
  settings: ClusterSettings,
  http: HttpRequester,
): ClusterConnection["findGrpc"] {
  const { urls, transport, grpc, token, logger, tracing } = settings;
  if (transport === "http") return async () => null;
  const isSecure = urls.some((url) => url.startsWith("https:"));
  const tls = settings.tls ?? (isSecure ? defaultTls : undefined);
  const shared = { token, tls, logger, tracing, effects: settings.effects };
  if (grpc !== undefined) {
    const given: ConnectOptions = { ...shared, endpoints: parseEndpoints(grpc, "grpc") };
    return async () => given;
  }
  const discovery = new PortDiscovery(http, urls, TlsLoader.of(tls));
  return async () => {
    await http.readNodes();
    try {
      return { ...shared, endpoints: [await discovery.findAny()], discovery };
    } catch (error) {
      const reason = `no gRPC port of the cluster can be reached: ${describeThrown(error)}`;
      if (transport === "grpc") throw new QuorumQError("timeout", reason);
      logger?.info({}, `using HTTP, because ${reason}`);
      return null;
    }
  };
}

class PortDiscovery implements GrpcDiscovery {
  private readonly http: HttpRequester;
  private readonly hosts: readonly string[];
  private readonly tls: TlsLoader | undefined;
  /** The address that `findAny` has just verified, so that the first stream need not. */
  private found = { endpoint: "", untilMs: 0 };
  /** Selects a shard, whose leader serves this client in a large cluster. */
  private slot: number | null = null;
  /** One above the highest shard that has been seen to have a leader. */
  private shardCount = 0;

  constructor(http: HttpRequester, urls: readonly string[], tls: TlsLoader | undefined) {
    this.http = http;
    this.hosts = urls.map((url) => new URL(url).hostname);
    this.tls = tls;
  }

  /** A container advertises its own address, but its port is often published on the URL's host. */
  addresses(): readonly string[] {
    const advertised = (this.http.directory.view?.nodes ?? []).map(({ grpc }) => grpc);
    const ports = advertised.map((address) => address.slice(address.lastIndexOf(":")));
    const published = this.hosts.flatMap((host) => ports.map((port) => host + port));
    return [...new Set([...advertised, ...published])]
      .filter(isEndpoint)
      .slice(0, constants.shards);
  }

  /** Following a shard spreads the clients as the leaders are spread, also when nodes change. */
  homeOf<Node extends { readonly shardsLed: readonly number[] }>(
    nodes: readonly Node[],
  ): Node | undefined {
    if (nodes.length <= constants.clientSpreadNodes) return undefined;
    if (this.slot === null) {
      lastSlot = (lastSlot ?? Math.floor(this.http.effects.random.unit() * 2 ** 30)) + 1;
      this.slot = lastSlot;
    }
    for (const { shardsLed } of nodes) {
      for (const shard of shardsLed) this.shardCount = Math.max(this.shardCount, shard + 1);
    }
    const shard = this.slot % this.shardCount;
    return nodes.find(({ shardsLed }) => shardsLed.includes(shard));
  }

  /** @throws Error with the reason for each address */
  async findAny(): Promise<string> {
    const all = this.addresses();
    const home = this.homeOf(this.http.directory.view?.nodes ?? [])?.grpc ?? "";
    if (!all.includes(home)) return this.findAmong(all);
    return this.findAmong([home]).catch(() => this.findAmong(all));
  }

  private async findAmong(addresses: readonly string[]): Promise<string> {
    if (addresses.length === 0) throw new Error("the server lists none");
    const attempts = addresses.map((endpoint) => ({ endpoint, abort: new AbortController() }));
    const checks = attempts.map(({ endpoint, abort }) => this.check(endpoint, abort.signal));
    const endpoint = await Promise.any(checks).catch(({ errors }: AggregateError) => {
      throw new Error(errors.map((error) => describeThrown(error, 0)).join("; "));
    });
    for (const { abort } of attempts) abort.abort();
    this.found = { endpoint, untilMs: this.http.clock.monotonicMs() + constants.clientIdentifyMs };
    return endpoint;
  }

  async verify(endpoint: string): Promise<void> {
    const { found, http } = this;
    if (endpoint === found.endpoint && http.clock.monotonicMs() < found.untilMs) return;
    try {
      await this.check(endpoint);
    } catch (error) {
      // The server may have restarted on another port, or with a new store.
      if (http.directory.ageMs >= constants.clientReachMs) void http.directory.refresh();
      throw error;
    }
  }

  private async check(endpoint: string, signal?: AbortSignal): Promise<string> {
    const { effects, directory } = this.http;
    try {
      const tls = await this.tls?.load(effects.clock.monotonicMs());
      const id = await identifyEndpoint(endpoint, tls, effects.timers, signal);
      if (id !== directory.view?.clusterId) throw new Error("belongs to another cluster");
      return endpoint;
    } catch (cause) {
      throw new Error(`${endpoint}: ${describeThrown(cause, 0)}`, { cause });
    }
  }
}
