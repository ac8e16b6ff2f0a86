/** One side of the differential test: BullMQ's classes for one queue on one backend. */
import { EventEmitter, once } from "node:events";
import {
  type BackendFactory,
  type ConnectionOptions,
  Job,
  type JobsOptions,
  type JobType,
  Queue,
  QueueEvents,
  QueueEventsProducer,
  RedisQueueBackend,
  Worker,
  type WorkerOptions,
} from "bullmq";
import type { Client } from "../../../../src/clients/typescript/index.ts";

export const hourMs = 3_600_000;
export const states = [
  "waiting",
  "prioritized",
  "delayed",
  "active",
  "completed",
  "failed",
] as const satisfies readonly JobType[];
export type State = (typeof states)[number];

export interface Backend {
  readonly connection: ConnectionOptions;
  readonly factory: BackendFactory;
  /** For native workers. Redis has none. */
  readonly client?: Client;
}

/**
 * Names a job in the same way on both sides: by the label of the add that created it, or by its
 * position in a state, modulo the number of jobs there.
 */
export type JobReference = string | readonly [State, number];

export interface JobArguments {
  readonly label: string;
  readonly name: string;
  readonly data: unknown;
  readonly opts: JobsOptions;
}

/** Stands for a scheduler's or a deduplication id. No job gets an automatic id that is as high. */
export const looseId = "170017";
/** The name of all workers in an episode with native ones. */
export const nativeWorkerId = "native";
const marker = "marker";
const eventTimeoutMs = 60_000;
const automaticId = /^[1-9]\d*$/;

export interface RecordedEvent {
  readonly event: string;
  readonly fields: unknown;
}

class EventRecorder extends QueueEvents {
  readonly recorded: RecordedEvent[] = [];
  readonly markers = new EventEmitter();

  override emit(event: string, ...args: unknown[]): boolean {
    if (event === marker) this.markers.emit(marker);
    // `drained` has only a cursor. Events with a colon repeat others, for the listeners of one job.
    else if (event === "drained") this.recorded.push({ event, fields: {} });
    else if (event === "error") this.recorded.push({ event, fields: String(args[0]) });
    else if (!event.includes(":")) this.recorded.push({ event, fields: args[0] });
    return true;
  }
}

export class Subject {
  readonly queue: Queue;
  readonly backend: Backend;
  /** The jobs that were fetched, by id, with the token of their last lock. */
  readonly fetched = new Map<string, Job>();
  /** The ids of the jobs that have moved to the front of a priority. */
  readonly movedToFront = new Set<string>();
  private readonly name: string;
  private readonly factory: BackendFactory<RedisQueueBackend>;
  private readonly events: EventRecorder;
  private readonly publisher: QueueEventsProducer;
  private readonly workerOptions: Partial<WorkerOptions>;
  private readonly workers: Worker[] = [];
  private readonly added = new Map<string, Job>();
  private readonly labels = new Map<string, string>();

  constructor(name: string, backend: Backend, workerOptions: Partial<WorkerOptions>) {
    const { connection } = backend;
    this.name = name;
    this.backend = backend;
    this.workerOptions = workerOptions;
    this.factory = backend.factory as BackendFactory<RedisQueueBackend>;
    this.queue = new Queue(name, { connection }, this.factory);
    const fromStart = { connection, lastEventId: "0-0", autorun: false };
    this.events = new EventRecorder(name, fromStart, this.factory);
    this.publisher = new QueueEventsProducer(name, { connection }, this.factory);
    this.startWorker();
  }

  async start(): Promise<void> {
    // This waits for the queue's first write.
    await this.queue.getVersion();
    this.events.run().catch((error) => this.events.emit("error", error));
  }

  get isRedis(): boolean {
    return this.queue.getBackend() instanceof RedisQueueBackend;
  }

  get worker(): Worker {
    return this.workers.at(-1) as Worker;
  }

