/**
 * Queue settings (common/base/task/queue-settings.ts). Any shard may hold tasks of a queue, so every shard
 * stores the settings, in the queue's row.
 */

import { field, nullable, structCodec } from "../../../common/base/codec.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { queueSettingsETag } from "../../../common/base/settings-etag.ts";
import { withDeclared } from "../../../common/base/task/declared-settings.ts";
import { linkedSettingsTag } from "../../../common/base/task/home-settings.ts";
import {
  decodeQueueSettings,
  encodeQueueSettings,
  hasDeadLetterCycle,
  type QueueSettings,
  targetQueuesOf,
} from "../../../common/base/task/queue-settings.ts";
import { noTopic, settingsWithTopic } from "../../../common/base/topics.ts";
import { keepSecretGeneration } from "../../../common/base/webhook-secrets.ts";
import { footprintOfQueues, noFootprint } from "../footprint.ts";
import type { CommandType, QueueModule, ShardChange } from "../module.ts";
import { queuePool } from "../pools.ts";
import { queueBytes } from "../state/queue.ts";
import type { State } from "../state/state.ts";

/** Replaces all settings of a queue. */
export interface SetQueueCommand {
  readonly kind: "setQueue";
  readonly tenant: string;
  readonly queue: string;
  /** null = the server's defaults. */
  readonly settings: QueueSettings | null;
}

export interface SetQueueResult {
  readonly kind: "queueSet";
  /** `invalid_argument` if the dead-letter queues would form a cycle. */
  readonly code: number;
}

const setQueue: CommandType<SetQueueCommand, SetQueueResult> = {
  ...structCodec<SetQueueCommand>("setQueue", {
    tenant: field.latin1,
    queue: field.latin1,
    settings: nullable<QueueSettings>({
      write: (out, settings) => out.sized(encodeQueueSettings(settings)),
      read: (input) => decodeQueueSettings(input.sized()),
    }),
  }),
  number: 15,
  admission: (_, { queue, settings }) =>
    settings ? footprintOfQueues([queue, ...targetQueuesOf(settings)]) : noFootprint,
  growth(state, { tenant, queue: name, settings }) {
    if (settings === null) return null;
    const found = state.findQueue(tenant, name);
    const before = found?.settings ?? null;
    const after = keepSecretGeneration(
      settingsWithTopic(withDeclared(settings, before), before, state.wallMs),
      before,
    );
    const own = queueBytes(name, after) - (found ? queueBytes(name, before) : 0);
    const bytes = own + state.limiters.settingsGrowth(tenant, found, settings);
    return { pool: queuePool, bytes, isInEveryShard: true };
  },
  apply(state, { tenant, queue: name, settings: given }) {
    const found = state.findQueue(tenant, name);
    const settings = withDeclared(given, found?.settings);
    if (!found && settings === null) return { kind: "queueSet", code: 0 };
    if (hasDeadLetterCycle(name, settings, (to) => state.findQueue(tenant, to)?.settings)) {
      return { kind: "queueSet", code: errorCodes.invalid_argument.number };
    }
    const queue = found ?? state.addQueue(tenant, name);
    const { settings: before } = queue;
    const counted = settingsWithTopic(settings, before, state.wallMs);
    state.chargeQueue(queue, -1);
    queue.settings = keepSecretGeneration(counted, before);
    state.chargeQueue(queue, 1);
    state.attachHooks(queue);
    state.limiters.settingsChanged(queue);
    for (const hook of state.settingsHooks) hook(state, queue, before);
    state.touchQueue(queue);
    state.settingsChanged(tenant);
    return { kind: "queueSet", code: 0 };
  },
  etagOf: (state, { tenant, queue }) =>
    queueSettingsETag(state.findQueue(tenant, queue)?.settings ?? null),
  basisOf(state, { tenant, queue, settings }) {
    const next = withDeclared(settings, state.findQueue(tenant, queue)?.settings);
    return linkedSettingsTag(queue, next, state.tenants.get(tenant)?.queues);
  },
  result: structCodec<SetQueueResult>("queueSet", { code: field.u8 }),
};

function* alignSettings(source: State, all: readonly State[]): Iterable<ShardChange> {
  for (const state of all) {
    const changes = new Map<string, SetQueueCommand>();
    const queues = [...source.queues.values(), ...state.queues.values()];
    for (const { tenant: owner, name: queue } of queues) {
      const tenant = owner.name;
      const [wanted, own] = [source, state].map(
        (one) => one.findQueue(tenant, queue)?.settings ?? null,
      );
      if (JSON.stringify(wanted) === JSON.stringify(own)) continue;
      const settings = { topic: noTopic, declared: "", ...wanted };
      changes.set(`${tenant}\0${queue}`, { kind: "setQueue", tenant, queue, settings });
    }
    // Old and new dead-letter queues could form a cycle together, so the old ones go first.
    for (const change of changes.values()) {
      const { deadLetterQueue: _, ...rest } = change.settings ?? {};
      const unlinked: SetQueueCommand = { ...change, settings: change.settings && rest };
      yield [state, unlinked];
    }
    for (const change of changes.values()) yield [state, change];
  }
}

export const queueSettingsModule = {
  commands: [setQueue],
  alignSettings,
} as const satisfies QueueModule;
