/** Presents a queue's event log as BullMQ's stream of events. */

import type { QueueEventRecord } from "../../common/api/generated/types.ts";
import type { JsonObject, TransactionOperation } from "../typescript/http/types/transactions.ts";
import { type Connection, waitSecondsOf } from "./connection.ts";
import { jobIdOf, jobStateOf } from "./job-codec.ts";

type Fields = Readonly<Record<string, string | number | undefined>>;

/** What the backend stores with the events that it causes. Other events have none of it. */
interface EventData {
  readonly name?: string;
  /** The due time by the clock of the process that delayed the job. */
  readonly dueAt?: number;
  readonly progress?: unknown;
  /** Set if a failed job has used all of its attempts. */
  readonly attemptsMade?: number;
  /** Set if Redis would have no event, as for the jobs that `clean` removes. */
  readonly isSilent?: boolean;
  readonly isPrioritized?: boolean;
  /** A complete event. */
  readonly fields?: Fields;
}

export const silent = { isSilent: true } as const satisfies EventData & JsonObject;

export function publish(fields: Fields): TransactionOperation {
  return { op: "publish", data: { fields } };
}

/** Returns BullMQ's events for one entry of the log. There are fewer than `idsPerEntry`. */
export function translateEvent(entry: QueueEventRecord): Fields[] {
  const { operation, from, to } = entry;
  const data = (entry.data ?? {}) as EventData;
  if (operation === "publish") return data.fields ? [data.fields] : [];
  if (data.isSilent) return [];
  const jobId = jobIdOf({ id: entry.taskId, externalId: entry.externalId });
  if (operation === "update") {
    return "progress" in data
      ? [{ event: "progress", jobId, data: JSON.stringify(data.progress) }]
      : [];
  }
  const prev = from && jobStateOf({ state: from });
  if (to === undefined) {
    const list = data.isPrioritized ? "prioritized" : "wait";
    return [{ event: "removed", jobId, prev: prev === "waiting" ? list : prev }];
  }
  const events: Fields[] = from ? [] : [{ event: "added", jobId, name: data.name ?? "" }];
  const state = jobStateOf({ state: to });
  if (state === "active") {
    if (prev !== "active") events.push({ event: "active", jobId, prev: "waiting" });
  } else if (state === "completed") {
    const returnvalue = JSON.stringify(entry.result ?? null);
    events.push({ event: "completed", jobId, returnvalue, prev });
  } else if (state === "failed") {
    const failedReason = to === "canceled" || to === "expired" ? to : (entry.error ?? "");
    events.push({ event: "failed", jobId, failedReason, prev });
    const { attemptsMade } = data;
    if (attemptsMade) events.push({ event: "retries-exhausted", jobId, attemptsMade });
  } else events.push(...queuedEvents(entry, jobId, prev));
  return events;
}

function queuedEvents(entry: QueueEventRecord, jobId: string, prev: string | undefined): Fields[] {
  const dueAt = (entry.data as EventData | undefined)?.dueAt ?? entry.runAtMs;
  if (dueAt !== undefined) {
    const delayed = { event: "delayed", jobId, delay: dueAt };
    // The delay may have ended before the operation was applied.
    return entry.to === "ready"
      ? [delayed, { event: "waiting", jobId, prev: "delayed" }]
      : [delayed];
  }
  // A task that waits for a signal or a child has no time to report.
  if (prev === "waiting" || entry.to === "waiting") return [];
  const waiting = { event: "waiting", jobId, prev };
  return entry.operation === "leaseExpiry" ? [waiting, { event: "stalled", jobId }] : [waiting];
}

/**
 * Each of BullMQ's events needs an id from which a reader can resume. The last event of an entry has
 * that entry's number times `idsPerEntry`, and the earlier ones follow the id of the previous entry.
 */
const idsPerEntry = 4;

export function eventIdOf(cursor: string, step = 0): string {
  const [epoch, number = "0"] = cursor.split("-");
  return `${epoch}-${Number(number) * idsPerEntry + step}`;
}

interface LogPosition {
  readonly cursor: string;
  /** The number of events of the next entry that were already read. */
  readonly skip: number;
}

function positionOf(id: string): LogPosition {
  const [epoch, number = "0"] = id.split("-");
  const cursor = `${epoch}-${Math.floor(Number(number) / idsPerEntry)}`;
  return { cursor, skip: Number(number) % idsPerEntry };
}

export class EventReader {
  private readonly connection: Connection;
  private readonly abort = new AbortController();
  /** The end of the log when reading began, which BullMQ calls `$`. */
  private start: Promise<LogPosition> | undefined;
  /** Where the last read ended. It is beyond `id` if later entries had no event for BullMQ. */
  private last: { readonly id: string; readonly position: LogPosition } | undefined;

  constructor(connection: Connection) {
    this.connection = connection;
  }

  begin(): Promise<LogPosition> {
    this.start ??= this.connection.query("readEventLog", {}).then(
      ({ cursor }) => ({ cursor, skip: 0 }),
      (error: unknown) => {
        this.start = undefined;
        throw error;
      },
    );
    return this.start;
  }

  /** @returns the events after `id` with their ids, or none if the wait has ended */
  async read(id: string, blockMs: number): Promise<[string, string[]][]> {
    const { signal } = this.abort;
    try {
      const known = this.last?.id === id ? this.last.position : undefined;
      let position = known ?? (id === "$" ? await this.begin() : positionOf(id));
      // For Redis, 0 means no limit.
      const waitSeconds = waitSecondsOf(blockMs > 0 ? blockMs : Number.POSITIVE_INFINITY);
      const query = { after: position.cursor, waitSeconds };
      const page = await this.connection.query("readEventLog", query, signal);
      const events: [string, string[]][] = [];
      if (page.isTruncated) position = { ...position, skip: 0 };
      for (const entry of page.events) {
        const all = translateEvent(entry);
        for (let i = position.skip; i < all.length; i++) {
          const isLast = i === all.length - 1;
          const eventId = isLast ? eventIdOf(entry.cursor) : eventIdOf(position.cursor, i + 1);
          events.push([eventId, flatten(all[i] as Fields)]);
        }
        position = { cursor: entry.cursor, skip: 0 };
      }
      this.last = { id: events.at(-1)?.[0] ?? id, position: { ...position, cursor: page.cursor } };
      return events;
    } catch (error) {
      if (signal.aborted) return [];
      throw error;
    }
  }

  close(): void {
    this.abort.abort();
  }
}

function flatten(fields: Fields): string[] {
  const flat: string[] = [];
  for (const [name, value] of Object.entries(fields)) {
    if (value !== undefined) flat.push(name, `${value}`);
  }
  return flat;
}