  /** Continues with a new worker. The earlier ones stay open, because their jobs use them. */
  startWorker(): void {
    const { connection } = this.backend;
    const options = { ...this.workerOptions, connection, lockDuration: 20 * hourMs };
    this.workers.push(new Worker(this.name, null, options, this.factory));
  }

  publish(event: { readonly eventName: string }): Promise<void> {
    return this.publisher.publishEvent(event);
  }

  /** Records the job that an add returned. */
  register(label: string, job: Job): Job {
    this.added.set(label, job);
    if (job.id && automaticId.test(job.id) && !this.labels.has(job.id))
      this.labels.set(job.id, label);
    return job;
  }

  /** Records a job that this side has locked. */
  hold(job: Job | undefined, token: string): Job | undefined {
    if (job?.id) this.fetched.set(job.id, Object.assign(job, { token }));
    return job;
  }

  /** Returns the job as it is stored, or as it was added if it has since been removed. */
  async find(reference: JobReference): Promise<Job | undefined> {
    if (typeof reference === "string") {
      const job = this.added.get(reference);
      return job && ((await this.queue.getJob(job.id as string)) ?? job);
    }
    const ids = await this.queue.getRanges([reference[0]], 0, -1, true);
    const id = ids[reference[1] % ids.length];
    return id === undefined ? undefined : this.queue.getJob(id);
  }

  /** Returns the events since the last call. */
  async takeEvents(): Promise<RecordedEvent[]> {
    const signal = AbortSignal.timeout(eventTimeoutMs);
    await Promise.all([
      once(this.events.markers, marker, { signal }),
      this.publish({ eventName: marker }),
    ]);
    return this.events.recorded.splice(0);
  }

  /** Replaces an automatic id, which need not be the same on both sides, with its job's label. */
  labelOf(id: string): string {
    return automaticId.test(id) ? (this.labels.get(id) ?? "(the id of no job)") : id;
  }

  /** Converts a result to plain data. */
  describe(value: unknown, key = ""): unknown {
    if (value instanceof Error) {
      const labeled = (_: string, word: string, id: string) => `${word} ${this.labelOf(id)}`;
      const { code } = value as { code?: unknown };
      return { thrown: value.message.replace(/\b(job) (\d+)\b/gi, labeled), code };
    }
    if (value instanceof Job) {
      const { toKey: _, ...fields } = value.toJSON() as Record<string, unknown>;
      return this.describe(fields);
    }
    if (Array.isArray(value)) return value.map((item) => this.describe(item, key));
    const isJobId = /^ids?$|[jJ]obId$/.test(key) && value !== looseId;
    if (typeof value === "string") return isJobId ? this.labelOf(value) : value;
    // The offset of an interval depends on the millisecond in which its scheduler was created.
    if (typeof value === "number" && key === "offset") return "(a number)";
    if (typeof value !== "object" || value === null) return value;
    // The order of keys is a part of the application's data.
    if (["data", "returnvalue", "progress"].includes(key)) return `JSON ${JSON.stringify(value)}`;
    const members = key === "opts" ? convertedOptions(value) : value;
    const entries = Object.entries(members).filter(([, member]) => member !== undefined);
    return Object.fromEntries(entries.map(([name, one]) => [name, this.describe(one, name)]));
  }

  async close(): Promise<void> {
    const all = [this.events, this.publisher, this.queue, ...this.workers];
    await Promise.all(all.map((one) => one.close()));
  }
}

/** A job's stored options show what Redis makes of them, while Redis shows what they were given as. */
function convertedOptions(options: object): object {
  return JSON.parse(JSON.stringify(options), (key, value) => {
    if (key === "id") return `${value}`;
    if (typeof value !== "string") return value;
    if (key === "removeOnComplete" || key === "removeOnFail") return true;
    return key !== "jobId" && /^\d+$/.test(value) ? Number(value) : value;
  });
}
