/** Commands that do not connect to a server: running and maintaining a node, and certs. */
import type { CertsFlags } from "../commands/certs.ts";
import type { Registry } from "../registry.ts";

/** A server command. It parses its own flags, which are configuration settings. */
export interface LocalCommand {
  readonly name: string;
  readonly description: string;
  run(argv: readonly string[]): Promise<void> | void;
}

export function registerLocal({ program, act }: Registry, local: readonly LocalCommand[]): void {
  for (const command of local) {
    program
      .command(command.name)
      .description(command.description)
      .argument("[flags...]", `see quorumq ${command.name} --help`)
      .allowUnknownOption()
      .helpOption(false)
      .action(
        act(async (_session, args) => {
          await command.run(args);
          return Number(process.exitCode ?? 0);
        }),
      );
  }
  program
    .command("certs <names...>")
    .description("create a CA and certificates for nodes and clients")
    .option("--out <folder>", "output folder (default: certs)")
    .option("--days <n>", "validity in days, 1..3650 (default: 397)")
    .addHelpText("after", certsExamples)
    .action(
      act<CertsFlags>(async (session, args, flags) => {
        const { runCerts } = await import("../commands/certs.ts");
        return runCerts(session, args, flags);
      }),
    );
}

const certsExamples = `
Each name identifies a node or a client. For a node, list its host names and IP addresses after
"=". The CA is created on the first run and reused afterwards.

Examples:
  quorumq certs n1=queue1.example.com,10.0.0.1 n2=queue2.example.com n3=queue3.example.com
  quorumq certs billing`;
