/**
 * `quorumq serve-test`: test servers for a process in another language, one after the other. It reads
 * a request from each line of its input, writes a line of JSON for each, and ends with its input.
 *
 * The other process runs the handlers. At each instant it claims over HTTP until nothing is due, and
 * then asks for the next instant.
 */
import { createInterface } from "node:readline";
import type { Pool } from "pg";
import { asQuorumQError } from "../clients/typescript/error-text.ts";
import { type InProcessServer, startInProcessServer } from "./in-process-server.ts";
import { invalidOption, type TestServerOptions } from "./options.ts";

type StartOptions = Pick<TestServerOptions, "startAt" | "settings">;

type Request =
  /** `outbox` is the URL of a PostgreSQL database. */
  | ({ readonly kind: "start"; readonly outbox?: string | null } & StartOptions)
  /** Creates the tasks of the outbox's committed rows. */
  | { readonly kind: "relay" }
  /** Moves to the next instant at which something is due, but not beyond `endMs`. */
  | { readonly kind: "move"; readonly endMs: number }
  | { readonly kind: "close" };

async function openPool(connectionString: string): Promise<Pool> {
  const { default: pg } = await import("pg");
  // The next statement reports a lost connection.
  return new pg.Pool({ connectionString, max: 2 }).on("error", () => undefined);
}

export async function runRemoteControl(): Promise<void> {
  let server: InProcessServer | undefined;
  let pool: Pool | undefined;

  async function close(): Promise<void> {
    const [ownServer, ownPool] = [server, pool];
    server = pool = undefined;
    await ownServer?.close();
    await ownPool?.end();
  }

  async function respond(request: Request): Promise<object> {
    if (request.kind === "move" || request.kind === "relay") {
      if (server === undefined) throw invalidOption("kind", "no server has been started");
      if (request.kind === "relay") return server.advance(0).then(() => ({}));
      const { clock, node } = server;
      const dueMs = clock.wallMs() + Math.max(Math.ceil(node.dueInMs), 1);
      await server.advanceTo(Math.min(dueMs, request.endMs));
      return { nowMs: clock.wallMs(), queued: node.countQueued() };
    }
    await close();
    if (request.kind === "close") return {};
    const { startAt, settings, outbox } = request;
    pool = outbox ? await openPool(outbox) : undefined;
    server = await startInProcessServer({ startAt, settings, outbox: pool });
    return { url: server.url };
  }

  for await (const line of createInterface(process.stdin)) {
    const response = await respond(JSON.parse(line)).catch((error: unknown) => {
      const { code, message } = asQuorumQError(error);
      return { code, error: message };
    });
    process.stdout.write(`${JSON.stringify(response)}\n`);
  }
  await close();
}
