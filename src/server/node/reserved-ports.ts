/**
 * Resolves port 0. A node announces its addresses to peers and shard processes long before it
 * listens, so it binds each such port at startup, and holds it until the real listener is ready.
 */
import { once } from "node:events";
import { type AddressInfo, createServer, type Server } from "node:net";
import { fallbackHost } from "../../common/base/listener.ts";
import type { Config } from "../config/config.ts";
import type { Address } from "../config/value-types.ts";

export class ReservedPorts {
  private readonly servers: Server[] = [];

  /**
   * Binds a port, or any free one for port 0.
   * @returns the bound port
   * @throws the error of listen(2), such as EADDRINUSE
   */
  async reserve({ host, port }: Address): Promise<number> {
    const server = createServer((socket) => socket.destroy());
    const bind = (to: string) => once(server.listen(port, to), "listening");
    await bind(host).catch((error) => bind(fallbackHost(host, error)));
    this.servers.push(server);
    return (server.address() as AddressInfo).port;
  }

  /** Returns the configuration with a reserved port in place of each port 0. */
  async resolve(config: Config): Promise<Config> {
    const resolved = async <Listener extends Address>(listener: Listener): Promise<Listener> =>
      listener.port === 0 ? { ...listener, port: await this.reserve(listener) } : listener;
    const { http, grpc, metrics } = config;
    return {
      ...config,
      http: await resolved(http),
      grpc: { ...grpc, addr: await Promise.all(grpc.addr.map(resolved)) },
      metrics: { ...metrics, addr: metrics.addr && (await resolved(metrics.addr)) },
    };
  }

  async release(): Promise<void> {
    await Promise.all(this.servers.splice(0).map((server) => once(server.close(), "close")));
  }
}
