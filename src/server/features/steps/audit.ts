/**
 * A shard that is restored or recovered forgets items that it has sent and received. Every shard then
 * walks its tasks that have a parent or a child in another shard, and aligns them with those again.
 * An index names these tasks by the numbers of their rows.
 */
import { asBuffer, latin1Bytes } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import { readU48, u48String } from "../../../engine/queue/state/keys.ts";
import { rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  encodeBacklogItem,
  sendItem,
  shardOfTaskNamed,
  stepBacklogOf,
  taskIdAt,
} from "./backlog.ts";
import { stepFlags, stepWorkPrefixes } from "./column.ts";
import { addToOutbox } from "./outbox.ts";
import type { TaskSteps } from "./state.ts";

export const remoteLinksPrefix = "+";

export const remoteLinksKey = (number: number) => remoteLinksPrefix + u48String(number);

/** Adds a task to the index if the other task is in another shard. The caller commits the steps. */
export function indexLink(steps: TaskSteps, otherId: string): void {
  const { state } = steps;
  if (shardOfTaskNamed(state, otherId) === state.home.shard) return;
  if (steps.number === 0) steps.save();
  steps.flags |= stepFlags.hasRemoteLinks;
  state.overlay.replace(remoteLinksKey(steps.number), latin1Bytes(taskIdAt(state, steps)));
}

function setAudited(state: State, audited: string | null): void {
  stepBacklogOf(state).audited = audited;
  if (audited === null) state.overlay.remove(stepWorkPrefixes.audit);
  else state.overlay.replace(stepWorkPrefixes.audit, latin1Bytes(audited));
}

export function startAudit(state: State): void {
  setAudited(state, "");
}

/** Starts an audit in all shards. */
export function announceLostHistory(state: State): void {
  const { shard, shards } = state.home;
  if (shards > 1) startAudit(state);
  for (let other = 0; other < shards; other++)
    if (other !== shard) addToOutbox(state, other, encodeBacklogItem({ kind: "audit" }));
}

/** Returns the rows that the next command reads; null while the backlog has the previous ones. */
function nextRange(state: State) {
  const { audited, next } = stepBacklogOf(state);
  if (audited === null || next > 0) return null;
  return rangeAfter(state.overlay, remoteLinksPrefix, audited, constants.stepDeliveryItems);
}

export function prefetchAudit(state: State): Prefetch[] | null {
  const range = nextRange(state);
  return range && !state.loadedRanges.has(range.gte) ? [{ kind: "range", ...range }] : null;
}

export function continueAudit(state: State): void {
  const range = nextRange(state);
  if (range === null) return;
  const all = rowKeysIn(state.overlay, range, state.loadedRanges.get(range.gte) ?? []);
  const keys = all.slice(0, constants.stepDeliveryItems);
  for (const key of keys) {
    const taskId = asBuffer(state.requireRow(key)).toString("latin1");
    sendItem(state, { kind: "realign", taskId, number: readU48(key, remoteLinksPrefix.length) });
  }
  setAudited(state, keys.at(-1)?.slice(remoteLinksPrefix.length) ?? null);
}
