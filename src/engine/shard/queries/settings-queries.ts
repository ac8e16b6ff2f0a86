/** Reads what every shard stores, for nodes that hold none (server/router/settings-mirror.ts). */
import { constants } from "../../../common/base/constants/index.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import { queueBytes } from "../../queue/state/queue.ts";
import { type State, settingsTopic } from "../../queue/state/state.ts";
import type { Query, WaitingQuery } from "./query.ts";

export interface QueueRules {
  readonly settings: QueueSettings | null;
  readonly paused: boolean;
  /** See `Queue.isLimited`. */
  readonly isLimited: boolean;
}

/** All of a tenant's settings, or those of some of its queues if they span several pages. */
export interface TenantRules {
  readonly tenant: string;
  readonly isDisplacing: boolean;
  /** The closed queues; "" stands for all. */
  readonly closed: readonly string[];
  readonly queues: [name: string, rules: QueueRules][];
}

type Cursor = readonly [tenant: string, queueId: number];

export interface ChangedSettingsArgs {
  /** The `change` of an earlier result of the same replica, or null to read all tenants. */
  readonly after: number | null;
  readonly from: Cursor | null;
}

export interface ChangedSettings {
  /** The number of the last change. */
  readonly change: number;
  readonly tenants: readonly TenantRules[];
  /** The `from` of the next page, or null. */
  readonly next: Cursor | null;
}

/** Reads the settings of the tenants in which any has changed. */
export const changedSettingsQuery: WaitingQuery<ChangedSettingsArgs, ChangedSettings> = {
  name: "changedSettings",
  topicOf: () => settingsTopic,
  continueWith: (args, { change }) => (change === args.after ? args : null),
  run: ({ state }, args) => readPage(state, args),
};

function* readPage(state: State, { after, from }: ChangedSettingsArgs): Slices<ChangedSettings> {
  const { lastSettingsChange: change, displacingTenants } = state;
  const tenants: TenantRules[] = [];
  if (change === after) return { change, tenants, next: null };
  const closedOf = new Map<string, string[]>();
  for (const name of state.closed ?? []) {
    const [tenant = "", queue = ""] = name.split("\0");
    const closed = closedOf.get(tenant) ?? [];
    closed.push(queue);
    closedOf.set(tenant, closed);
  }
  const names =
    after === null
      ? new Set([...state.tenants.keys(), ...closedOf.keys(), ...displacingTenants])
      : [...state.settingsChanges].flatMap(([tenant, at]) => (at > after ? tenant : []));
  let [bytes, visited] = [0, 0];
  for (const tenant of [...names].filter((name) => !from || name >= from[0]).sort()) {
    if (bytes >= constants.settingsBatchBytes) return { change, tenants, next: [tenant, 0] };
    const closed = closedOf.get(tenant) ?? [];
    const queues: TenantRules["queues"] = [];
    tenants.push({ tenant, isDisplacing: displacingTenants.has(tenant), closed, queues });
    // Queues are in the order of their ids.
    for (const queue of state.tenants.get(tenant)?.queues.values() ?? []) {
      if (++visited % constants.scanSliceItems === 0) yield;
      const { id, name, settings, paused } = queue;
      if ((settings === null && !paused) || (tenant === from?.[0] && id < from[1])) continue;
      if (bytes >= constants.settingsBatchBytes) return { change, tenants, next: [tenant, id] };
      // A limit may be defined later, which is no change of the tenant's queues.
      const isLimited = queue.isLimited || settings?.limits !== undefined;
      queues.push([name, { settings, paused, isLimited }]);
      bytes += queueBytes(name, settings);
    }
    for (const name of [tenant, ...closed]) bytes += queueBytes(name);
  }
  return { change, tenants, next: null };
}

/** Reads the names in a queue's `limits` for which no limit is defined. */
export const missingLimitsQuery: Query<{ tenant: string; queue: string }, string[]> = {
  name: "missingLimits",
  run: ({ state }, { tenant, queue: name }) =>
    [...state.limiters.missingLimits()]
      .filter(({ queue }) => queue.name === name && queue.tenant.name === tenant)
      .map(({ limit }) => limit)
      .sort(),
};
