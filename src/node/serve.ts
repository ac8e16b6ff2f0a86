/** `quorumq serve`: from the command line to a running node. */
import { resolve } from "node:path";
import { openCollector } from "../platform/collector.ts";
import { tuneEngine } from "../platform/engine.ts";
import { createLogger } from "../platform/logger.ts";
import { createMetrics } from "../platform/metrics.ts";
import { createClock, createRandom, createTimers } from "../platform/system.ts";
import type { Config } from "./config.ts";
import { ConfigError, parseConfig } from "./config.ts";
import { describeKeys } from "./config-print.ts";
import { describeError, exitCodeOf } from "./exit-code.ts";
import type { NodeEffects } from "./lifecycle.ts";
import { createLifecycle } from "./lifecycle.ts";
import { createNode } from "./node.ts";
import { checkMachine, readMachine } from "./preflight.ts";
import { createSystemFiles } from "./system-files.ts";
import { openTelemetry, withTelemetry } from "./telemetry.ts";

const usage = `quorumq serve [--config <file>] [--<key> <value> ...]

Runs a node. Values come from defaults, the YAML file, the environment and flags; later ones win.
Keys, with their environment names:

`;

/**
 * Runs a node until a signal. What prevents the start is reported on standard error, with its exit
 * code.
 */
export async function runServe(argv: readonly string[]): Promise<void> {
  if (argv.includes("--help") || argv.includes("-h")) {
    process.stdout.write(usage + describeKeys());
    return;
  }
  try {
    const read = () => parseConfig({ argv, env: process.env, files: createSystemFiles() });
    const { config, notices } = read();
    await serve(withAbsolutePath(config), notices, () => read().config);
  } catch (error) {
    for (const line of describeError(error)) console.error(`quorumq: ${line}`);
    process.exit(exitCodeOf(error));
  }
}

/**
 * Starts a node and ties it to this process's signals. Resolves when it serves.
 * @param notices - about the configuration, for the log
 * @param readConfig - reads the configuration once more
 * @throws ConfigError: this machine cannot run it; nothing was written
 */
export async function serve(
  config: Config,
  notices: readonly string[],
  readConfig: () => Config,
): Promise<void> {
  const clock = createClock();
  const machine = checkMachine(
    readMachine(config.storage.path, clock.wallMs()),
    config.storage.path,
  );
  if (machine.refused.length > 0) throw new ConfigError(machine.refused);
  tuneEngine();
  readSourceMaps();

  const timers = createTimers();
  const effects: NodeEffects = {
    clock,
    timers,
    collector: openCollector(clock, timers),
    random: createRandom(),
    logger: createLogger(config.log),
    metrics: createMetrics(),
    configFiles: createSystemFiles(),
    readConfig,
  };
  for (const warning of [...notices, ...machine.warned]) effects.logger.warn(warning);
  const telemetry = await openTelemetry(config, effects);
  const node = createNode(config, { ...effects, tracer: telemetry?.tracer ?? null });
  await createLifecycle(withTelemetry(node, telemetry), effects, process).run();
}

/**
 * With --enable-source-maps Node reads the program's map when a stack is read for the first time,
 * which takes 70 ms. Later that would be a client's broken stream, and all others would wait.
 */
function readSourceMaps(): string {
  return new Error("for its stack").stack ?? "";
}

/** Messages and locks name the whole path, wherever the process was started. */
function withAbsolutePath(config: Config): Config {
  const { storage } = config;
  return { ...config, storage: { ...storage, path: resolve(storage.path) } };
}
