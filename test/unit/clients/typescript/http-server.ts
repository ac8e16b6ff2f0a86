/** An HTTP server that responds as a test specifies and records its requests. */
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { QuorumQError } from "../../../../src/clients/typescript/index.ts";

export type Responder = (request: IncomingMessage, response: ServerResponse, body: unknown) => void;

export interface Seen {
  readonly method: string;
  readonly path: string;
  readonly authorization: string | undefined;
  /** The parsed body, or undefined if there is none. */
  readonly body: unknown;
}

export interface ScriptedServer {
  readonly url: string;
  readonly seen: Seen[];
  readonly server: Server;
}

const servers: Server[] = [];

/** Call this after each test. */
export function closeServers(): void {
  for (const server of servers.splice(0)) {
    server.closeAllConnections();
    server.close();
  }
}

/** @param nodes - the list of nodes that it reports, if any */
export async function listen(
  respond: Responder,
  nodes?: readonly object[],
): Promise<ScriptedServer> {
  const seen: Seen[] = [];
  const server = createServer((request, response) => {
    let text = "";
    request.setEncoding("utf8").on("data", (part: string) => {
      text += part;
    });
    request.on("end", () => {
      const { url = "", method = "", headers } = request;
      // A client with several endpoints first checks their cluster ids.
      if (url === "/v1/cluster/nodes") return json(response, nodes ? 200 : 404, { nodes });
      const body: unknown = text === "" ? undefined : JSON.parse(text);
      seen.push({ method, path: url, authorization: headers.authorization, body });
      respond(request, response, body);
    });
  });
  servers.push(server);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, seen, server };
}

/** A URL on which no server listens. */
export async function deadUrl(): Promise<string> {
  const { url, server } = await listen(() => undefined);
  await new Promise((resolve) => server.close(resolve));
  return url;
}

export function json(response: ServerResponse, status: number, body: unknown, headers = {}): void {
  response.writeHead(status, { "content-type": "application/json", ...headers });
  response.end(JSON.stringify(body));
}

/** Returns these responses in order, and then repeats the last one. */
export function inSequence(...responders: readonly { status: number; body: unknown }[]): Responder {
  let at = 0;
  return (_, response) => {
    const respond = responders[Math.min(at++, responders.length - 1)];
    json(response, respond?.status ?? 500, respond?.body ?? {});
  };
}

export function errorResponse(status: number, code: string) {
  return { status, body: { error: code, code, requestId: "r1" } };
}

export function codeIs(code: string): (error: unknown) => boolean {
  return (error) => error instanceof QuorumQError && error.code === code;
}

export const taskId = "01890a5d-ac96-774b-bcce-b302099a8057";

export const taskBody = {
  id: taskId,
  queue: "mail",
  payload: { to: "a" },
  priority: 0,
  state: "ready",
  attempts: 0,
  maxAttempts: 5,
  tenant: "default",
  createdAt: "2026-01-02T03:04:05.006Z",
  updatedAt: "2026-01-02T03:04:05.006Z",
};
