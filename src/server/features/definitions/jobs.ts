/** Finishes publications that were interrupted, and notices the definitions whose workers are gone. */
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import { type Job, startPeriodicJob } from "../../router/periodic-job.ts";
import { ignoreQueueError } from "../../router/shard-client.ts";
import type { FeatureContext } from "../feature.ts";
import { whileUnserved } from "./content.ts";
import { DefinitionService } from "./service.ts";
import { definitionShard, definitionsOf, lastSeenMs } from "./state.ts";

export function startDefinitionJob(context: FeatureContext): Job {
  const service = new DefinitionService(context);
  const unservedMs = 2000 * context.config.definitions.rollbackSeconds || Number.POSITIVE_INFINITY;
  const pauseMs = 1000 * service.renewSeconds;
  return startPeriodicJob(context, { busyMs: pauseMs, idleMs: pauseMs }, async (awaitIo) => {
    const shard = context.shards.routes.replica(definitionShard);
    if (!shard?.leads) return false;
    const nowMs = shard.now();
    for (const { tenant, name, state } of [...definitionsOf(shard.state).byKey.values()]) {
      const view = { ...state, queue: name };
      const isGone = !state.isUnserved && nowMs - (lastSeenMs(state) ?? nowMs) >= unservedMs;
      if (state.baselines.length > 0)
        await awaitIo(service.apply(tenant, view).catch(ignoreQueueError));
      else if (isGone && whileUnserved(state.content) !== state.content)
        await awaitIo(service.change(tenant, view, "markUnserved"));
    }
    return false;
  });
}

/** Finds the definitions whose publication is unfinished. Only the leader of their shard reports them. */
export function findUnappliedDefinitions({ shards }: FeatureContext): HealthWarning[] {
  const shard = shards.routes.replica(definitionShard);
  const all = shard?.leads ? [...definitionsOf(shard.state).byKey.values()] : [];
  return all
    .filter(({ state }) => state.baselines.length > 0)
    .map(({ tenant, name }) => {
      const text = `queue ${name}: its definition is not fully applied, so its schedules may not run: publish it again to see the error`;
      return { kind: "unapplied_definition", about: `${tenant}/${name}`, text };
    });
}
