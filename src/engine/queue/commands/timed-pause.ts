import { structCodec } from "../../../common/base/codec.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
  type ShardChange,
} from "../module.ts";
import { DueHeap, type DueItem } from "../state/due-heap.ts";
import { readU32, u32String } from "../state/keys.ts";
import { clearClaimable, type Queue, setClaimable } from "../state/queue.ts";
import type { State } from "../state/state.ts";

interface PauseEnd extends DueItem {
  readonly queueId: number;
}

class PauseEnds {
  readonly due = new DueHeap<PauseEnd>();
  readonly byQueue = new Map<number, PauseEnd>();

  set(queueId: number, dueMs: number): void {
    const end = this.byQueue.get(queueId) ?? { queueId, dueMs, heapAt: -1 };
    this.byQueue.set(queueId, end);
    this.due.set(end, dueMs);
  }
}

const pauseEnds = {
  memory: { boundedBy: "one per queue, whose charge includes it" },
  create: () => new PauseEnds(),
};
const pauseEndsOf = (state: State): PauseEnds => state.moduleState(pauseEnds);
const endPrefix = "p";

/** Pauses or resumes a queue. @param forMs - the length of the pause; 0 = until it is resumed */
export function setQueuePaused(state: State, queue: Queue, paused: boolean, forMs: number): void {
  setEnd(state, queue, paused && forMs > 0 ? endAfter(state, queue, forMs) : 0);
  if (queue.paused === paused) return;
  queue.paused = paused;
  state.touchQueue(queue);
  state.settingsChanged(queue.tenant.name);
  state.limiters.pauseChanged(queue);
  for (let p = 0; p < 10; p++) {
    if (queue.limiter !== null || (queue.ready[p] as number) === 0) continue;
    if (queue.paused) clearClaimable(queue, p);
    else setClaimable(queue, p);
  }
  if (!queue.paused && queue.readyTotal > 0) state.events.readyAdded(queue);
}

/** Returns the end of the pause after a timed one is added. It never shortens the current pause. */
function endAfter(state: State, queue: Queue, forMs: number): number {
  const endMs = state.counters.timeMs + forMs;
  if (!queue.paused) return endMs;
  const currentMs = pauseEndOf(state, queue);
  return currentMs === 0 ? 0 : Math.max(currentMs, endMs);
}

/** Returns the queue time at which the queue's pause ends; 0 = no end is set. */
export function pauseEndOf(state: State, queue: Queue): number {
  return pauseEndsOf(state).byQueue.get(queue.id)?.dueMs ?? 0;
}

function setEnd(state: State, queue: Queue, dueMs: number): void {
  const ends = pauseEndsOf(state);
  const known = ends.byQueue.get(queue.id);
  const key = endPrefix + u32String(queue.id);
  if (dueMs > 0) {
    const row = Buffer.alloc(6);
    row.writeUIntBE(dueMs, 0, 6);
    state.overlay.replace(key, row);
    ends.set(queue.id, dueMs);
  } else if (known) {
    state.overlay.remove(key);
    ends.due.remove(known);
    ends.byQueue.delete(queue.id);
  }
}

export interface EndPausesCommand {
  readonly kind: "endPauses";
}

/** Resumes the queues whose pause has ended. */
const endPauses: CommandType<EndPausesCommand, DoneResult> = {
  ...structCodec<EndPausesCommand>("endPauses", {}),
  number: 13,
  admission: "leader",
  result: doneCodec,
  apply(state) {
    const { due } = pauseEndsOf(state);
    for (let first = due.first; first && first.dueMs <= state.counters.timeMs; first = due.first) {
      const queue = state.queues.get(first.queueId);
      if (queue) setQueuePaused(state, queue, false, 0);
      else due.remove(first);
    }
    return doneResult;
  },
};

const leaderJob: LeaderJob<EndPausesCommand> = {
  admission: "settle",
  watches: pauseEndsOf,
  wait(state, { queueMs }) {
    const { first } = pauseEndsOf(state).due;
    return first ? first.dueMs - queueMs : Number.POSITIVE_INFINITY;
  },
  command: () => ({ kind: "endPauses" }),
};

function* alignSettings(source: State, all: readonly State[]): Iterable<ShardChange> {
  for (const state of all) {
    if (state === source) continue;
    for (const { tenant, name, paused } of [...state.queues.values()]) {
      const resume = { kind: "pause", tenant: tenant.name, queue: name, paused: false };
      if (paused) yield [state, resume];
    }
    for (const queue of source.queues.values()) {
      if (!queue.paused) continue;
      const endMs = pauseEndOf(source, queue);
      const forMs = endMs === 0 ? 0 : Math.max(1, source.wall.of(endMs) - state.wallMs);
      const { tenant, name } = queue;
      const pause = { kind: "pause", tenant: tenant.name, queue: name, paused: true, forMs };
      yield [state, pause];
    }
  }
}

export const timedPauseModule = {
  commands: [endPauses],
  alignSettings,
  rows: [
    {
      prefix: endPrefix,
      memory: pauseEnds.memory,
      load: (state, key, row) => pauseEndsOf(state).set(readU32(key, 1), row.readUIntBE(0, 6)),
      recover: (key, row, put) => put(key, row),
    },
  ],
  leaderJob,
  check: checkEnds,
} as const satisfies QueueModule;

/** Checks that the rows match memory, and that only paused queues have one. */
function checkEnds(state: State, rows: ReadonlyMap<string, Uint8Array>): void {
  const ends = pauseEndsOf(state).byQueue;
  const stored = [...rows.keys()].filter((key) => key.startsWith(endPrefix));
  const isKnown = stored.every((key) => ends.has(readU32(key, 1)));
  const arePaused = [...ends.keys()].every((id) => state.queues.get(id)?.paused === true);
  if (!isKnown || !arePaused || stored.length !== ends.size) {
    throw new Error(`timed pauses: ${stored.length} stored, ${ends.size} in memory`);
  }
}
