/** The root command: global options, subcommands and error handling. */
import tab from "@bomb.sh/tab/commander";
import { Command, CommanderError, Option, type OptionValues } from "commander";
import { registerBatches } from "./commands/batch.ts";
import { registerDefinitions } from "./commands/definition.ts";
import { registerElections } from "./commands/elections.ts";
import { registerGroups } from "./commands/groups.ts";
import { registerLimits } from "./commands/limit.ts";
import { registerMembers } from "./commands/member.ts";
import { registerPlacement } from "./commands/placement.ts";
import { registerProfiles } from "./commands/profile.ts";
import { registerQueues } from "./commands/queue.ts";
import { registerSchedules } from "./commands/schedule.ts";
import { registerWorkflows } from "./commands/workflow.ts";
import { CliError, cliExitCodes, usageError } from "./exit-codes.ts";
import { Output } from "./output.ts";
import { registerCluster } from "./register/cluster.ts";
import { registerImport } from "./register/import.ts";
import { type LocalCommand, registerLocal } from "./register/local.ts";
import { registerRelay } from "./register/relay.ts";
import { registerTasks } from "./register/tasks.ts";
import { registerWebhooks } from "./register/webhooks.ts";
import type { CliAction, Registry } from "./registry.ts";
import { CliSession, type GlobalFlags } from "./session.ts";
import type { Terminal } from "./terminal.ts";

const about = `A durable task queue: one process with its own store, or a cluster of three.

The URL and token come from flags, then QUORUMQ_URL and QUORUMQ_TOKEN or
QUORUMQ_TOKEN_FILE, then a profile, then a node on this machine without a token.

A duration is a number of seconds, or has units, as in 500ms, 5m or 1h30m.`;

const globalOptionsHint = "\nquorumq --help lists the global options, such as --url and --tls-ca.";

const exits = `
Exit codes: 0 success, 1 failure, 4 not found, 5 conflict, 64 usage, 65 bad data, 66 no such file,
69 server unavailable, 70 internal error, 71 out of system resources, 74 cannot write, 75 outcome
unknown or not finished, 77 no permission, 78 bad profile or configuration, 130 interrupted.`;

export async function runProgram(
  argv: readonly string[],
  terminal: Terminal,
  local: readonly LocalCommand[],
  version: string,
): Promise<number> {
  let exitCode: number = cliExitCodes.ok;
  const program = createRoot(terminal, version);
  const registry: Registry = {
    program,
    act:
      <Flags extends OptionValues>(action: CliAction<Flags>) =>
      async (...given: unknown[]) => {
        const command = given.at(-1);
        if (!(command instanceof Command)) throw new Error("Commander passes the command last");
        const flags = command.optsWithGlobals<Flags & GlobalFlags>();
        if (flags["token"] !== undefined) throw usageError(tokenRule);
        const session = new CliSession(terminal, flags);
        exitCode = (await action(session, textsOf(command.processedArgs), flags)) ?? exitCode;
      },
  };
  registerLocal(registry, local);
  registerProfiles(registry);
  registerTasks(registry);
  registerQueues(registry);
  registerSchedules(registry);
  registerWorkflows(registry);
  registerBatches(registry);
  registerLimits(registry);
  registerDefinitions(registry);
  registerWebhooks(registry);
  registerElections(registry);
  registerGroups(registry);
  registerCluster(registry);
  registerMembers(registry);
  registerPlacement(registry);
  registerImport(registry);
  registerRelay(registry);
  tab(program, { completionCommandName: "completion" });
  try {
    if (argv.length === 0) program.help({ error: true });
    await program.parseAsync([...argv], { from: "user" });
    return exitCode;
  } catch (error) {
    if (error instanceof CommanderError) return exitOfParser(error, terminal, argv);
    return new Output(terminal, isJson(argv)).failure(error);
  }
}

const tokenRule = "--token: other users can see command lines; use --token-file or QUORUMQ_TOKEN";

function createRoot(terminal: Terminal, version: string): Command {
  return new Command("quorumq")
    .description(about)
    .version(version, "-v, --version", "print the version")
    .option("--url <url>", "base URL of a node, or a comma-separated list (QUORUMQ_URL)")
    .option("--token-file <path>", "file with the token, - for standard input")
    .option("--token-command <command>", "shell command that prints the token; run again on expiry")
    .option("--tls-ca <path>", "PEM file with the CAs of the servers (QUORUMQ_TLS_CA)")
    .option("--tls-cert <path>", "PEM file with this client's certificate, with --tls-key")
    .option("--tls-key <path>", "PEM file with its private key")
    .option(
      "--profile <name>",
      "profile to use (see quorumq profile); enqueue and work accept a comma-separated list",
    )
    .option("--timeout <duration>", "request timeout (default: 10s)")
    .option("--json", "print results and errors as JSON")
    .option("--no-color", "disable colors, like NO_COLOR")
    .addOption(new Option("--token [text]").hideHelp())
    .addHelpText("after", exits)
    .addHelpText("afterAll", ({ command }) => (command.parent ? globalOptionsHint : ""))
    .exitOverride()
    .showHelpAfterError()
    .configureHelp({ sortSubcommands: true, showGlobalOptions: false })
    .configureOutput({
      writeOut: (text) => void terminal.stdout.write(text),
      writeErr: (text) => void terminal.stderr.write(text),
      outputError: (text, write) => write(withoutValues(text)),
    });
}

/** Hides the values of flags and the credentials of URLs in an error message about a mistyped line. */
function withoutValues(text: string): string {
  return text.replace(/(--?[A-Za-z][\w-]*)=[^'\s]*/gu, "$1=…").replace(/:\/\/\S*@/gu, "://…@");
}

function exitOfParser(error: CommanderError, terminal: Terminal, argv: readonly string[]): number {
  if (error.exitCode === 0) return cliExitCodes.ok;
  if (isJson(argv)) {
    const text = withoutValues(error.message).replace(/^error: /u, "");
    new Output(terminal, true).failure(new CliError(cliExitCodes.usage, "usage", text));
  }
  return cliExitCodes.usage;
}

/** Detects `--json` before the flags are parsed. Arguments after `--` are ignored. */
export function isJson(argv: readonly string[]): boolean {
  const end = argv.indexOf("--");
  return (end < 0 ? argv : argv.slice(0, end)).includes("--json");
}

/** Flattens the positional arguments and drops absent ones. */
function textsOf(args: readonly unknown[]): readonly string[] {
  return args.flat().filter((arg) => typeof arg === "string");
}
