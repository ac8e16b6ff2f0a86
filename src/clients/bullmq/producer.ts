/** Adds jobs, in the order of the calls. */
import { CallOrder } from "./call-order.ts";
import type { Connection } from "./connection.ts";
import { addDeduplicated } from "./deduplication.ts";
import { errorOfResult } from "./errors.ts";
import { publish } from "./events.ts";
import { createOperation, type JobRecord, placementOf } from "./job-codec.ts";
import { JobIds } from "./job-ids.ts";

/** A job that BullMQ adds. Its id is absent unless it is a custom one. */
export type NewJob = Omit<JobRecord, "id">;

interface WaitingAdd {
  readonly job: NewJob;
  readonly customId: string | undefined;
  readonly resolve: (id: Promise<string>) => void;
}

export class JobProducer {
  readonly ids: JobIds;
  private readonly connection: Connection;
  /** The adds from the first one that lacks an id. */
  private backlog: WaitingAdd[] = [];
  private draining: Promise<void> | undefined;
  private readonly deduplicating = new CallOrder();
  /** The adds that may still need further requests. */
  private inProgress = 0;
  private idleWaiters: (() => void)[] = [];

  constructor(connection: Connection) {
    this.connection = connection;
    this.ids = new JobIds(connection);
  }

  /** @returns the id of the job, or of the existing one that it duplicates */
  add(job: NewJob, customId: string | undefined): Promise<string> {
    const mustWait = this.draining || (customId === undefined && !this.ids.isFresh);
    const id = mustWait ? undefined : this.idOf(customId);
    if (id !== undefined) return this.store(job, id, customId);
    return new Promise((resolve) => {
      this.backlog.push({ job, customId, resolve });
      this.draining ??= this.drain();
    });
  }

  async idle(): Promise<void> {
    while (this.draining || this.inProgress > 0) {
      await (this.draining ?? new Promise<void>((resolve) => this.idleWaiters.push(resolve)));
    }
  }

  private idOf(customId: string | undefined): string | undefined {
    if (customId === undefined) return this.ids.take();
    this.ids.skip();
    return customId;
  }

  private async drain(): Promise<void> {
    // The other adds of this tick share the reservation.
    await new Promise<void>((resolve) => this.connection.http.effects.timers.soon(resolve));
    while (this.backlog.length > 0) {
      const waiting = this.backlog.length;
      try {
        await this.ids.reserve(waiting);
      } catch (error) {
        for (const { resolve } of this.backlog.splice(0, waiting)) resolve(Promise.reject(error));
      }
      let sent = 0;
      for (const { job, customId, resolve } of this.backlog) {
        const id = this.idOf(customId);
        if (id === undefined) break;
        resolve(this.store(job, id, customId));
        sent++;
      }
      this.backlog = this.backlog.slice(sent);
    }
    this.draining = undefined;
  }

  private async store(job: NewJob, id: string, customId: string | undefined): Promise<string> {
    const { name, data, opts, timestamp, repeatJobKey } = job;
    const record = { id, name, data, opts, timestamp, repeatJobKey };
    const { connection } = this;
    this.inProgress++;
    try {
      if (opts.deduplication) {
        const holder = await this.deduplicate(record);
        if (holder !== null) return holder;
      } else {
        const create = createOperation(record, placementOf(record, connection.clockOffsetMs));
        const result = await connection.session.transact({ operations: [create] });
        if (result.code === undefined) return id;
        if (result.code !== "idempotency_conflict") throw errorOfResult(result);
      }
      // A number is taken if it was reserved before the queue was obliterated.
      if (customId === undefined) return await this.add(job, undefined);
      await connection.run(publish({ event: "duplicated", jobId: id }));
      return id;
    } finally {
      if (--this.inProgress === 0) for (const resolve of this.idleWaiters.splice(0)) resolve();
    }
  }

  /** Adds that change an existing job or key run one at a time per id, so that the last one wins. */
  private deduplicate(job: JobRecord): Promise<string | null> {
    const { id = "", replace, extend, reschedule, keepLastIfActive } = job.opts.deduplication ?? {};
    const add = () => addDeduplicated(this.connection, job);
    const mustWait = replace || extend || reschedule || keepLastIfActive;
    return mustWait || this.deduplicating.has(id) ? this.deduplicating.run(id, add) : add();
  }
}
