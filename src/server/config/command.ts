/** `quorumq config`: prints the effective configuration and the origin of each value. */

import { parseConfig } from "./config.ts";
import { reportError } from "./exit-code.ts";
import { describeKeys, formatConfig } from "./print.ts";
import { createSystemFiles } from "./system-files.ts";

const usage = `quorumq config [--json] [--config <file>] [--<key> <value> ...]

Prints every configuration key with its value and origin. Secrets are masked.
Takes the same file, environment and flags as serve:

`;

/** Prints the configuration. An invalid one is reported on standard error, with exit code 78. */
export function runConfig(argv: readonly string[]): void {
  if (argv.includes("--help") || argv.includes("-h")) {
    process.stdout.write(usage + describeKeys());
    return;
  }
  const format = argv.includes("--json") ? "json" : "text";
  const rest = argv.filter((argument) => argument !== "--json");
  try {
    const parsed = parseConfig({ argv: rest, env: process.env, files: createSystemFiles() });
    process.stdout.write(formatConfig(parsed, format));
    for (const line of parsed.notices) console.error(`quorumq: ${line}`);
  } catch (error) {
    process.exitCode = reportError(error);
  }
}
