/** Metrics of the store, the shards and the router. See src/docs/reference/metrics.md. */

import type { Metrics } from "../../common/base/effects.ts";
import type { TaskTracer } from "../../common/base/task-tracer.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { FilterMetrics } from "../../engine/storage/filtered-kv.ts";
import type { GroupCommitMetrics } from "../../engine/storage/group-commit.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import type { GrpcServer } from "../edge/grpc/server.ts";
import { rpcKinds } from "../router/remote/rpc-codec.ts";
import type { RouterMetrics } from "../router/router-metrics.ts";
import type { ShardRouter } from "../router/shard-router.ts";
import { TaskTraces } from "../router/task-traces.ts";
import { HealthMonitor, type HealthMonitorDeps, syncMetric } from "./health-monitor.ts";
import { findFullPools, registerPoolMetrics } from "./pool-monitor.ts";

/** From 100 µs to 10 s. */
export const secondsBuckets = [
  0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10,
];
const countBuckets = [1, 4, 16, 64, 256, 1024, 4096, 16384];
const byteBuckets = [1024, 4096, 16384, 65536, 262144, 1048576, 4194304];

export function createCommitMetrics(metrics: Metrics, shard: number): GroupCommitMetrics {
  const histogram = (name: string, help: string, buckets: readonly number[]) =>
    metrics.histogram(name, help, buckets, { shard: String(shard) });
  return {
    batchOps: histogram("quorumq_commit_rows", "Row operations in one group commit", countBuckets),
    batchBytes: histogram("quorumq_commit_bytes", "Bytes in one group commit", byteBuckets),
    syncSeconds: histogram(syncMetric, "Time to write and sync one group commit", secondsBuckets),
  };
}

export function createFilterMetrics(metrics: Metrics, shard: number): FilterMetrics {
  const labels = { shard: String(shard) };
  const reads = (source: string) =>
    metrics.counter(
      "quorumq_absent_reads_total",
      "Reads of rows that do not exist, by what determined that",
      { ...labels, source },
    );
  return {
    spared: reads("filter"),
    missed: reads("store"),
    bytes: metrics.gauge("quorumq_key_filter_bytes", "Memory of the filter of absent keys", labels),
  };
}

/** @param tracer - null = tracing is off */
export function createRouterMetrics(
  metrics: Metrics,
  tracer: TaskTracer | null = null,
): RouterMetrics {
  const operation = (op: string) => ({
    tasks: metrics.counter("quorumq_tasks_total", "Tasks acknowledged, by operation", { op }),
    seconds: metrics.histogram(
      "quorumq_operation_seconds",
      "Time from a fully received request to its response, by operation; for claims, from when work became available",
      secondsBuckets,
      { op },
    ),
  });
  return {
    create: operation("create"),
    claim: operation("claim"),
    settle: operation("settle"),
    traces: tracer && new TaskTraces(tracer),
  };
}

/** Registers the info metric, whose labels carry the node's name and version. */
export function registerNodeInfo(metrics: Metrics, node: string, version: string): void {
  metrics.gauge("quorumq_node_info", "Name and version of the node", { node, version }).set(1);
}

/** Registers gauges that read the shards at each scrape, and starts the health checks. */
export function startShardMetrics(
  effects: NodeEffects,
  router: ShardRouter,
  node: Omit<HealthMonitorDeps, "effects" | "shards" | "queryClock" | "unreadyReason">,
): HealthMonitor {
  const { metrics } = effects;
  const shards = () => router.routes.replicas();
  gaugePerShard(metrics, shards);
  metrics.gaugeFrom("quorumq_missing_shards", "Shards whose leader this node does not know", () => {
    const all = Array.from({ length: router.shardCount }, (_, shard) => shard);
    return [{ value: all.filter((shard) => !router.routes.hasLeader(shard)).length }];
  });
  const queryClock: HealthMonitorDeps["queryClock"] = (to, onResponse) =>
    router.routes.callNode(to, rpcKinds.clock, onResponse);
  const unreadyReason = () => router.health().reason;
  const monitor = new HealthMonitor({ ...node, effects, shards, queryClock, unreadyReason });
  const { pools } = router.routes.registry;
  registerPoolMetrics(effects, router.admission.pools, pools);
  monitor.addCheck(() => findFullPools(router.admission.pools, pools));
  metrics.gaugeFrom("quorumq_waiting_claims", "Claims waiting for tasks on this node", () => [
    { value: router.waitingClaims },
  ]);
  const ofDisk = (name: "freeBytes" | "reserveBytes") => () => {
    const space = node.space();
    return space ? [{ value: space[name] }] : [];
  };
  metrics.gaugeFrom(
    "quorumq_disk_free_bytes",
    "Free bytes of the data directory's disk",
    ofDisk("freeBytes"),
  );
  metrics.gaugeFrom(
    "quorumq_disk_reserve_bytes",
    "Free bytes below which creates are rejected",
    ofDisk("reserveBytes"),
  );
  return monitor;
}

function gaugePerShard(metrics: Metrics, shards: () => readonly Shard[]): void {
  const rows: [string, string, (shard: Shard) => number][] = [
    ["quorumq_raft_term", "Raft term", (one) => one.stats().term],
    ["quorumq_raft_commit_index", "Raft commit index", (one) => one.stats().commit],
    ["quorumq_raft_applied_index", "Raft applied index", (one) => one.stats().applied],
    ["quorumq_feature_level", "Feature level", (one) => one.stats().featureLevel],
    ["quorumq_raft_is_leader", "1 if this node leads the shard", (shard) => (shard.leads ? 1 : 0)],
    ["quorumq_overlay_rows", "Row changes not yet checkpointed", (one) => one.stats().overlayOps],
    ["quorumq_overlay_bytes", "Approximate size of the overlay", (one) => one.stats().overlayBytes],
    ["quorumq_cached_run_bytes", "Bytes of cached task blocks", (one) => one.stats().blockBytes],
  ];
  for (const [name, help, value] of rows) {
    metrics.gaugeFrom(name, help, () =>
      shards().map((shard) => ({ value: value(shard), labels: { shard: String(shard.id) } })),
    );
  }
}

export function registerStreamMetrics(metrics: Metrics, streams: GrpcServer): void {
  metrics.gaugeFrom("quorumq_grpc_streams", "Open gRPC streams", () => {
    const { producer, worker } = streams.streamCounts;
    return [
      { value: producer, labels: { service: "producer" } },
      { value: worker, labels: { service: "worker" } },
    ];
  });
}
