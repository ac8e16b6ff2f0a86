/** The router's metrics, with one observation per frame or request, not per task. */
import type { Counter, Histogram } from "../../common/base/effects.ts";
import type { TaskTraces } from "./task-traces.ts";

export interface OperationMetrics {
  readonly tasks: Counter;
  readonly seconds: Histogram;
}

export interface RouterMetrics {
  readonly create: OperationMetrics;
  readonly claim: OperationMetrics;
  readonly settle: OperationMetrics;
  /** Creates spans for batches. Null if tracing is off. */
  readonly traces: TaskTraces | null;
}

const silent: OperationMetrics = {
  tasks: { add: () => undefined },
  seconds: { observe: () => undefined },
};

export const silentRouterMetrics: RouterMetrics = {
  create: silent,
  claim: silent,
  settle: silent,
  traces: null,
};
