/**
 * Distributes the tasks of one call across several clusters, for both gRPC and HTTP. Tasks that one
 * cluster certainly did not create fail over to the next. Tasks that it may have created stay with
 * it, so that no task is created twice.
 */

import type { Clock } from "../../../common/base/effects.ts";
import { type ClientErrorCode, invalidArgument, QuorumQError } from "../errors.ts";
import type { TaskOptions } from "../producer/create-input.ts";
import { homesOf, type NamedCluster } from "./selection.ts";

type Rejected = { readonly kind: "refused"; readonly error: QuorumQError };
type Outcome = { readonly kind: "created" } | Rejected;

export interface TaskPlacement<Member extends NamedCluster, Item, Result extends Outcome> {
  readonly members: readonly Member[];
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly endMs: number;
  readonly items: readonly Item[];
  /** Returns the key that determines a task's home cluster; see `homeKeyOf`. */
  keyOf(item: Item): string | undefined;
  /** Picks a cluster for tasks without a key, or returns undefined if none is left. */
  choose(among: readonly Member[]): Promise<Member | undefined>;
  /** @throws QuorumQError timeout if nothing was created, so another cluster may be tried */
  send(to: Member, items: Item[], timeoutMs: number): Promise<readonly Result[]>;
}

/**
 * Returns a task's idempotency key, or its queue and unique key, or undefined if it has neither.
 * @throws QuorumQError invalid_argument for a task of a batch, whose cluster only the caller knows
 */
export function homeKeyOf(
  item: (TaskOptions & { readonly queue: string }) | null,
): string | undefined {
  if (item?.batchId !== undefined) {
    throw invalidArgument(
      "batchId: a batch belongs to one cluster; use its client in client.clusters",
    );
  }
  const uniqueKey = item?.uniqueKey ?? undefined;
  return uniqueKey === undefined
    ? (item?.idempotencyKey ?? undefined)
    : `${item?.queue}\0${uniqueKey}`;
}

interface TaskGroup<Member> {
  readonly indexes: number[];
  /** The clusters to try, in order, or null if any cluster will do. */
  readonly homes: readonly Member[] | null;
}

/** Errors that are specific to one cluster, so another may accept the task. */
const clusterErrors: readonly ClientErrorCode[] = [
  "queue_closed",
  "insufficient_storage",
  "upgrading",
];

/**
 * @returns one outcome per task, in order
 * @throws QuorumQError if all tasks went to one cluster and the whole call failed there
 */
export async function placeTasks<Member extends NamedCluster, Item, Result extends Outcome>(
  placement: TaskPlacement<Member, Item, Result>,
): Promise<readonly (Result | Rejected)[]> {
  const { items, members } = placement;
  const outcomes = new Array<Result | Rejected>(items.length);
  // Tasks without a key form one group, and the others one for each order of home clusters.
  const groups = new Map<string, TaskGroup<Member>>();
  for (let index = 0; index < items.length; index++) {
    const key = placement.keyOf(items[index] as Item);
    const found = key === undefined ? null : homesOf(members, key);
    const homes = found instanceof Promise ? await found : found;
    const name = homes === null ? "" : homes.map(({ health }) => health.name).join("\0");
    const group = groups.get(name) ?? { indexes: [], homes };
    group.indexes.push(index);
    groups.set(name, group);
  }
  const placing = [...groups.values()].map((group) =>
    placeGroup(placement, group, outcomes).catch((error) => {
      // Other tasks of the call may have been created, so only this group fails.
      if (groups.size === 1 || !(error instanceof QuorumQError)) throw error;
      for (const index of group.indexes) outcomes[index] ??= { kind: "refused", error };
    }),
  );
  await Promise.all(placing);
  return outcomes;
}

async function placeGroup<Member extends NamedCluster, Item, Result extends Outcome>(
  placement: TaskPlacement<Member, Item, Result>,
  { indexes, homes }: TaskGroup<Member>,
  outcomes: (Result | Rejected)[],
): Promise<void> {
  const { clock, endMs, members } = placement;
  const isKeyed = homes !== null;
  const tried = new Set<Member>();
  let left: readonly number[] = indexes;
  while (left.length > 0) {
    const among = (homes ?? members).filter((member) => !tried.has(member));
    const member = isKeyed ? among[0] : await placement.choose(among);
    if (member === undefined) return; // Every cluster has rejected them.
    const items = left.map((index) => placement.items[index] as Item);
    let results: readonly Result[];
    try {
      results = await placement.send(member, items, endMs - clock.monotonicMs());
    } catch (error) {
      const hadNoEffect = error instanceof QuorumQError && error.code === "timeout";
      if (!hadNoEffect || isKeyed || clock.monotonicMs() >= endMs) throw error;
      continue;
    }
    tried.add(member);
    for (const [i, result] of results.entries()) outcomes[left[i] as number] = result;
    left = left.filter((_, i) => mayFailOver(results[i], isKeyed));
  }
}

/** A keyed task may fail over only if the error proves that it does not exist in this cluster. */
function mayFailOver(outcome: Outcome | undefined, isKeyed: boolean): boolean {
  if (outcome?.kind !== "refused") return false;
  const { code } = outcome.error;
  return isKeyed ? code === "queue_closed" : clusterErrors.includes(code);
}

/** Returns the outcome of a call with one task. @throws QuorumQError if the task was rejected */
export function onlyCreated<Result extends Outcome>([outcome]: readonly Result[]) {
  if (outcome?.kind === "created") return outcome as Exclude<Result, Rejected>;
  throw outcome?.error ?? new QuorumQError("internal", "no outcome");
}
