/** An HTTP proxy in front of a node, which records requests and can falsify or lose responses. */
import { createServer, request as send } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";

export interface NodeProxy {
  readonly url: string;
  /** Each request as "METHOD /path". */
  readonly seen: string[];
  /** Replaces the addresses in the list of nodes. */
  advertised: readonly { readonly http?: string; readonly grpc?: string }[] | null;
  /** The number of further creates whose responses are lost after the node has handled them. */
  losses: number;
  close(): void;
}

export async function startProxy(target: string): Promise<NodeProxy> {
  const server = createServer((request, response) => {
    const { method, url = "", headers } = request;
    const [path] = url.split("?");
    proxy.seen.push(`${method} ${path}`);
    const forwarded = send(target + url, { method, headers, agent: false }, async (reply) => {
      if (path === "/v1/tasks/bulk" && proxy.losses > 0) {
        proxy.losses--;
        reply.resume();
        response.destroy();
      } else if (path === "/v1/cluster/nodes" && proxy.advertised !== null) {
        response.end(JSON.stringify({ ...JSON.parse(await text(reply)), nodes: proxy.advertised }));
      } else {
        response.writeHead(reply.statusCode ?? 500, reply.headers);
        reply.pipe(response);
      }
    });
    forwarded.on("error", () => response.destroy());
    response.on("close", () => forwarded.destroy());
    request.pipe(forwarded);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const proxy: NodeProxy = {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    seen: [],
    advertised: null,
    losses: 0,
    close() {
      server.closeAllConnections();
      server.close();
    },
  };
  return proxy;
}
