/** The replicated commands of definitions. */

import { assert } from "../../../common/base/assert.ts";
import {
  decodeWith,
  encodeRow,
  enumOf,
  field,
  listOf,
  recordOf,
  structCodec,
} from "../../../common/base/codec.ts";
import { footprintOfData, noFootprint } from "../../../engine/queue/footprint.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import { namedKey, parseNamedKey } from "../../../engine/queue/named-objects.ts";
import { sumGrowth } from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { tenantInKey } from "../../../engine/queue/state/stored-bytes.ts";
import {
  type DefinitionState,
  definitionPool,
  definitionsOf,
  heapBytesOfDefinition,
  type PublishMode,
  published,
  publishModes,
  revised,
  type VersionState,
} from "./state.ts";

export interface PublishedItem {
  readonly queue: string;
  readonly version: string;
  /** "" if it only renews a version, and must not put that in force. */
  readonly content: string;
}

export interface PublishCommand {
  readonly kind: "publishDefinitions";
  readonly tenant: string;
  readonly mode: PublishMode;
  readonly rollbackMs: number;
  readonly items: readonly PublishedItem[];
}

const actions = ["markApplied", "markUnserved", "drop"] as const;

/** It has no effect unless the definition is still at this revision. */
export interface ChangeDefinitionCommand {
  readonly kind: "changeDefinition";
  readonly tenant: string;
  readonly queue: string;
  readonly revision: number;
  readonly action: (typeof actions)[number];
}

const prefix = ",";
const exemptBytes = 64 * 1024;
const rowCodec = recordOf<DefinitionState>({
  revision: field.varint,
  version: field.latin1,
  content: field.utf8,
  isUnserved: field.bool,
  baselines: listOf(field.utf8),
  versions: listOf(
    recordOf<VersionState>({ version: field.latin1, seenMs: field.u48, sinceMs: field.u48 }),
  ),
});

function keep(state: State, key: string, own: DefinitionState | null): void {
  const all = definitionsOf(state);
  const one =
    all.byKey.get(key) ?? (own && all.add({ ...parseNamedKey(key), state: own, chargedBytes: 0 }));
  if (!one) return;
  state.memory.recharge(
    definitionPool,
    one.tenant,
    one,
    own ? heapBytesOfDefinition(one.name, own) : 0,
  );
  if (own) one.state = own;
  else all.drop(one);
}

function store(state: State, key: string, own: DefinitionState | null): void {
  keep(state, key, own);
  if (own) state.overlay.replace(prefix + key, encodeRow(rowCodec, own));
  else state.overlay.remove(prefix + key);
}

/** Returns null for a renewal whose version would take effect: the worker's next one brings the content. */
function nextState(state: State, command: PublishCommand, item: PublishedItem) {
  const before = definitionsOf(state).find(command.tenant, item.queue)?.state;
  const after = published(before, { ...command, ...item }, state.counters.timeMs);
  return after.content === "" ? null : after;
}

const publishDefinitions: CommandType<PublishCommand, DoneResult> = {
  ...structCodec<PublishCommand>("publishDefinitions", {
    tenant: field.latin1,
    mode: enumOf(publishModes),
    rollbackMs: field.u48,
    items: listOf(
      recordOf<PublishedItem>({ queue: field.latin1, version: field.latin1, content: field.utf8 }),
    ),
  }),
  number: 90,
  result: doneCodec,
  admission(_, { items }) {
    const bytes = items.reduce((sum, { content }) => sum + content.length, 0);
    // The workers that free a full disk must be able to start. The pool bounds what they add.
    return bytes <= exemptBytes ? noFootprint : footprintOfData;
  },
  growth(state, command) {
    const bytes = sumGrowth(command.items, (item) => {
      const before = definitionsOf(state).find(command.tenant, item.queue);
      const after = nextState(state, command, item);
      return after ? heapBytesOfDefinition(item.queue, after) - (before?.chargedBytes ?? 0) : 0;
    });
    return { pool: definitionPool, bytes };
  },
  apply(state, command) {
    for (const item of command.items) {
      const after = nextState(state, command, item);
      if (after) store(state, namedKey(command.tenant, item.queue), after);
    }
    return doneResult;
  },
};

const changeDefinition: CommandType<ChangeDefinitionCommand, DoneResult> = {
  ...structCodec<ChangeDefinitionCommand>("changeDefinition", {
    tenant: field.latin1,
    queue: field.latin1,
    revision: field.varint,
    action: enumOf(actions),
  }),
  number: 91,
  admission: "settle",
  result: doneCodec,
  apply(state, { tenant, queue, revision, action }) {
    const found = definitionsOf(state).find(tenant, queue);
    if (found?.state.revision !== revision) return doneResult;
    if (action === "drop") store(state, found.key, null);
    else if (action === "markApplied") store(state, found.key, { ...found.state, baselines: [] });
    else store(state, found.key, revised(found.state, { isUnserved: true }));
    return doneResult;
  },
};

export const definitionModule = {
  commands: [publishDefinitions, changeDefinition],
  rows: [
    {
      prefix,
      storage: tenantInKey,
      memory: definitionPool,
      load: (state, key, row) => keep(state, key.slice(1), decodeWith(rowCodec, row)),
      recover: recoverIfValid((_, row) => decodeWith(rowCodec, row)),
    },
  ],
  check(state, rows) {
    const { byKey } = definitionsOf(state);
    const keys = [...rows.keys()].filter((key) => key.startsWith(prefix));
    const isSame = keys.length === byKey.size && keys.every((key) => byKey.has(key.slice(1)));
    assert(isSame, "every definition has a row", keys.length, byKey.size);
  },
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    definition: typeof definitionModule;
  }
}
