/** Types for registering subcommands. */
import type { Command, OptionValues } from "commander";
import type { CliSession, GlobalFlags } from "./session.ts";

/** Runs a command with its positional arguments and flags. It may return an exit code. */
export type CliAction<Flags> = (
  session: CliSession,
  args: readonly string[],
  flags: Flags & GlobalFlags,
) => Promise<number> | Promise<void>;

export interface Registry {
  readonly program: Command;
  /** Wraps an action as a Commander handler. */
  act<Flags extends OptionValues>(action: CliAction<Flags>): (...given: unknown[]) => Promise<void>;
}
