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
  skipSourceMapsOfIo();
  // A closed log pipe must not stop the node.
  process.stdout.on("error", () => undefined);
  return {
    clock: createClock(),
    timers: createTimers(),
    random: createRandom(),
    logger: createLogger(config.log),
    metrics: createMetrics(),
    machine: readMachineLimits(),
    configFiles: createSystemFiles(),
  };
}

/**
 * Node reads the stack of every error that ends a stream. Parsing the source maps for it would stall all
 * clients for up to 70 ms when one connection breaks, and keep over 10 MB. Bugs still get mapped stacks.
 */
function skipSourceMapsOfIo(): void {
  const withSourceMaps = Error.prepareStackTrace;
  Error.prepareStackTrace = (error: NodeJS.ErrnoException, sites) =>
    error.errno !== undefined || /^ERR_(STREAM|HTTP2|SOCKET)_|^E[A-Z]+$/u.test(`${error.code}`)
      ? [Error.prototype.toString.call(error), ...sites].join("\n    at ")
      : withSourceMaps(error, sites);
}
