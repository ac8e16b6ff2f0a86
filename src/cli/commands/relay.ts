/** The commands of `quorumq relay`. */

import { once } from "node:events";
import { createServer, type Server } from "node:http";
import pg from "pg";
import { describeThrown } from "../../clients/typescript/error-text.ts";
import { QuorumQError } from "../../clients/typescript/errors.ts";
import { outboxMigration } from "../../clients/typescript/outbox/format.ts";
import type { Outbox } from "../../clients/typescript/outbox/outbox.ts";
import { CliError, cliExitCodes, usageError } from "../exit-codes.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";

export interface RelayFlags {
  readonly metrics?: string;
  readonly print?: boolean;
  readonly id?: readonly string[];
  readonly all?: boolean;
}

type Action = (outbox: Outbox, session: CliSession, flags: RelayFlags) => Promise<void>;

const actions = {
  run: relay,
  async migrate(outbox, { output }) {
    await outbox.migrate();
    output.print({ migrated: true }, () => ["the outbox is ready"]);
  },
  async status(outbox, { output }) {
    const [status, failed] = [await outbox.status(), await outbox.listFailed()];
    const rows = failed.map(({ id, queue, createdAt, isRefused, error }) => {
      return [id, queue, createdAt, isRefused ? "refused" : "retried", error];
    });
    output.print({ ...status, failed }, () => [
      ...output.fields([
        ["pending", status.pending],
        ["lag", `${status.lagSeconds.toFixed(1)} s`],
        ["refused", status.refused],
        ["held", status.held],
      ]),
      ...(rows.length > 0
        ? ["", output.table(["ID", "QUEUE", "CREATED", "STATE", "ERROR"], rows)]
        : []),
    ]);
  },
  retry: changeRefused("retry", "retried"),
  discard: changeRefused("discard", "discarded"),
} satisfies Record<string, Action>;

/** @throws CliError, QuorumQError */
export async function runRelayCommand(
  name: keyof typeof actions,
  session: CliSession,
  givenUrl: string | undefined,
  flags: RelayFlags,
): Promise<void> {
  const { terminal, output, timeoutMs } = session;
  if (flags.print) return output.print({ sql: outboxMigration }, () => [`${outboxMigration};`]);
  const connectionString = givenUrl ?? terminal.env["DATABASE_URL"] ?? "";
  if (!/^postgres(ql)?:\/\//u.test(connectionString))
    throw usageError("postgres-url: must start with postgres://, here or in DATABASE_URL");
  const client = await session.streamClient();
  if ("clusters" in client) throw usageError("--profile: a relay needs one cluster");
  const pool = new pg.Pool({
    connectionString,
    application_name: "quorumq relay",
    max: 4,
    connectionTimeoutMillis: timeoutMs,
    // A connection that hangs must return to the pool.
    query_timeout: 30_000,
  });
  // The next statement reports the outage.
  pool.on("error", () => undefined);
  try {
    await actions[name](client.outbox(pool), session, flags);
  } catch (error) {
    if (!(error instanceof QuorumQError && error.code === "internal")) throw error;
    throw new CliError(cliExitCodes.unavailable, "unavailable", error.message);
  } finally {
    await client.close();
    await pool.end();
  }
}

async function relay(outbox: Outbox, { terminal }: CliSession, flags: RelayFlags): Promise<void> {
  const signaled = new Promise((resolve) => terminal.onSignal(resolve));
  const onError = ({ message }: Error) => terminal.note(`quorumq: ${printable(message)}`);
  const server = flags.metrics === undefined ? null : await serveMetrics(outbox, flags.metrics);
  try {
    await outbox.createRelay({ onError }).start();
    terminal.note("relaying");
    await signaled;
  } finally {
    server?.close();
    server?.closeAllConnections();
  }
}

async function serveMetrics(outbox: Outbox, address: string): Promise<Server> {
  const [, host, port] = /^\[?(.+?)\]?:(\d{1,5})$/u.exec(address) ?? [];
  if (!(Number(port) <= 65_535)) throw usageError("--metrics: must be host:port");
  // Concurrent scrapes share one query.
  let metrics: Promise<string> | null = null;
  const server = createServer((_, response) => {
    const respond = (status: number, text: string) =>
      response.writeHead(status, { "content-type": "text/plain; version=0.0.4" }).end(text);
    metrics ??= outbox.metrics().finally(() => {
      metrics = null;
    });
    metrics.then(
      (text) => respond(200, text),
      () => respond(503, "the outbox cannot be read\n"),
    );
  });
  await once(server.listen(Number(port), host), "listening").catch((error: unknown) => {
    throw usageError(`--metrics: ${describeThrown(error)}`);
  });
  return server;
}

function changeRefused(method: "retry" | "discard", done: string): Action {
  return async (outbox, { output }, { id, all = false }) => {
    if ((id !== undefined) === all) throw usageError("give either --id or --all");
    const count = await outbox[method](id ?? "all");
    if (count === 0 && !all) throw new QuorumQError("not_found", "--id: no such row has failed");
    output.print({ [done]: count }, () => [`${count} rows ${done}`]);
  };
}
