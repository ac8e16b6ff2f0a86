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
