/**
 * Lets the jobs that poll remote shards pause while the cluster is idle. A node with activity in its
 * shards notifies the other leaders, at most once per `activityNoticeMs`.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { ignoreQueueError } from "../shard-client.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import type { PeerRequest } from "./rpc-client.ts";
import { rpcKinds } from "./rpc-codec.ts";

/** The numbers are sent as the body of a notice. */
export const activityTopics = {
  /** A leader has logged an entry. */
  log: 0,
  /** A shared limit is in use or has changed. */
  limits: 1,
} as const;

type Topic = (typeof activityTopics)[keyof typeof activityTopics];

export class ClusterActivity {
  private readonly routes: ShardRoutes;
  private readonly clock: Clock;
  /** By topic, in monotonic ms. */
  private readonly sentMs = [Number.NEGATIVE_INFINITY, Number.NEGATIVE_INFINITY];
  private readonly seenMs = [Number.NEGATIVE_INFINITY, Number.NEGATIVE_INFINITY];

  constructor(routes: ShardRoutes, clock: Clock) {
    this.routes = routes;
    this.clock = clock;
  }

  /** Records activity on this node. */
  record(topic: Topic): void {
    const { routes } = this;
    const nowMs = this.clock.monotonicMs();
    this.seenMs[topic] = nowMs;
    if (nowMs - (this.sentMs[topic] as number) < constants.activityNoticeMs) return;
    this.sentMs[topic] = nowMs;
    for (const shard of routes.observers().values()) {
      const sent = routes.remote(shard)?.request(rpcKinds.activity, Buffer.of(topic), () => null);
      sent?.catch(ignoreQueueError);
    }
  }

  /**
   * Resumes polling after a change of leaders or connections. Notices may have been lost or sent
   * elsewhere, and a former leader may have left work undone.
   */
  routesChanged(): void {
    this.seenMs.fill(this.clock.monotonicMs());
  }

  /** Handles another node's notice. */
  serve(request: PeerRequest): void {
    this.seenMs[request.body[0] ?? 0] = this.clock.monotonicMs();
    request.reply([]);
  }

  /**
   * Returns whether no shard has had activity for `activityQuietMs`. False on a node that
   * gets no notices, or that needs none because all its reads are local.
   */
  isQuiet(topic: Topic): boolean {
    const { routes } = this;
    if (routes.holdsAll || !routes.leadsAny) return false;
    return this.clock.monotonicMs() - (this.seenMs[topic] as number) > constants.activityQuietMs;
  }
}
