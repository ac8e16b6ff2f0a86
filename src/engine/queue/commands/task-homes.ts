/**
 * Keeps tasks in the shard that their queue's settings require. A task never changes its shard, so
 * settings that require one are refused while tasks are elsewhere (server/router/admin/home-change.ts).
 * During that check the settings are *pending*, and a new task must suit them as well as the current ones.
 */

import { decodeJson, field, jsonOf, structCodec } from "../../../common/base/codec.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { homeShardOfKey, requiredShardOf } from "../../../common/base/task/home-shard.ts";
import {
  holdsTasks,
  keepsKeyOrder,
  type QueueSettings,
  type SettingsLookup,
} from "../../../common/base/task/queue-settings.ts";
import type { NewTasks } from "../command.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type QueueModule,
} from "../module.ts";
import type { PendingSettings, State } from "../state/state.ts";
import { fairnessKeysIn } from "../state/task-record.ts";

export interface TaskTarget {
  readonly tenant: string;
  readonly queue: string;
  /** The task's fairness key; "" = none. */
  readonly key: string;
}

/**
 * Returns the shard that must store a task; null = any.
 * @param needsOrder - `leadsToOrdered` for a task that exists, and is therefore not copied again
 */
export function homeOfTask(
  { tenant, queue, key }: TaskTarget,
  settingsOf: SettingsLookup,
  shards: number,
  needsOrder = keepsKeyOrder,
): number | null {
  const required = requiredShardOf(tenant, queue, settingsOf(queue), shards);
  return (
    required ?? (key !== "" && needsOrder(queue, settingsOf) ? homeShardOfKey(key, shards) : null)
  );
}

/** Returns the shards that the current and the pending settings require of a task, in that order. */
export function requiredHomesOf(
  state: State,
  task: TaskTarget,
  needsOrder = keepsKeyOrder,
): number[] {
  const current: SettingsLookup = (name) => state.findQueue(task.tenant, name)?.settings;
  const lookups = [current];
  for (const { tenant, queue, settings } of state.pendingSettings.values()) {
    if (tenant === task.tenant) lookups.push((name) => (name === queue ? settings : current(name)));
  }
  return lookups.flatMap((one) => homeOfTask(task, one, state.home.shards, needsOrder) ?? []);
}

/** Returns whether another shard must store the task. */
export function isMisplaced(state: State, task: TaskTarget, needsOrder = keepsKeyOrder): boolean {
  const { shard, shards } = state.home;
  return shards > 1 && requiredHomesOf(state, task, needsOrder).some((home) => home !== shard);
}

/** Returns whether the current or the pending settings give the task's key an order in its own queue. */
export function hasOrderedKey(state: State, { tenant, queue, key }: TaskTarget): boolean {
  if (key === "") return false;
  for (const pending of state.pendingSettings.values()) {
    if (pending.tenant === tenant && pending.queue === queue && holdsTasks(pending.settings))
      return true;
  }
  return holdsTasks(state.findQueue(tenant, queue)?.settings ?? null);
}

/**
 * Returns 0 if this shard may store the tasks, and otherwise a retryable error. A node sends them here
 * only if it has not applied the queue's settings yet.
 */
export function checkHomeShard(
  state: State,
  { tenant, queue, records }: Pick<NewTasks, "tenant" | "queue" | "records">,
): number {
  const { shard, shards } = state.home;
  if (shards === 1) return 0;
  if (state.pendingSettings.size === 0) {
    const settingsOf: SettingsLookup = (name) => state.findQueue(tenant, name)?.settings;
    const required = requiredShardOf(tenant, queue, settingsOf(queue), shards);
    // Most queues need not read the keys.
    if (required === null ? !keepsKeyOrder(queue, settingsOf) : required === shard) return 0;
  }
  const keys = ["", ...fairnessKeysIn(records)];
  const isRefused = keys.some((key) => isMisplaced(state, { tenant, queue, key }));
  return isRefused ? errorCodes.no_leader.number : 0;
}

/** Explains the error of `checkHomeShard` to a client that has not chosen the shard. */
export const changingHomeMessage =
  "the settings of a task's queue are changing: repeat the request";

export interface SetPendingSettingsCommand {
  readonly kind: "setPendingSettings";
  readonly tenant: string;
  readonly queue: string;
  /** Tells concurrent changes of the queue apart. */
  readonly id: string;
  /** null ends the change. */
  readonly settings: QueueSettings | null;
}

const prefix = "?";

const nameOf = ({ tenant, queue, id }: Omit<SetPendingSettingsCommand, "kind" | "settings">) =>
  `${tenant}\0${queue}\0${id}`;

const setPendingSettings: CommandType<SetPendingSettingsCommand, DoneResult> = {
  ...structCodec<SetPendingSettingsCommand>("setPendingSettings", {
    tenant: field.latin1,
    queue: field.latin1,
    id: field.latin1,
    settings: jsonOf<QueueSettings | null>(),
  }),
  number: 88,
  admission: "settle",
  result: doneCodec,
  apply(state, { tenant, queue, id, settings }) {
    const name = nameOf({ tenant, queue, id });
    if (settings !== null) {
      const pending = { tenant, queue, id, settings, sinceMs: state.counters.timeMs };
      state.pendingSettings.set(name, pending);
      state.overlay.replace(prefix + name, Buffer.from(JSON.stringify(pending)));
    } else if (state.pendingSettings.delete(name)) state.overlay.remove(prefix + name);
    return doneResult;
  },
};

export const taskHomesModule = {
  commands: [setPendingSettings],
  rows: [
    {
      // `recover` drops these rows, because their requests have ended.
      prefix,
      memory: { boundedBy: "one per request of the last constants.pendingSettingsMs" },
      load(state, key, row) {
        state.pendingSettings.set(key.slice(1), decodeJson<PendingSettings>(row));
      },
    },
  ],
} as const satisfies QueueModule;
