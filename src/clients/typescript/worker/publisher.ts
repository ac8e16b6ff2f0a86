/** Publishes a worker's definitions before it claims, and keeps their versions alive while it runs. */

import type { TimerHandle } from "../../../common/base/effects.ts";
import type { ClusterConnection } from "../connection.ts";
import { asQuorumQError } from "../error-text.ts";
import { invalidArgument } from "../errors.ts";
import { preparePublication } from "../namespaces/definitions.ts";
import { realTimers } from "../system.ts";
import type { TaskDefinition } from "../tasks/definition.ts";

export class Publisher {
  private readonly cluster: ClusterConnection;
  private readonly definitions: readonly TaskDefinition[];
  private readonly stopping = new AbortController();
  private timer: TimerHandle | null = null;

  constructor(cluster: ClusterConnection, definitions: readonly TaskDefinition[]) {
    this.cluster = cluster;
    this.definitions = definitions;
  }

  /** Does nothing once it has succeeded. @throws QuorumQError permission_denied, invalid_argument */
  async start(): Promise<void> {
    if (this.timer !== null) return;
    const { logger } = this.cluster;
    const options = { abortSignal: this.stopping.signal };
    const publish = await preparePublication(this.cluster, this.definitions);
    const { definitions, renewSeconds } = await publish("start", options).catch(
      (error: unknown) => {
        const { code, message } = asQuorumQError(error);
        // Connecting again would not help.
        throw code === "payload_too_large" ? invalidArgument(`tasks: ${message}`) : error;
      },
    );
    for (const { queue, inForce, overrides } of definitions) {
      if (!inForce)
        logger.info({ queue }, "a newer definition is in force until its workers are gone");
      if (overrides.length > 0)
        logger.warn(
          { queue },
          `an operator has overridden the definition: ${overrides.join(", ")}`,
        );
    }
    const renewLater = () => {
      if (this.stopping.signal.aborted) return;
      this.timer = realTimers.after(renewSeconds * 1000, () => {
        const onError = (error: unknown) => {
          if (this.stopping.signal.aborted) return;
          logger.warn({}, `cannot publish the definitions: ${asQuorumQError(error).message}`);
        };
        void publish("renew", options).catch(onError).finally(renewLater);
      });
      this.timer.unref?.();
    };
    renewLater();
  }

  stop(): void {
    this.stopping.abort();
    this.timer?.cancel();
  }
}
