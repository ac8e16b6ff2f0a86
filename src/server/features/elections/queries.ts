/** Queries on elections. Arguments and results are JSON, so property names are wire names. */
import { mapInSlices, type Slices } from "../../../common/base/fair-scheduler.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { type PageArgs, pagePart, type Query } from "../../../engine/shard/queries/query.ts";
import { type Election, electionsOf, findElection, type StoredNotification } from "./state.ts";

export interface ElectionView {
  readonly election: string;
  /** The candidate that holds the election, or "". */
  readonly holder: string;
  /** The fencing token of the current or last term, or 0. */
  readonly token: number;
  readonly value: string;
  /** The start of the term in wall time, or 0 if there is no holder. */
  readonly sinceMs: number;
  readonly isDeposed: boolean;
  readonly version: number;
  /** Ordered by name. */
  readonly candidates: readonly { readonly candidate: string; readonly value: string }[];
  /** The number of pending notifications and, in `failedNotifications`, of those whose handler failed. */
  readonly notifications: number;
  readonly failedNotifications: number;
  /** The number of the last pending notification, or 0. */
  readonly lastNotification: number;
}

/** Selects a tenant's elections by name, or as a page. */
export type ElectionsArgs =
  | { readonly kind: "named"; readonly tenant: string; readonly names: readonly string[] }
  | ({ readonly kind: "page" } & PageArgs);

export interface NotificationsArgs {
  readonly tenant: string;
  readonly election: string;
  /** Only notifications with a higher number are returned. */
  readonly after: number;
  readonly isFailed: boolean;
  readonly limit: number;
  /** The maximum total size of the payloads. The first is always returned. */
  readonly bytes: number;
}

/** Returns the selected elections, omitting unused ones. */
function* viewElections(state: State, args: ElectionsArgs): Slices<ElectionView[]> {
  const { tenant } = args;
  const view = (election: Election) => viewOf(state, election);
  if (args.kind === "named") {
    const named = [...new Set(args.names)].flatMap(
      (name) => findElection(state, tenant, name) ?? [],
    );
    return yield* mapInSlices(named, view);
  }
  return yield* pagePart(yield* electionsOf(state).page(args), view, electionViewBytes);
}

/** A shard measures its views in slices. The merge of pages would repeat that in one iteration. */
const measured = new WeakMap<ElectionView, number>();

/** Returns the size of the part of a view that can be large. */
export function electionViewBytes(view: ElectionView): number {
  let bytes = measured.get(view) ?? 0;
  if (bytes > 0) return bytes;
  for (const { candidate, value } of view.candidates)
    bytes += candidate.length + Buffer.byteLength(value) + 28;
  measured.set(view, bytes);
  return bytes;
}

function viewOf({ wall }: State, election: Election): ElectionView {
  const { name, holder, token, value, sinceMs, isDeposed, version } = election;
  const candidates = [...election.candidates.values()]
    .filter(({ seenMs }) => seenMs > 0)
    .map(({ id, value: own }) => ({ candidate: id, value: own }))
    .sort((a, b) => (a.candidate < b.candidate ? -1 : 1));
  let notifications = 0;
  let lastNotification = 0;
  for (const notification of election.notifications.values()) {
    if (notification.error !== "") continue;
    notifications++;
    lastNotification = Math.max(lastNotification, notification.number);
  }
  return {
    election: name,
    holder,
    token,
    value,
    sinceMs: holder === "" ? 0 : wall.of(sinceMs),
    isDeposed,
    version,
    candidates,
    notifications,
    failedNotifications: election.notifications.size - notifications,
    lastNotification,
  };
}

export type NotificationView = Pick<StoredNotification, "number" | "channel" | "payload" | "error">;

/** Returns notifications in the order in which they were sent. */
function viewNotifications(state: State, args: NotificationsArgs): NotificationView[] {
  const { tenant, election, after, isFailed, limit } = args;
  const found: NotificationView[] = [];
  let bytes = 0;
  for (const notification of findElection(state, tenant, election)?.notifications.values() ?? []) {
    const { number, channel, payload, error } = notification;
    if (number <= after || (error !== "") !== isFailed) continue;
    bytes += payload.length;
    if (found.length === limit || (found.length > 0 && bytes > args.bytes)) break;
    found.push({ number, channel, payload, error });
  }
  return found;
}

export const electionsQuery: Query<ElectionsArgs, readonly ElectionView[]> = {
  name: "elections",
  run: ({ state }, args) => viewElections(state, args),
};

export const notificationsQuery: Query<NotificationsArgs, readonly NotificationView[]> = {
  name: "notifications",
  run: ({ state }, args) => viewNotifications(state, args),
};
