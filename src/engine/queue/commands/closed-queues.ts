/**
 * Closed queues reject new tasks while workers drain them, so that a queue or a whole cluster can
 * be migrated with its workers attached. Only creates by clients are rejected. Tasks that existing
 * tasks give rise to are still created, because otherwise those could not finish.
 */

import { field, structCodec } from "../../../common/base/codec.ts";
import { footprintOfQueues, noFootprint } from "../footprint.ts";
import type { CommandType, QueueModule, ShardChange } from "../module.ts";
import { parseNamedKey } from "../named-objects.ts";
import { queuePool, stringBytes } from "../pools.ts";
import type { State } from "../state/state.ts";

export interface CloseQueueCommand {
  readonly kind: "closeQueue";
  readonly tenant: string;
  /** "" = all queues of the tenant, including future ones. */
  readonly queue: string;
  /** false reopens the queue. */
  readonly closed: boolean;
}

export interface CloseQueueResult {
  readonly kind: "queueClosed";
}

const prefix = "x";

/** Returns whether the queue rejects new tasks with `queue_closed`. */
export function isClosed({ closed }: State, tenant: string, queue: string): boolean {
  if (closed === null) return false;
  return closed.has(nameOf(tenant, queue)) || closed.has(nameOf(tenant, ""));
}

function nameOf(tenant: string, queue: string): string {
  return `${tenant}\0${queue}`;
}

/** Returns the memory of an entry of `State.closed`. */
function closureBytes(name: string): number {
  return 60 + stringBytes(name);
}

const closeQueue: CommandType<CloseQueueCommand, CloseQueueResult> = {
  ...structCodec<CloseQueueCommand>("closeQueue", {
    tenant: field.latin1,
    queue: field.latin1,
    closed: field.bool,
  }),
  number: 14,
  admission: (state, { tenant, queue, closed }) =>
    closed && queue !== "" && !isClosed(state, tenant, queue)
      ? footprintOfQueues([queue])
      : noFootprint,
  growth(state, { tenant, queue, closed }) {
    const name = nameOf(tenant, queue);
    if (!closed || state.closed?.has(name)) return null;
    return { pool: queuePool, bytes: closureBytes(name), isInEveryShard: true };
  },
  apply(state, { tenant, queue, closed }) {
    const name = nameOf(tenant, queue);
    const known = state.closed ?? new Set<string>();
    const isNew = closed && !known.has(name);
    if (isNew) {
      known.add(name);
      state.memory.charge(queuePool, tenant, closureBytes(name));
      state.overlay.replace(prefix + name, Buffer.alloc(0));
    } else if (!closed && known.delete(name)) {
      state.memory.charge(queuePool, tenant, -closureBytes(name));
      state.overlay.remove(prefix + name);
    }
    state.closed = known.size === 0 ? null : known;
    state.settingsChanged(tenant);
    return { kind: "queueClosed" };
  },
  result: structCodec<CloseQueueResult>("queueClosed", {}),
};

function* alignSettings(source: State, all: readonly State[]): Iterable<ShardChange> {
  for (const state of all) {
    for (const name of new Set([...(state.closed ?? []), ...(source.closed ?? [])])) {
      const [tenant = "", queue = ""] = name.split("\0");
      const closed = source.closed?.has(name) === true;
      const command: CloseQueueCommand = { kind: "closeQueue", tenant, queue, closed };
      yield [state, command];
    }
  }
}

export const closedQueuesModule = {
  commands: [closeQueue],
  alignSettings,
  rows: [
    {
      prefix,
      memory: queuePool,
      load(state, key) {
        const { key: name, tenant } = parseNamedKey(key.slice(1));
        state.closed = (state.closed ?? new Set()).add(name);
        state.memory.charge(queuePool, tenant, closureBytes(name));
      },
      recover: (key, row, put) => put(key, row),
    },
  ],
  check: checkClosed,
} as const satisfies QueueModule;

/** Checks that the stored rows match the set in memory. */
function checkClosed({ closed }: State, rows: ReadonlyMap<string, Uint8Array>): void {
  const stored = [...rows.keys()].filter((key) => key.startsWith(prefix));
  const isKnown = stored.every((key) => closed?.has(key.slice(1)));
  if (!isKnown || stored.length !== (closed?.size ?? 0)) {
    throw new Error(`closed queues: ${stored.length} stored, ${closed?.size ?? 0} in memory`);
  }
}
