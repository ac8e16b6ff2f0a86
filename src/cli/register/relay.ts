/** `quorumq relay`: the outbox of a PostgreSQL database. */

import type { RelayFlags } from "../commands/relay.ts";
import { appendList } from "../flags.ts";
import type { Registry } from "../registry.ts";

const relayExamples = `
The URL is postgres://[user[:password]@]host[:port]/database, and defaults to DATABASE_URL. The password
can also come from PGPASSWORD. The token needs the role producer.

Examples:
  quorumq relay migrate postgres://localhost/shop
  quorumq relay postgres://localhost/shop --metrics 0.0.0.0:9464
  quorumq relay status
  quorumq relay retry --id 17`;

export function registerRelay({ program, act }: Registry): void {
  const relay = program
    .command("relay")
    .description("create the tasks that were enqueued in PostgreSQL transactions")
    .addHelpText("after", relayExamples);
  const command = (name: "run" | "migrate" | "status" | "retry" | "discard", description: string) =>
    relay
      .command(`${name} [postgres-url]`, { isDefault: name === "run" })
      .description(description)
      .action(
        act<RelayFlags>(async (session, [url], flags) => {
          // Loaded on demand, because of the PostgreSQL client.
          const { runRelayCommand } = await import("../commands/relay.ts");
          await runRelayCommand(name, session, url, flags);
        }),
      );
  command("run", "relay the rows of the outbox until Ctrl-C").option(
    "--metrics <host:port>",
    "serve the outbox's Prometheus metrics at this address",
  );
  command("migrate", "create the outbox's tables, unless they exist").option(
    "--print",
    "print the SQL, and connect to nothing",
  );
  command("status", "print the counts, the lag, and the rows that have failed");
  for (const one of [
    command("retry", "send refused rows again"),
    command("discard", "delete failed rows, so that their ordered keys continue"),
  ]) {
    one.option("--id <id>", "the row's id; comma-separated or repeated", appendList);
    one.option("--all", "all refused rows");
  }
}
