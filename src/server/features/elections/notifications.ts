/**
 * Notifications are messages for the holder of an election. Each is stored until a holder
 * acknowledges it, even if the holder changes. The holder handles each channel in order. A
 * notification whose handler fails too often is kept as failed and can be retried.
 */

import { field, listOf, recordOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { footprintOfData } from "../../../engine/queue/footprint.ts";
import type { CommandType } from "../../../engine/queue/module.ts";
import { stringBytes, sumGrowth } from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  type Election,
  electionBytes,
  electionsOf,
  ensureElection,
  findElection,
  notificationBytes,
  notificationKey,
  notificationPool,
  prepaidErrorChars,
  putElection,
  putNotification,
  type StoredNotification,
} from "./state.ts";

export interface NotifyCommand {
  readonly kind: "notify";
  readonly tenant: string;
  readonly election: string;
  readonly channel: string;
  /** An id chosen by the sender, used to deduplicate retries. */
  readonly id: string;
  readonly payload: string;
  /** Whether the notification is only for the current holder. */
  readonly isEphemeral: boolean;
}

export interface NotificationsResult {
  readonly kind: "notified";
  /** 0, or an error code number. */
  readonly code: number;
  /** The number of notifications stored, settled or retried. */
  readonly count: number;
}

export interface SettleNotificationsCommand {
  readonly kind: "settleNotifications";
  readonly tenant: string;
  readonly election: string;
  /** The token of the term in which they were handled. */
  readonly token: number;
  /** `error` is "" for an acknowledgment, otherwise the handler's final error. */
  readonly items: readonly { readonly number: number; readonly error: string }[];
}

export interface RetryNotificationsCommand {
  readonly kind: "retryNotifications";
  readonly tenant: string;
  readonly election: string;
}

export function dropNotifications(
  state: State,
  election: Election,
  shouldDrop: (item: StoredNotification) => boolean,
): number {
  let count = 0;
  for (const item of election.notifications.values()) {
    if (!shouldDrop(item)) continue;
    remove(state, election, item);
    count++;
  }
  return count;
}

function remove(state: State, election: Election, item: StoredNotification): void {
  election.notifications.delete(item.number);
  state.memory.charge(notificationPool, election.tenant, -notificationBytes(item));
  state.overlay.remove(notificationKey(election, item.number));
}

function append(state: State, election: Election, item: Omit<StoredNotification, "number">): void {
  const { id, channel, payload, onlyToken, error } = item;
  const stored = { number: ++election.lastNotification, id, channel, payload, onlyToken, error };
  addNotification(state, election, stored);
  putNotification(state, election, stored);
  putElection(state, election);
  state.events.changed(election.key);
}

export function addNotification(state: State, election: Election, item: StoredNotification): void {
  election.notifications.set(item.number, item);
  state.memory.charge(notificationPool, election.tenant, notificationBytes(item));
}

function resultOf(code: number, count: number): NotificationsResult {
  return { kind: "notified", code, count };
}

function notify(state: State, command: NotifyCommand): NotificationsResult {
  const { tenant, election: name, channel, id, payload, isEphemeral } = command;
  const existing = findElection(state, tenant, name);
  if (isEphemeral && (existing?.holder ?? "") === "") return resultOf(0, 0);
  const election = existing ?? ensureElection(state, tenant, name);
  if (!election) return resultOf(errorCodes.overloaded.number, 0);
  for (const other of election.notifications.values()) if (other.id === id) return resultOf(0, 1);
  const item = {
    id,
    channel,
    payload,
    error: "",
    onlyToken: isEphemeral ? election.token : 0,
  };
  if (election.notifications.size >= constants.electionNotifications) {
    return resultOf(errorCodes.overloaded.number, 0);
  }
  append(state, election, item);
  return resultOf(0, 1);
}

function settle(state: State, command: SettleNotificationsCommand): NotificationsResult {
  const { tenant, election: name, token, items } = command;
  const election = findElection(state, tenant, name);
  if (!election || election.holder === "" || election.token !== token) {
    electionsOf(state).staleTokens++;
    return resultOf(errorCodes.lease_lost.number, 0);
  }
  let count = 0;
  for (const { number, error } of items) {
    const item = election.notifications.get(number);
    // Already settled: the holder is retrying after a lost response.
    if (item?.error !== "") continue;
    count++;
    if (error === "") remove(state, election, item);
    else deadLetter(state, election, item, error);
  }
  return resultOf(0, count);
}

/** Returns the failed notifications sorted by number, since map order changes after a restart. */
function failedOf({ notifications }: Election): StoredNotification[] {
  return [...notifications.values()]
    .filter(({ error }) => error !== "")
    .sort((a, b) => a.number - b.number);
}

function deadLetter(
  state: State,
  election: Election,
  item: StoredNotification,
  error: string,
): void {
  remove(state, election, item);
  const earlier = failedOf(election);
  if (earlier.length >= constants.failedNotifications)
    remove(state, election, earlier[0] as StoredNotification);
  const failed = { ...item, error, onlyToken: 0 };
  addNotification(state, election, failed);
  putNotification(state, election, failed);
}

function retry(state: State, command: RetryNotificationsCommand): NotificationsResult {
  const election = findElection(state, command.tenant, command.election);
  const failed = election ? failedOf(election) : [];
  for (const item of failed) {
    remove(state, election as Election, item);
    const { id, channel, payload } = item;
    append(state, election as Election, { id, channel, payload, error: "", onlyToken: 0 });
  }
  return resultOf(0, failed.length);
}

const resultCodec = structCodec<NotificationsResult>("notified", {
  code: field.u8,
  count: field.varint,
});

export const notifyType: CommandType<NotifyCommand, NotificationsResult> = {
  ...structCodec<NotifyCommand>("notify", {
    tenant: field.latin1,
    election: field.latin1,
    channel: field.utf8,
    id: field.utf8,
    payload: field.utf8,
    isEphemeral: field.bool,
  }),
  number: 42,
  admission: () => footprintOfData,
  result: resultCodec,
  growth(state, { tenant, election: name, id, channel, payload, isEphemeral }) {
    const election = findElection(state, tenant, name);
    if (isEphemeral && !election?.holder) return null;
    for (const other of election?.notifications.values() ?? []) if (other.id === id) return null;
    const bytes = notificationBytes({ id, channel, payload, error: "" });
    return { pool: notificationPool, bytes: bytes + (election ? 0 : electionBytes(name)) };
  },
  apply: notify,
};

export const settleNotificationType: CommandType<SettleNotificationsCommand, NotificationsResult> =
  {
    ...structCodec<SettleNotificationsCommand>("settleNotifications", {
      tenant: field.latin1,
      election: field.latin1,
      token: field.varint,
      items: listOf(recordOf({ number: field.varint, error: field.utf8 })),
    }),
    number: 43,
    admission: "settle",
    result: resultCodec,
    growth: (_, { items }) => ({
      pool: notificationPool,
      bytes: sumGrowth(items, ({ error }) =>
        error.length > prepaidErrorChars ? stringBytes(error) : 0,
      ),
    }),
    withoutGrowth(_, command) {
      const items = command.items.map(({ number, error }) => {
        return { number, error: error.slice(0, prepaidErrorChars) };
      });
      return { command: { ...command, items } };
    },
    apply: settle,
  };

export const retryNotificationsType: CommandType<RetryNotificationsCommand, NotificationsResult> = {
  ...structCodec<RetryNotificationsCommand>("retryNotifications", {
    tenant: field.latin1,
    election: field.latin1,
  }),
  number: 44,
  admission: "settle",
  result: resultCodec,
  apply: retry,
};
