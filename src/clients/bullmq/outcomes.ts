/**
 * Tells `waitUntilFinished` how a job has ended. BullMQ listens for the job's event and then asks once,
 * but a fast job with `removeOnComplete` may be gone by then, and its event late or already past.
 */
import { constants } from "../../common/base/constants/index.ts";
import type { Connection } from "./connection.ts";
import { translateEvent } from "./events.ts";
import { jobOfTask, jobStateOf, referenceOf } from "./job-codec.ts";

/** 1 and the result, 2 and the error, 0 if the job is unfinished, or -1 if it is missing. */
type JobOutcome = [number, string];

export class JobOutcomes {
  private readonly connection: Connection;
  /** When the application was last told that a job does not exist, by the server's clock. */
  private readonly missingMs = new Map<string, number>();

  constructor(connection: Connection) {
    this.connection = connection;
  }

  /** A job that the application knows to be gone stays missing, as in Redis. */
  noteMissing(jobId: string): void {
    const { missingMs } = this;
    if (missingMs.size === constants.bullmqMissingJobs) missingMs.clear();
    missingMs.set(jobId, this.connection.session.nowMs);
  }

  /** @param key - the job's key in Redis, which the error names */
  async read(jobId: string, key: string): Promise<JobOutcome> {
    const task = await this.connection.readTask(jobId);
    if (task === null) {
      return (await this.readRemoved(jobId)) ?? [-1, `Missing key for job ${key}. isFinished`];
    }
    const { returnvalue = "", failedReason = "" } = jobOfTask(task);
    if (task.state === "completed") return [1, returnvalue];
    return jobStateOf(task) === "failed" ? [2, failedReason] : [0, ""];
  }

  private async readRemoved(jobId: string): Promise<JobOutcome | undefined> {
    const { externalId: lastOf } = referenceOf(jobId);
    if (lastOf === undefined) return undefined;
    const [last] = (await this.connection.query("readEventLog", { lastOf })).events;
    if (last === undefined || last.atMs <= (this.missingMs.get(jobId) ?? 0)) return undefined;
    const [{ event, returnvalue, failedReason } = {}] = translateEvent(last);
    if (event === "completed") return [1, `${returnvalue}`];
    return event === "failed" ? [2, `${failedReason}`] : undefined;
  }
}
