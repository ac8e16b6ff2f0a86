/**
 * Marks the tenants that have created a task with both an idempotency key and a fairness key. Such a
 * task is *displaced*: it is stored in the home shard of its fairness key, so only these tenants' creates
 * must look for their idempotency keys in other shards (server/router/idempotent-ids.ts).
 *
 * A mark is never removed, because no shard knows when the others have no displaced task left.
 */

import { field, structCodec } from "../../../common/base/codec.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type QueueModule,
  type ShardChange,
} from "../module.ts";
import type { State } from "../state/state.ts";

export interface MarkDisplacingCommand {
  readonly kind: "markDisplacing";
  readonly tenant: string;
}

const prefix = "*";

const markDisplacing: CommandType<MarkDisplacingCommand, DoneResult> = {
  ...structCodec<MarkDisplacingCommand>("markDisplacing", { tenant: field.latin1 }),
  number: 84,
  admission: "settle",
  apply(state, { tenant }) {
    state.displacingTenants.add(tenant);
    state.overlay.replace(prefix + tenant, Buffer.alloc(0));
    state.settingsChanged(tenant);
    return doneResult;
  },
  result: doneCodec,
};

/** A mark in any shard counts, since a needless one only costs lookups. */
function* alignSettings(_source: State, all: readonly State[]): Iterable<ShardChange> {
  for (const tenant of new Set(all.flatMap((state) => [...state.displacingTenants]))) {
    const command: MarkDisplacingCommand = { kind: "markDisplacing", tenant };
    for (const state of all) yield [state, command];
  }
}

export const displacingTenantsModule = {
  commands: [markDisplacing],
  alignSettings,
  rows: [
    {
      prefix,
      memory: { boundedBy: "one name per tenant, which only the issuer of tokens can add" },
      load: (state, key) => void state.displacingTenants.add(key.slice(1)),
      recover: (key, row, put) => put(key, row),
    },
  ],
} as const satisfies QueueModule;
