/** The interface between a process and the node that it runs. */

import type { MachineLimits } from "../../common/base/constants/budget.ts";
import type { Effects } from "../../common/base/effects.ts";
import type { TaskTracer } from "../../common/base/task-tracer.ts";
import type { MetricsRegistry } from "../../common/platform/metrics.ts";
import type { Config, ConfigFiles } from "./config.ts";

/** A node as its process controls it. */
export interface ManagedNode {
  /** Resolves when the node is serving. May be called once. */
  start(): Promise<void>;
  /** Stops accepting work. Resolves when the work in flight is done and everything is closed. */
  stop(): Promise<void>;
  /** @throws ConfigError, in which case the current tokens remain in effect */
  reloadTokens(): Promise<void>;
}

/** A node's access to its environment. */
export interface NodeEffects extends Effects {
  readonly metrics: MetricsRegistry;
  /** Creates spans for work on tasks. Absent or null if tracing is off. */
  readonly tracer?: TaskTracer | null;
  /** If absent, the node assumes `largeMachine` and does not monitor its memory. */
  readonly machine?: MachineLimits;
  /** Reads the token files, before anything is written and again on SIGHUP. */
  readonly configFiles: ConfigFiles;
  /**
   * Reads the configuration again, for the secrets in it.
   * @throws ConfigError
   */
  readonly readConfig?: () => Config;
}
