/** A web proxy that sends every request to one local server, whatever host the request names. */
import { once } from "node:events";
import { createServer, type IncomingMessage, request, type Server } from "node:http";
import { createServer as createSecureServer } from "node:https";
import { type AddressInfo, connect, type Server as NetServer, type Socket } from "node:net";

export interface ForwardProxyOptions {
  /** The local ports that receive `http` requests and tunnels. */
  readonly plainPort?: number;
  readonly tunnelPort?: number;
  /** The required `user:password`. */
  readonly credentials?: string;
  /** Makes the proxy itself speak TLS. */
  readonly tls?: { readonly cert: string; readonly key: string };
}

export class ForwardProxy {
  /** The method and target of every request, such as `CONNECT example.com:443`. */
  readonly requests: string[] = [];
  /** The errors of the connections to the local server. */
  readonly errors: string[] = [];
  /** If set, tunnels get this status, or for 0 no response. */
  tunnelStatus: number | null = null;
  port = 0;
  private readonly options: ForwardProxyOptions;
  private readonly server: Server;
  private readonly sockets = new Set<Socket>();

  private constructor(options: ForwardProxyOptions) {
    this.options = options;
    this.server = options.tls === undefined ? createServer() : createSecureServer(options.tls);
    this.server.on("connection", (socket: Socket) => this.sockets.add(socket));
    this.server.on("connect", (asked, socket: Socket) => this.tunnel(asked, socket));
    this.server.on("request", (asked: IncomingMessage, response) => {
      if (!this.admit(asked)) return void response.writeHead(407).end();
      const { "proxy-authorization": _, ...headers } = asked.headers;
      const path = asked.url?.replace(/^http:\/\/[^/]+/u, "");
      const target = { host: "127.0.0.1", port: options.plainPort, agent: false };
      const onward = request({ ...target, method: asked.method, path, headers }, (answer) => {
        answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers));
      });
      asked.pipe(onward).on("error", () => response.destroy());
    });
  }

  static async start(options: ForwardProxyOptions): Promise<ForwardProxy> {
    const proxy = new ForwardProxy(options);
    proxy.port = await listenLocally(proxy.server);
    return proxy;
  }

  stop(): void {
    this.server.close();
    for (const socket of this.sockets) socket.destroy();
  }

  private admit({ method, url, headers }: IncomingMessage): boolean {
    this.requests.push(`${method} ${url}`);
    const { credentials } = this.options;
    const expected = credentials && `Basic ${Buffer.from(credentials).toString("base64")}`;
    return headers["proxy-authorization"] === expected;
  }

  private tunnel(asked: IncomingMessage, socket: Socket): void {
    socket.on("error", () => socket.destroy());
    const status = this.admit(asked) ? this.tunnelStatus : 407;
    if (status === 0) return;
    if (status !== null) return void socket.end(`HTTP/1.1 ${status} Refused\r\n\r\n`);
    const onward = connect(this.options.tunnelPort ?? 0, "127.0.0.1");
    onward.on("error", ({ message }) => this.errors.push(message));
    this.sockets.add(onward.on("error", () => socket.destroy()));
    socket.write("HTTP/1.1 200 Connection established\r\n\r\n");
    socket.pipe(onward).pipe(socket);
  }
}

/** Listens on a free loopback port, and returns it. */
export async function listenLocally(server: NetServer): Promise<number> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return (server.address() as AddressInfo).port;
}
