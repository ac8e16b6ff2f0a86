/** Wires a node's HTTP listeners: the API with the dashboard, and the port for metrics. */

import { constants } from "../../common/base/constants/index.ts";
import { shareRendering } from "../../common/platform/shared-rendering.ts";
import { createWebhookUrlCheck } from "../../common/platform/webhook-addresses.ts";
import type { PlacementTable } from "../cluster/placement/table.ts";
import type { Config } from "../config/config.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import { addressRulesOf, isEncrypted } from "../config/rules.ts";
import { formatAddress } from "../config/value-types.ts";
import type { HttpDeps, HttpOptions } from "../edge/http/context.ts";
import { createMetricsServer, type MetricsServer } from "../edge/http/metrics-server.ts";
import { createHttpServer, type HttpServer } from "../edge/http/server.ts";
import { createBackups } from "../ops/backup/backup.ts";
import type { ShardCopies } from "../ops/backup/shard-copies.ts";
import type { NodeDescription } from "../router/admin/cluster-status.ts";
import { LiveEventPoller } from "../router/admin/live-events.ts";
import { TaskHistoryRouter } from "../router/admin/task-history.ts";
import type { ShardRouter } from "../router/shard-router.ts";
import { createDashboard } from "./dashboard.ts";
import { features } from "./features.ts";
import type { NodeTls } from "./node-tls.ts";

/** The dependencies that only HTTP uses, which `HttpEdge` creates itself. */
type HttpOnlyDeps = "acceptor" | "taskHistory" | "live" | "openBackup" | "renderMetrics";

export interface HttpEdgeParts extends Omit<HttpDeps, HttpOnlyDeps | "random" | "metrics"> {
  readonly router: ShardRouter;
}

export interface HttpEdgeNode {
  readonly config: Config;
  readonly effects: NodeEffects;
  readonly self: NodeDescription;
  readonly tls: NodeTls | null;
  readonly copies: ShardCopies;
  /** The random id generated with the node's store. */
  readonly storeClusterId: string;
  /** Returns the placement table of a cluster member. */
  readonly table?: () => PlacementTable | null | undefined;
}

export interface HttpListeners {
  /** Does the slow part of starting, so that `listen` binds without delay. */
  prepare(): Promise<void>;
  /** @returns the bound addresses, host:port */
  listen(): Promise<{ readonly http: string; readonly metrics?: string }>;
  /** Rejects new client requests from now on. */
  drain(): void;
  close(): Promise<void>;
}

/** Completes the dependencies of the HTTP API. */
export function createHttpDeps(parts: HttpEdgeParts, node: HttpEdgeNode): HttpDeps {
  const { config, effects, self, tls, copies } = node;
  const { clock, random, metrics } = effects;
  const { router } = parts;
  const { routes } = router;
  const histories = new TaskHistoryRouter(routes);
  const replicas = () => {
    const count = node.table?.()?.replicas;
    // That number follows from the mode, and must not apply to a restore into a Raft cluster.
    return config.hashRouting.enabled && count === 1 ? undefined : count;
  };
  const backedUp = { router, copies, clock, replicas, nodeId: self.id, release: self.version };
  return {
    ...parts,
    taskHistory: histories,
    live: new LiveEventPoller({ ...parts, routes, histories, random }),
    openBackup: createBackups(backedUp),
    random,
    metrics,
    renderMetrics: shareRendering(clock, () => metrics.render()),
    acceptor: tls?.http,
    requiresTls: isEncrypted(config),
    ...createDashboard(config, parts.authenticator, effects),
  };
}

export class HttpEdge implements HttpListeners {
  private readonly api: HttpServer;
  private readonly scrapes: MetricsServer | null;

  constructor(parts: HttpEdgeParts, node: HttpEdgeNode) {
    const deps = createHttpDeps(parts, node);
    this.api = createHttpServer(deps, httpOptionsOf(node), features);
    const { addr } = node.config.metrics;
    this.scrapes = addr && createMetricsServer({ ...deps, acceptor: node.tls?.metrics }, addr);
  }

  prepare(): Promise<void> {
    return this.api.prepare();
  }

  async listen(): Promise<{ readonly http: string; readonly metrics?: string }> {
    const http = formatAddress(await this.api.listen());
    return this.scrapes ? { http, metrics: formatAddress(await this.scrapes.listen()) } : { http };
  }

  drain(): void {
    this.api.drain();
  }

  async close(): Promise<void> {
    await Promise.all([this.api.close(constants.drainMs), this.scrapes?.close()]);
  }
}

export function httpOptionsOf({ config, self, storeClusterId }: HttpEdgeNode): HttpOptions {
  const { id, version } = self;
  const { http, limits, defaults, raft, hashRouting } = config;
  const isAlone = !raft.enabled && !hashRouting.enabled;
  return {
    ...http,
    nodeId: id,
    version,
    // The nodes of a cluster share this secret.
    cursorSecret: isAlone ? storeClusterId : raft.secret,
    payloadBytes: limits.payloadBytes,
    bodyBytes: limits.bodyBytes,
    checkWebhookUrl: createWebhookUrlCheck(addressRulesOf(config)),
    maxAttemptsDefault: defaults.maxAttempts,
    retentionDefault: config.retention,
    leaseSecondsDefault: defaults.leaseSeconds,
  };
}
