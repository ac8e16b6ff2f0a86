/** Gauges that read the state of the local replicas at each scrape. */
import type { GaugeSample } from "../../common/base/effects.ts";
import type { State } from "../../engine/queue/state/state.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { FeatureContext } from "./feature.ts";

/** Registers a gauge with the label `shard`. `read` returns one value, or samples with more labels. */
export function shardGauge(
  { metrics, shards }: FeatureContext,
  name: string,
  help: string,
  read: (state: State, shard: Pick<Shard, "leads" | "wallMs">) => number | readonly GaugeSample[],
): void {
  metrics.gaugeFrom(name, help, () =>
    shards.routes.replicas().flatMap((shard) => {
      const found = read(shard.state, shard);
      const samples: readonly GaugeSample[] =
        typeof found === "number" ? [{ value: found }] : found;
      return samples.map(({ value, labels }) => ({
        value,
        labels: { shard: String(shard.id), ...labels },
      }));
    }),
  );
}

/** Returns a sample for each of the events that `State.tally` counts as `<kind> <event>`. */
export function tallySamples(
  { tallies }: State,
  kind: string,
  label: string,
  events: readonly string[],
): GaugeSample[] {
  return events.map((event) => {
    return { value: tallies.get(`${kind} ${event}`) ?? 0, labels: { [label]: event } };
  });
}
