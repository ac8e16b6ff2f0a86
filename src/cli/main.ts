/** Entry point of the client commands. */
import { packageVersion } from "../common/platform/package.ts";
import { Output } from "./output.ts";
import { isJson, runProgram } from "./program.ts";
import type { LocalCommand } from "./register/local.ts";
import { createTerminal } from "./terminal.ts";

/**
 * Runs a command and sets the exit code of the process.
 * @param argv - the arguments after the program's name
 * @param local - the server commands, which parse their own flags
 */
export async function runCli(
  argv: readonly string[],
  local: readonly LocalCommand[],
): Promise<void> {
  const hasColor = !argv.includes("--no-color") && !isJson(argv);
  const terminal = createTerminal(hasColor);
  // Streams and child processes report their errors outside the command's promise.
  process.on("uncaughtException", (error) => {
    process.exit(new Output(terminal, isJson(argv)).failure(error));
  });
  process.exitCode = await runProgram(argv, terminal, local, packageVersion());
}
