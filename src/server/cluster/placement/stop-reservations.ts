/**
 * Keeps concurrent operators from stopping nodes that a shard cannot lose together. A permission to
 * stop a node is recorded in the table, and later checks and the planner count that node as stopped.
 * A node has one holder at a time, because its first restart ends the permission.
 *
 * A survey shows that the node has restarted, and from then on its replicas count once they have caught
 * up, like any others. The planner has no survey, so the controller drops the reservations that have ended.
 */
import { formatAge } from "../../../common/base/age.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { type Measurement, marginsOf, type SurveyedNode, shardsWhere } from "./margin.ts";
import { shardsText, stopObstacles } from "./margin-texts.ts";
import type { PlacementTable, StopReservation } from "./table.ts";

type SurveyedTable = Pick<Measurement, "table" | "survey">;

function storeIdsOf({ nodes }: PlacementTable, nodeId: string) {
  return nodes.filter((node) => node.nodeId === nodeId).map(({ storeId }) => storeId);
}

/** Returns the responses of a node's processes. */
function responsesOf({ table, survey }: SurveyedTable, nodeId: string): SurveyedNode[] {
  const stores = storeIdsOf(table, nodeId);
  return survey.filter(({ storeId }) => stores.includes(storeId));
}

/** Returns the reservations of members that have neither expired nor restarted. */
export function reservationsOf(measured: SurveyedTable, nowMs: number): StopReservation[] {
  const { table } = measured;
  return (table.stopReservations ?? []).filter(({ nodeId, startedByMs, untilMs }) => {
    const responses = responsesOf(measured, nodeId);
    const hasRestarted =
      responses.length > 0 && responses.every(({ startedAtMs }) => startedAtMs > startedByMs);
    return nowMs < untilMs && !hasRestarted && storeIdsOf(table, nodeId).length > 0;
  });
}

/** Returns the table without the reservations that have ended, or the same one if none has. */
export function dropEndedReservations(measured: SurveyedTable, nowMs: number): PlacementTable {
  const { table } = measured;
  const stopReservations = reservationsOf(measured, nowMs);
  const isSame = stopReservations.length === (table.stopReservations?.length ?? 0);
  return isSame ? table : { ...table, stopReservations };
}

export function reservationText({ nodeId, untilMs }: StopReservation, nowMs: number): string {
  return `the stop of ${nodeId} is reserved until it has restarted, or for ${formatAge(untilMs - nowMs)}: if it will not stop, run quorumq member may-stop ${nodeId} --release --force`;
}

/** Returns the node's reservation, unless it is this holder's. */
function foreignReservation(
  measured: SurveyedTable,
  nodeId: string,
  nowMs: number,
  holder?: string,
) {
  const reservation = reservationsOf(measured, nowMs).find((one) => one.nodeId === nodeId);
  return holder !== undefined && reservation?.holder === holder ? undefined : reservation;
}

/** Refuses to release the reservation of another holder. @throws QueueError invalid_argument */
export function checkReservationHolder(
  measured: SurveyedTable,
  nodeId: string,
  nowMs: number,
  holder?: string,
): void {
  if (foreignReservation(measured, nodeId, nowMs, holder) === undefined) return;
  const text = `holder: releasing the reservation of ${nodeId} requires its holder (--holder), or force (--force) if nobody will stop the node`;
  throw new QueueError("invalid_argument", text, { field: "holder" });
}

/**
 * Returns why a node must not stop if the reserved ones do; nothing if it may.
 * @throws QueueError not_found
 */
export function reasonsAgainstStop(
  measured: Measurement,
  nodeId: string,
  nowMs: number,
  holder?: string,
): string[] {
  const { table, survey, margins } = measured;
  const obstacles = stopObstacles(table, margins, nodeId);
  const foreign = foreignReservation(measured, nodeId, nowMs, holder);
  if (foreign) {
    const text = `${nodeId} is already reserved, and only its holder (--holder) may stop it`;
    return [...obstacles, text, reservationText(foreign, nowMs)];
  }
  const others = reservationsOf(measured, nowMs).filter((one) => one.nodeId !== nodeId);
  if (obstacles.length > 0 || others.length === 0) return obstacles;
  const texts = others.map((one) => reservationText(one, nowMs));
  // A move in progress may bring together two nodes that share no shard now.
  if (table.shards.some(({ isMoving }) => isMoving))
    return ["only one node may stop while shards move", ...texts];
  const names = [...others.map((one) => one.nodeId), nodeId];
  const stopped = others.flatMap((one) => storeIdsOf(table, one.nodeId));
  const own = storeIdsOf(table, nodeId);
  const lost = shardsWhere(
    marginsOf(table, survey, stopped),
    ({ nodes, needed }) => nodes < 0 || needed.some((id) => own.includes(id)),
  );
  if (lost.length === 0) return [];
  return [`${shardsText(lost)} would have no majority without ${names.join(", ")}`, ...texts];
}

/**
 * Refuses to remove a node while another is about to stop.
 * @param measure - is only called if the table has a reservation
 * @throws QueueError invalid_argument
 */
export async function checkNoStopReserved(
  table: PlacementTable,
  nodeId: string,
  measure: () => Promise<Measurement | null>,
  clock: Pick<Effects["clock"], "wallMs">,
): Promise<void> {
  const measured = table.stopReservations?.length ? await measure() : null;
  if (measured === null) return;
  const nowMs = clock.wallMs();
  const other = reservationsOf({ ...measured, table }, nowMs).find((one) => one.nodeId !== nodeId);
  if (other === undefined) return;
  const text = `id: no other node can be removed without force (--force), because ${reservationText(other, nowMs)}`;
  throw new QueueError("invalid_argument", text, { field: "id" });
}

/** Returns the reservations with a new or renewed one, and without those that have ended. */
export function reserveStop(
  measured: Measurement,
  nodeId: string,
  nowMs: number,
  ttlMs: number,
  holder?: string,
): StopReservation[] {
  const current = reservationsOf(measured, nowMs);
  const starts = responsesOf(measured, nodeId).map(({ startedAtMs }) => startedAtMs);
  // A silent node may only be cut off, so its next response does not show a restart.
  const startedByMs = starts.length > 0 ? Math.max(...starts) : nowMs;
  const former = current.find((one) => one.nodeId === nodeId);
  const untilMs = Math.max(nowMs + ttlMs, former?.untilMs ?? 0);
  return [...current.filter((one) => one !== former), { nodeId, holder, startedByMs, untilMs }];
}
