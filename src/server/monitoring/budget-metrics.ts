/** Reports the node's budget, and the client connections that it bounds. */
import type { NodeBudget } from "../../common/base/constants/budget.ts";
import type { Effects } from "../../common/base/effects.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import type { ConnectionTable } from "../router/connection-table.ts";

/** How long the warning lasts after a connection was closed at the bound. */
const warningMs = 60_000;

/** Returns the limits of a process and its main bounds, by their names in the log and in metrics. */
export function summarizeBudget(budget: NodeBudget): Record<string, number> {
  const { descriptors, heapBytes, memoryBytes } = budget.limits;
  return {
    ...(Number.isFinite(descriptors) && { descriptors }),
    memory_bytes: memoryBytes,
    heap_bytes: heapBytes,
    connections: budget.connections,
    outbound_sockets: budget.outboundSockets,
    pool_bytes: budget.poolBytes,
  };
}

export function registerBudgetMetrics(
  { metrics }: Pick<Effects, "metrics">,
  budget: NodeBudget,
  connections: ConnectionTable,
): void {
  const bounds = Object.entries(summarizeBudget(budget));
  metrics.gaugeFrom("quorumq_budget", "Limits of a process, and the bounds derived from them", () =>
    bounds.map(([bound, value]) => ({ value, labels: { bound } })),
  );
  metrics.gaugeFrom("quorumq_client_connections", "Open HTTP and gRPC connections", () => [
    { value: connections.size },
  ]);
}

/** Returns a health check that warns while connections are being closed at the bound. */
export function checkConnections(
  { clock, logger }: Pick<Effects, "clock" | "logger">,
  nodeId: string,
  connections: ConnectionTable,
): () => readonly HealthWarning[] {
  let evictions = 0;
  let untilMs = Number.NEGATIVE_INFINITY;
  return () => {
    const nowMs = clock.monotonicMs();
    if (connections.evictions > evictions) {
      // Only the log names the client, because the admins of all tenants see the warning.
      const closed = connections.evictions - evictions;
      logger.warn("connections closed at the limit", { closed, ...connections.lastEvicted });
      evictions = connections.evictions;
      untilMs = nowMs + warningMs;
    }
    if (nowMs >= untilMs) return [];
    const text =
      `node ${nodeId} has reached its limit of ${connections.max} client connections and closes ` +
      "old ones: fix the client that its log names, or raise its limits on open files and memory";
    return [{ kind: "connection_limit", about: nodeId, text }];
  };
}
