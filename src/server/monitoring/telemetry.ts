/** Starts OpenTelemetry for a node. The libraries are loaded only if an endpoint is set. */

import { packageVersion } from "../../common/platform/package.ts";
import type { Telemetry } from "../../common/platform/telemetry.ts";
import { nodeIdOf } from "../cluster/hash-layout.ts";
import type { Config } from "../config/config.ts";
import type { ManagedNode, NodeEffects } from "../config/node-environment.ts";

/** The standard port of OTLP over gRPC. */
const grpcPort = "4317";

/** @returns null if no endpoint is configured */
export async function openTelemetry(
  config: Config,
  { clock, timers, logger, metrics }: NodeEffects,
): Promise<Telemetry | null> {
  const { endpoint, protocol, serviceName, traces: hasTraces, metricsSeconds } = config.otel;
  if (endpoint === "") return null;
  const { startTelemetry } = await import("../../common/platform/telemetry.ts");
  const isGrpc = protocol === "auto" ? new URL(endpoint).port === grpcPort : protocol === "grpc";
  return startTelemetry(
    { clock, timers, logger, renderMetrics: () => metrics.render() },
    {
      endpoint,
      protocol: isGrpc ? "grpc" : "http/protobuf",
      serviceName,
      nodeId: nodeIdOf(config),
      version: packageVersion(),
      hasTraces,
      metricsSeconds,
    },
  );
}

/** Wraps a node so that stopping it also flushes its telemetry. */
export function withTelemetry(node: ManagedNode, telemetry: Telemetry | null): ManagedNode {
  if (telemetry === null) return node;
  return {
    start: () => node.start(),
    reloadTokens: () => node.reloadTokens(),
    stop: async () => {
      await node.stop();
      await telemetry.stop();
    },
  };
}
