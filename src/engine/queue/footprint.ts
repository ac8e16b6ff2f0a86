/**
 * What a command may add to a shard. Commands and leader jobs declare it (module.ts), and the
 * shard's leader admits or rejects it before logging (server/router/admission.ts). That rejects new
 * work early and with a precise error. A footprint that is too small is caught by measuring
 * (server/router/overdrafts.ts).
 */

import type { QueueError } from "../../common/base/errors.ts";
import { copyTargetOf } from "../../common/base/task/queue-settings.ts";
import type { StoreReader } from "./guard.ts";
import type { State } from "./state/state.ts";
import { taskOverheadBytes } from "./state/stored-bytes.ts";

/** An upper bound of what a command adds for its tenant. */
export interface Footprint {
  /** The tasks that it creates or makes unfinished. They count against `tenants.tasks`. */
  readonly tasks: number;
  /** The queues that it creates unless they exist. They count against `tenants.queues`. */
  readonly queues: readonly string[];
  /**
   * More than 0 if it stores data, which needs free disk space, memory and `tenants.storedBytes`. Until
   * it is applied, it counts with this or its size in the log, whichever is larger.
   */
  readonly bytes: number;
  /**
   * The number of tasks, with their copies, or other writes that make up `bytes`; 1 if absent. It may
   * exceed `tenants.storedBytes` by one of average size.
   */
  readonly items?: number;
  /**
   * Whether one free task of the quota admits all `tasks`. Only for a single block, or for as
   * many tasks as `JobAdmission.freeTasks` allowed, which bounds the excess.
   */
  readonly mayExceed?: boolean;
  /**
   * Whether started tasks need `tasks` in order to finish. They may then exceed the quota up to
   * `startedWorkQuota`, or tasks that fill it would wait for each other for ever. Its `bytes` may
   * exceed `tenants.storedBytes`.
   */
  readonly isForStartedWork?: boolean;
  /**
   * Returns a tighter bound from the store, such as `noFootprint` for a repeated request. It is called
   * only before a rejection, so accepted commands do not pay for the reads. With `tasks: Infinity`,
   * it is called whenever there is a task quota.
   */
  refine?(store: StoreReader): Footprint;
}

export type { StoreReader };

export const noFootprint: Footprint = { tasks: 0, queues: [], bytes: 0 };

/** The footprint of a command whose purpose is to store something other than a task. */
export const footprintOfData: Footprint = { tasks: 0, queues: [], bytes: 1 };

/** The same, if started tasks need it in order to finish. */
export const footprintOfStartedWork: Footprint = { ...footprintOfData, isForStartedWork: true };

/** Returns the footprint of a command that names queues, and so creates them. */
export function footprintOfQueues(queues: readonly string[]): Footprint {
  return { tasks: 0, queues, bytes: 0 };
}

interface QueueAddress {
  readonly tenant: string;
  readonly queue: string;
}

function copyToOf(state: State, { tenant, queue }: QueueAddress): readonly string[] | undefined {
  const own = state.tenants.get(tenant);
  return own?.hasSettings ? own.queues.get(queue)?.settings?.copyTo : undefined;
}

/** Returns how many tasks each new task of a queue may become, with its `copyTo` copies. */
export function fanOutOf(state: State, address: QueueAddress): number {
  return 1 + (copyToOf(state, address)?.length ?? 0);
}

/** Returns what `count` new tasks with `bytes` in total add to the stored bytes. See `fanOutOf`. */
export function storedBytesOfTasks(count: number, bytes: number, fanOut: number): number {
  return (bytes + count * taskOverheadBytes) * fanOut;
}

/** Returns the footprint of `count` new tasks with `bytes` in total, and of their copies. */
export function footprintOfTasks(
  state: State,
  address: QueueAddress,
  count: number,
  bytes: number,
): Footprint {
  const queues = [address.queue];
  for (const text of copyToOf(state, address) ?? []) queues.push(copyTargetOf(text).queue);
  const stored = storedBytesOfTasks(count, bytes, queues.length);
  return { tasks: count * queues.length, queues, bytes: stored, items: count };
}

/** Admits the parts of a leader job's command, which may belong to different tenants. */
export interface JobAdmission {
  /** Returns why the footprint would be rejected now, or null. */
  check(tenant: string, footprint: Footprint): QueueError | null;
  /** Like `check`, and counts an admitted footprint until the job's command has been applied. */
  admit(tenant: string, footprint: Footprint): QueueError | null;
  /** Returns how many more tasks the tenant's quota allows; Infinity without a quota. */
  freeTasks(tenant: string): number;
  /** The same for stored bytes. */
  freeBytes(tenant: string): number;
}
