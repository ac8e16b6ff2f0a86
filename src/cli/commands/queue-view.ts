/** The table of queues. */
import type { QueueRecord } from "../../common/api/generated/types.ts";
import { formatAge } from "../../common/base/age.ts";
import type { Cell } from "../output.ts";

export const queueColumns = [
  "QUEUE",
  "READY",
  "DELAYED",
  "WAITING",
  "LEASED",
  "COMPLETED",
  "FAILED",
  "CANCELED",
  "OLDEST",
  "CREATED/S",
  "COMPLETED/S",
  "FAILURES/S",
  "",
];

export function queueRow(queue: QueueRecord): readonly Cell[] {
  return [
    queue.queue,
    queue.ready,
    queue.delayed,
    queue.waiting,
    queue.leased,
    queue.completed,
    queue.failed,
    queue.canceled,
    formatAge(queue.oldestReadyAgeMs),
    rate(queue.createdPerSecond),
    rate(queue.completedPerSecond),
    rate(queue.failedPerSecond),
    statusText(queue),
  ];
}

function statusText({ closed, ...queue }: QueueRecord): string {
  const keys = queue.blockedKeys.length > 0 ? `blocked keys: ${queue.blockedKeys.join()}` : "";
  return [closed ? "closed" : "", blockedText(queue), keys]
    .filter((text) => text !== "")
    .join(", ");
}

function blockedText(queue: Omit<QueueRecord, "closed">): string {
  const { paused, pausedUntil, breakerOpenUntil, openKeyBreakers } = queue;
  if (paused) return pausedUntil === undefined ? "paused" : `paused until ${pausedUntil}`;
  if (breakerOpenUntil !== undefined) return `breaker open until ${breakerOpenUntil}`;
  return openKeyBreakers.length > 0 ? `breaker open for ${openKeyBreakers.join()}` : "";
}

function rate(perSecond: number): string {
  return perSecond >= 10 || perSecond === 0 ? String(Math.round(perSecond)) : perSecond.toFixed(1);
}
