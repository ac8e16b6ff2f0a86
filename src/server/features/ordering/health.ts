/** Health warnings about ordered queues. Only the leader of a shard reports them. */
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import { keyOrderOf } from "./state.ts";

type Replica = Pick<Shard, "leads" | "state">;

/** Finds the ordered queues that have blocked keys. */
export function findBlockedKeys({ leads, state }: Replica): HealthWarning[] {
  return [...(leads ? keyOrderOf(state).blockedQueues() : [])].map(
    ({ queue: { tenant, name } }) => {
      const text = `queue ${name}: failed tasks block their keys: quorumq queue blocked ${name} lists them; retry, skip or purge them`;
      return { kind: "blocked_keys", about: `${tenant.name}/${name}`, text };
    },
  );
}

/** Finds the ordered queues with tasks outside their key's home shard. */
export function findMisplacedKeys(shards: readonly Replica[]): HealthWarning[] {
  const queues = shards.flatMap(({ leads, state }) =>
    leads ? keyOrderOf(state).misplacedQueues() : [],
  );
  const names = new Map(queues.map(({ tenant, name }) => [`${tenant.name}/${name}`, name]));
  return [...names].map(([about, name]) => {
    const text = `queue ${name}: some tasks are outside their key's home shard, so they may run at the same time as its other tasks: they come from schedules, workflows or unique tasks, or predate the setting ordered; let them finish or cancel them, and remove the key from such schedules`;
    return { kind: "misplaced_keys", about, text };
  });
}
