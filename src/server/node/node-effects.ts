import { openCollector } from "../../common/platform/gc.ts";
import { createLogger } from "../../common/platform/logger.ts";
import { readMachineLimits } from "../../common/platform/machine-limits.ts";
import { createMetrics } from "../../common/platform/metrics.ts";
import { createClock, createRandom, createTimers } from "../../common/platform/system.ts";
import { tuneEngine } from "../../common/platform/v8.ts";
import type { Config } from "../config/config.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import { createSystemFiles } from "../config/system-files.ts";

/**
 * Creates the real clock, timers, logger and other effects. Also tunes V8, so call it once per
 * process.
 */
export function createNodeEffects(config: Config): NodeEffects {
  tuneEngine();
  readSourceMaps();
  // A closed log pipe must not stop the node.
  process.stdout.on("error", () => undefined);
  const clock = createClock();
  const timers = createTimers();
  return {
    clock,
    timers,
    collector: openCollector(clock, timers),
    random: createRandom(),
    logger: createLogger(config.log),
    metrics: createMetrics(),
    machine: readMachineLimits(),
    configFiles: createSystemFiles(),
  };
}

/**
 * Loads the source map eagerly. With --enable-source-maps, Node takes 70 ms to load it when the
 * first stack is read, which would otherwise stall all clients when one stream breaks.
 */
function readSourceMaps(): string {
  return new Error("for its stack").stack ?? "";
}
