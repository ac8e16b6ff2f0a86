/**
 * `quorumq serve-test`: test servers for a process in another language, one after the other. It reads
 * a request from each line of its input, writes a line of JSON for each, and ends with its input.
 *
 * The other process runs the handlers. At each instant it claims over HTTP until nothing is due, and
 * then asks for the next instant.
 */
import { createInterface } from "node:readline";
import { asQuorumQError } from "../clients/typescript/error-text.ts";
import { type InProcessServer, startInProcessServer } from "./in-process-server.ts";
import { invalidOption, type TestServerOptions } from "./options.ts";

type Request =
  | ({ readonly kind: "start" } & Pick<TestServerOptions, "startAt" | "settings">)
  /** Moves to the next instant at which something is due, but not beyond `endMs`. */
  | { readonly kind: "move"; readonly endMs: number }
  | { readonly kind: "close" };

export async function runRemoteControl(): Promise<void> {
  let server: InProcessServer | undefined;

  async function respond(request: Request): Promise<object> {
    if (request.kind === "move") {
      if (server === undefined) throw invalidOption("kind", "no server has been started");
      const { clock, node } = server;
      const dueMs = clock.wallMs() + Math.max(Math.ceil(node.dueInMs), 1);
      await server.advanceTo(Math.min(dueMs, request.endMs));
      return { nowMs: clock.wallMs(), queued: node.countQueued() };
    }
    await server?.close();
    server = undefined;
    if (request.kind === "close") return {};
    server = await startInProcessServer({ startAt: request.startAt, settings: request.settings });
    return { url: server.url };
  }

  for await (const line of createInterface(process.stdin)) {
    const response = await respond(JSON.parse(line)).catch((error: unknown) => {
      const { code, message } = asQuorumQError(error);
      return { code, error: message };
    });
    process.stdout.write(`${JSON.stringify(response)}\n`);
  }
  await server?.close();
}
