/** The `quorumq serve` command, which starts a node. */

import { resolve } from "node:path";
import { readMachineLimits } from "../../common/platform/machine-limits.ts";
import { checkMachine, readMachine } from "../../common/platform/preflight.ts";
import { createClock } from "../../common/platform/system.ts";
import { budgetOf, processCountOf } from "../cluster/node-budget.ts";
import { PrimaryProcess } from "../cluster/processes/primary.ts";
import { type Config, ConfigError, parseConfig } from "../config/config.ts";
import { reportError } from "../config/exit-code.ts";
import { describeKeys } from "../config/print.ts";
import { createSystemFiles } from "../config/system-files.ts";
import { openTelemetry, withTelemetry } from "../monitoring/telemetry.ts";
import { interactiveLog, withSummary } from "./interactive.ts";
import { NodeLifecycle } from "./lifecycle.ts";
import { QueueNode } from "./node.ts";
import { createNodeEffects } from "./node-effects.ts";
import { withReadyFile } from "./ready-file.ts";
import { ReservedPorts } from "./reserved-ports.ts";
import { createSystemHost } from "./system-host.ts";

export { runShardProcess } from "./shard-process.ts";

const usage = `quorumq serve [--config <file>] [--<key> <value> ...]

Runs a node. Values come from defaults, the YAML file, the environment and flags; later ones win.
Keys, with their environment variables:

`;

/**
 * Runs a node until it receives a signal. Startup errors go to standard error and set the exit
 * code.
 */
export async function runServe(argv: readonly string[]): Promise<void> {
  if (argv.includes("--help") || argv.includes("-h")) {
    process.stdout.write(usage + describeKeys());
    return;
  }
  try {
    const read = () => parseConfig({ argv, env: process.env, files: createSystemFiles() });
    const { config, origins, notices } = read();
    const isInteractive = process.stdout.isTTY && origins["log.format"] === "default";
    const log = isInteractive ? interactiveLog(config, origins) : config.log;
    await serve(withAbsolutePath({ ...config, log }), notices, () => read().config, isInteractive);
  } catch (error) {
    process.exit(reportError(error));
  }
}

/**
 * Starts a node and attaches it to this process's signals. Resolves when it is serving.
 * @param notices - warnings about the configuration, for the log
 * @param readConfig - reads the configuration again
 * @param isInteractive - whether to print the node's addresses for a person
 * @throws ConfigError if this machine cannot run the node; nothing has been written then
 */
export async function serve(
  given: Config,
  notices: readonly string[],
  readConfig: () => Config,
  isInteractive = false,
): Promise<void> {
  const ports = new ReservedPorts();
  const config = await ports.resolve(given);
  const budget = budgetOf(config, readMachineLimits());
  const machine = checkMachine(
    readMachine(config.storage.path, createClock().wallMs(), budget),
    config.storage.path,
  );
  if (machine.errors.length > 0) throw new ConfigError(machine.errors);
  const own = { ...createNodeEffects(config), readConfig };
  for (const warning of [...notices, ...machine.warnings]) own.logger.warn(warning);
  const count = processCountOf(config);
  const primary = count > 1 ? new PrimaryProcess(config, own) : null;
  if (config.processes !== "one")
    own.logger.info("processes chosen", { processes: config.processes, count });
  const effects = { ...own, metrics: primary?.metrics ?? own.metrics };
  const telemetry = await openTelemetry(config, effects);
  const host = { ...createSystemHost(), releasePorts: () => ports.release() };
  const tracer = telemetry?.tracer ?? null;
  const node = new QueueNode(config, { ...effects, tracer }, host, primary);
  const managed = withTelemetry(primary?.manage(node) ?? node, telemetry);
  const announced = withReadyFile(isInteractive ? withSummary(managed, config) : managed, config);
  await new NodeLifecycle(announced, effects, process).run();
}

/**
 * Makes the data path absolute, so that messages and locks do not depend on the working directory.
 */
function withAbsolutePath(config: Config): Config {
  const { storage } = config;
  return { ...config, storage: { ...storage, path: resolve(storage.path) } };
}
