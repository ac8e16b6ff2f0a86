/**
 * Checks that the configured endpoints belong to one cluster. Otherwise all creates would go to one
 * of the clusters, and the tasks in the others would wait unnoticed.
 */

import type { WireCluster } from "../../../common/api/protobuf/events.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { mixedClustersError, type QuorumQError } from "../errors.ts";
import type { GrpcSessionDeps } from "./connect.ts";

export class ClusterCheck {
  private readonly deps: GrpcSessionDeps;
  private isChecked = false;
  /** The error once a mismatch was found. It is permanent, because the endpoints do not change. */
  private mismatch: QuorumQError | null = null;

  constructor(deps: GrpcSessionDeps) {
    this.deps = deps;
  }

  /**
   * Returns whether `check` must run. It need not if the cluster advertises all endpoints itself.
   */
  isNeeded({ clusterId, nodes }: WireCluster): boolean {
    if (this.mismatch !== null) return true;
    if (!clusterId || this.isChecked) return false;
    this.isChecked = this.deps.endpoints.unlisted(nodes).length === 0;
    return !this.isChecked;
  }

  /**
   * Requests the cluster id from each endpoint that the cluster does not advertise. Slow endpoints
   * are skipped, so that a node that is down does not delay the client.
   * @returns the error if an endpoint belongs to another cluster, otherwise null
   */
  async check(
    endpoint: string,
    { clusterId, nodes }: WireCluster,
    token: string,
  ): Promise<QuorumQError | null> {
    if (this.mismatch !== null) return this.mismatch;
    this.isChecked = true;
    const unlisted = this.deps.endpoints.unlisted(nodes);
    const hello = this.deps.hello(token);
    const ids = await Promise.all(unlisted.map((one) => this.fetchClusterId(one, hello)));
    const at = ids.findIndex((id) => Boolean(id) && id !== clusterId);
    if (at < 0) return null;
    this.mismatch = mixedClustersError(endpoint, unlisted[at]);
    return this.mismatch;
  }

  private fetchClusterId(endpoint: string, hello: Buffer): Promise<string | undefined> {
    const { effects, open } = this.deps;
    return new Promise((resolve) => {
      const end = (id: string | undefined): void => {
        timer.cancel();
        resolve(id);
      };
      const stream = open(endpoint, {
        event(event) {
          if (event.kind !== "hello_ack") return;
          stream.end();
          end(event.clusterId);
        },
        ended: () => end(undefined),
      });
      const timer = effects.timers.after(constants.clientIdentifyMs, () => {
        stream.destroy();
        end(undefined);
      });
      stream.write(hello);
    });
  }
}
