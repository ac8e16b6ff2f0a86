/** BullMQ's `IQueueBackend`. Only its types are imported, so the application's BullMQ stays the only one. */
import { EventEmitter } from "node:events";
import type * as Bull from "bullmq";
import type { HttpClientOptions } from "../typescript/http/types/client.ts";
import { guardCalls } from "./boundary.ts";
import { CallOrder } from "./call-order.ts";
import { JobClaims, leaseSecondsOf } from "./claims.ts";
import { listClients, Presence } from "./clients.ts";
import { Connection } from "./connection.ts";
import { readDeduplicationJobId } from "./deduplication.ts";
import { errorOfBulk, flowsUnsupported, throwCompletionError } from "./errors.ts";
import { EventReader, eventIdOf, publish } from "./events.ts";
import type { FailFast } from "./fail-fast.ts";
import * as getters from "./getters.ts";
import { applyGroupRules, type GroupRules } from "./groups.ts";
import * as changes from "./job-changes.ts";
import {
  defaultPrefix,
  jobOfTask,
  queueNameOf,
  type RemoveOption,
  valueKeys,
} from "./job-codec.ts";
import { anyToken, Locks } from "./locks.ts";
import * as meta from "./meta.ts";
import { readMetrics } from "./metrics.ts";
import { JobOutcomes } from "./outcomes.ts";
import { JobProducer, type NewJob } from "./producer.ts";
import * as removal from "./removal.ts";
import * as schedulers from "./schedulers.ts";
import { type FailureFields, Settles } from "./settles.ts";

/** The options of the BullMQ object that owns a backend. */
export type BullOptions = Partial<Bull.WorkerOptions> &
  Pick<Bull.QueueOptions, "streams"> & { readonly group?: GroupRules };

type JobLike = Pick<Bull.MinimalJob, "id" | "opts">;
type FinishedState = "completed" | "failed";

export class QueueBackend extends EventEmitter implements Bull.IQueueBackend {
  readonly minimumBlockTimeout = 0.001;
  readonly maximumBlockTimeout = 10;
  readonly keys = {};
  readonly qualifiedName: string;
  closing: Promise<void> | undefined;
  private readonly server: HttpClientOptions;
  private readonly name: string;
  private readonly prefix: string;
  private readonly options: BullOptions;
  private readonly isWorker: boolean;
  private readonly connection: Connection;
  private readonly producer: JobProducer;
  private readonly locks: Locks;
  private readonly claims: JobClaims;
  private readonly settles: Settles;
  private readonly events: EventReader;
  private readonly presence: Presence;
  private readonly outcomes: JobOutcomes;
  private readonly schedulerChanges = new CallOrder();
  private connecting: Promise<void> | undefined;
  /** For a running QueueEvents: resolves once it can miss no later event. */
  private listening: Promise<void> | undefined;
  private isReady = false;

  /**
   * @param name - empty for a `FlowProducer`
   * @param failFast - undefined for an object whose calls always wait for the server
   */
  constructor(
    server: HttpClientOptions,
    name: string,
    options: BullOptions,
    isWorker: boolean,
    failFast?: FailFast,
  ) {
    super();
    // A JobScheduler or a FlowProducer adds listeners to the backend that it borrows.
    this.setMaxListeners(0);
    this.server = server;
    this.name = name;
    this.prefix = options.prefix ?? defaultPrefix;
    this.qualifiedName = `${this.prefix}:${name}`;
    this.options = options;
    this.isWorker = isWorker;
    const maxLen = options.streams?.events?.maxLen;
    const eventLogSize = maxLen === undefined ? undefined : meta.eventLogSizeOf(maxLen);
    // The backend of a FlowProducer sends nothing, but a connection needs the name of a queue.
    const queue = queueNameOf(name || "flows", this.prefix);
    const connection = new Connection(server, queue, eventLogSize, failFast);
    connection.http.onError = (error) => {
      if (!this.closing && this.listenerCount("error") > 0) this.emit("error", error);
    };
    this.connection = connection;
    this.producer = new JobProducer(connection);
    this.locks = new Locks(connection);
    this.claims = new JobClaims(connection, this.locks, options);
    this.settles = new Settles(connection, this.locks, this.claims, options);
    this.events = new EventReader(connection);
    this.presence = new Presence(connection);
    this.outcomes = new JobOutcomes(connection);
    guardCalls(this, connection.http.outages);
  }

  // Connection and names

  waitUntilReady(): Promise<void> {
    this.connecting ??= this.connect().catch((error: unknown) => {
      this.connecting = undefined;
      throw error;
    });
    const { connecting, listening } = this;
    return listening ? Promise.all([connecting, listening]).then(ignore) : connecting;
  }

  private async connect(): Promise<void> {
    const { connection, options } = this;
    if (this.name === "") return;
    const name = this.clientName(options.name ? `:w:${options.name}` : "");
    await Promise.all([
      connection.declare(),
      this.isWorker && this.claims.readMeta(),
      this.isWorker && !this.closing && this.presence.announce(name),
      options.group && applyGroupRules(connection, options.group),
    ]);
    this.isReady = true;
    this.emit("ready");
  }

  close(force = false): Promise<void> {
    this.closing ??= this.shutDown(force);
    return this.closing;
  }

  disconnect(): Promise<void> {
    return this.close(true);
  }

  /** Even a forced close lets the requests that it has started finish, but not wait out an outage. */
  private async shutDown(force: boolean): Promise<void> {
    const { http, session } = this.connection;
    this.events.close();
    this.claims.stopWaiting();
    this.presence.withdraw();
    http.outages.setState("closing");
    if (!force) await this.producer.idle();
    this.producer.ids.releaseUnused();
    // A caller may follow a finished request with another, as in a conditional change.
    do {
      this.claims.releaseSpare();
      await session.idle();
      await new Promise<void>((resolve) => http.effects.timers.soon(resolve));
    } while (this.claims.hasSpare);
    await session.release();
    http.outages.close();
    this.emit("close");
  }

  /** A QueueEvents calls this when it starts to run. */
  setName(name: string): Promise<void> {
    // A failure is reported by the first read of events, which BullMQ repeats.
    const started = Promise.all([this.events.begin(), this.presence.announce(name)]);
    this.listening = started.then(ignore, ignore);
    return this.listening;
  }

  /** Such a backend only reads single jobs, so it holds nothing that needs closing. */
  forQueue(queueName: string, prefix = this.prefix): Bull.IQueueBackend {
    return new QueueBackend(this.server, queueName, { prefix }, false);
  }

  toKey(type: string): string {
    return `${this.qualifiedName}:${type}`;
  }

  parseNodeKey(key: string) {
    const parts = key.split(":");
    const [id = "", queueName = ""] = [parts.pop(), parts.pop()];
    return { prefix: parts.join(":"), queueName, id };
  }

  clientName(suffix = ""): string {
    return `${this.prefix}:${Buffer.from(this.name).toString("base64")}${suffix}`;
  }

  async getClientList(): Promise<string[]> {
    return [await listClients(this.connection)];
  }

  // Adding jobs

  addJob(job: Bull.JobJson, jobId: string): Promise<string> {
    return job.parentKey ? Promise.reject(flowsUnsupported()) : this.add(job, jobId);
  }

  private add(job: Bull.JobJson, jobId: string): Promise<string> {
    const customId = jobId || undefined;
    // The order of a group holds only for the jobs that are added after its rules are stored.
    if (this.options.group && !this.isReady) {
      return this.waitUntilReady().then(() => this.producer.add(job as NewJob, customId));
    }
    return this.producer.add(job as NewJob, customId);
  }

  async addJobs(
    entries: { job: Bull.JobJson; jobId: string }[],
    onJobAdded?: (index: number, id: string) => void,
  ): Promise<string[]> {
    if (entries.some(({ job }) => job.parentKey)) throw flowsUnsupported();
    const adds = entries.map(({ job, jobId }) => this.add(job, jobId));
    const outcomes = await Promise.allSettled(adds);
    const ids = outcomes.map((one) => (one.status === "fulfilled" ? one.value : undefined));
    for (const [index, id] of ids.entries()) if (id !== undefined) onJobAdded?.(index, id);
    if (ids.includes(undefined)) throw errorOfBulk(outcomes);
    return ids as string[];
  }

  // Working on jobs

  async moveToActive(token: string) {
    if (!this.isReady) await this.claims.delayRejection(this.waitUntilReady());
    return this.claims.next(token);
  }

  async waitForJob(blockTimeout: number) {
    return (await this.claims.wait(blockTimeout)) ? { member: "0", score: 0 } : null;
  }

  async disconnectBlocking(): Promise<void> {
    this.claims.stopWaiting();
    this.connection.http.outages.setState("stopping");
  }

  async reconnectBlocking(): Promise<void> {
    if (this.closing) return;
    this.claims.resumeWaiting();
    this.connection.http.outages.setState("open");
  }

  moveToCompleted(
    job: JobLike,
    result: unknown,
    remove: RemoveOption,
    token: string,
    wantsNext: boolean,
  ) {
    const [jobId, fetchNext] = [`${job.id}`, wantsNext && this.isWorker && !this.closing];
    return this.settles
      .finish({ state: "completed", jobId, token, fetchNext, remove, result })
      .catch(throwCompletionError);
  }

  moveToFailed(
    job: JobLike,
    failedReason: string,
    remove: RemoveOption,
    token: string,
    wantsNext: boolean,
    fields?: FailureFields,
  ) {
    const [jobId, fetchNext] = [`${job.id}`, wantsNext && this.isWorker && !this.closing];
    const failure = { ...fields, failedReason };
    return this.settles.finish({ state: "failed", jobId, token, fetchNext, remove, failure });
  }

  moveToDelayed(
    jobId: string,
    timestamp: number,
    delay: number,
    token = anyToken,
    options: Bull.MoveToDelayedOpts = {},
  ) {
    const fetchNext = Boolean(options.fetchNext) && this.isWorker && !this.closing;
    return this.settles.delay(jobId, token, { timestamp, delay }, { ...options, fetchNext });
  }

  retryJob(jobId: string, lifo: boolean, token = anyToken, options: Bull.RetryJobOpts = {}) {
    return this.settles.retry(jobId, token, lifo, options.fieldsToUpdate ?? {});
  }

  async moveJobFromActiveToWait(jobId: string, token = anyToken): Promise<number> {
    await this.settles.release(jobId, token);
    return (await this.connection.readValue(valueKeys.limiter))?.ttlMs ?? 0;
  }

  async extendLock(jobId: string, token: string, duration: number): Promise<number> {
    return (await this.locks.extend(jobId, token, leaseSecondsOf(duration))) ? 1 : 0;
  }

  async extendLocks(jobIds: string[], tokens: string[], duration: number): Promise<string[]> {
    const extend = (jobId: string, i: number) => this.extendLock(jobId, tokens[i] ?? "", duration);
    const extended = await Promise.all(jobIds.map(extend));
    return jobIds.filter((_, i) => extended[i] === 0);
  }

  async moveStalledJobsToWait(): Promise<string[]> {
    try {
      return await this.locks.takeStalled();
    } catch (error) {
      // BullMQ would report the error of a check that `close` has cut short.
      if (this.closing) return [];
      throw error;
    }
  }

  // Changing and removing jobs

  updateData(job: JobLike, data: unknown) {
    return changes.updateData(this.connection, `${job.id}`, data);
  }

  updateProgress(jobId: string, progress: unknown) {
    return changes.updateProgress(this.connection, jobId, progress);
  }

  addLog(jobId: string, line: string, keepLogs?: number) {
    return changes.addLog(this.connection, jobId, line, keepLogs);
  }

  clearLogs(jobId: string, keepLogs?: number) {
    return changes.clearLogs(this.connection, jobId, keepLogs);
  }

  changeDelay(jobId: string, delay: number) {
    return changes.changeDelay(this.connection, jobId, delay);
  }

  changePriority(jobId: string, priority = 0, lifo = false) {
    return changes.changePriority(this.connection, jobId, priority, lifo);
  }

  promote(jobId: string) {
    return changes.promote(this.connection, jobId);
  }

  async promoteJobs(): Promise<number> {
    await changes.promoteAll(this.connection);
    return 0;
  }

  retryFinishedJob(job: JobLike, state: FinishedState, options: Bull.RetryOptions = {}) {
    const target = { id: `${job.id}`, lifo: Boolean(job.opts.lifo) };
    return changes.retryFinished(this.connection, target, state, options);
  }

  async retryFinishedJobs(state: FinishedState = "failed", _count?: number, until = Date.now()) {
    await changes.retryAllFinished(this.connection, state, until);
    return 0;
  }

  remove(jobId: string) {
    return removal.removeJob(this.connection, jobId);
  }

  drain(delayed: boolean) {
    return removal.drain(this.connection, delayed);
  }

  cleanJobsByState(state: string, timestamp: number, limit = 0) {
    return removal.clean(this.connection, state, timestamp, limit);
  }

  async obliterate({ force }: { force: boolean }): Promise<number> {
    await removal.obliterate(this.connection, force);
    this.producer.ids.forget();
    return 0;
  }

  /** A task is always in some state, and there is no such key. */
  async removeOrphanedJobs(): Promise<number> {
    return 0;
  }

  async removeDeprecatedPriorityKey(): Promise<number> {
    return 0;
  }

  // Reading jobs

  async getJobData(jobId: string): Promise<Bull.JobJson | undefined> {
    const task = await this.connection.readTask(jobId);
    if (task) return jobOfTask(task, this.connection.clockOffsetMs) as Bull.JobJson;
    this.outcomes.noteMissing(jobId);
    return undefined;
  }

  getState(jobId: string) {
    return getters.readJobState(this.connection, jobId);
  }

  isJobInState(state: string, jobId: string) {
    return getters.isJobInState(this.connection, state, jobId);
  }

  async isFinished(jobId: string, withValue = false) {
    const outcome = await this.outcomes.read(jobId, this.toKey(jobId));
    return withValue ? outcome : outcome[0];
  }

  getJobLogs(jobId: string, start: number, end: number, asc: boolean) {
    return getters.readJobLogs(this.connection, jobId, { start, end, asc });
  }

  getCounts(types: string[], delayedTimestamp?: number) {
    return getters.countJobs(this.connection, types, delayedTimestamp);
  }

  getCountsPerPriority(priorities: number[]) {
    return getters.countJobsPerPriority(this.connection, priorities);
  }

  getRanges(types: string[], start = 0, end = 1, asc = false) {
    const list = (type: string) => getters.listJobIds(this.connection, type, { start, end, asc });
    return Promise.all(types.map(list)) as Promise<[string][]>;
  }

  getMetrics(type: FinishedState, start = 0, end = -1) {
    return readMetrics(this.connection, type, start, end);
  }

  // Settings and limits

  pause(isPaused: boolean) {
    return meta.pauseOrResume(this.connection, isPaused);
  }

  isMaxed() {
    return meta.isMaxed(this.connection);
  }

  setQueueMeta(values: Record<string, string | number>) {
    return meta.changeMeta(this.connection, values);
  }

  removeQueueMetaFields(fields: string[]) {
    const removals = Object.fromEntries(fields.map((field) => [field, undefined]));
    return meta.changeMeta(this.connection, removals);
  }

  getQueueMeta() {
    return meta.readMeta(this.connection);
  }

  async getQueueMetaFields(fields: string[]): Promise<(string | null)[]> {
    const all = await meta.readMeta(this.connection, fields);
    return fields.map((field) => all[field] ?? null);
  }

  async getQueueMetaField(field: string): Promise<string | null> {
    return (await meta.readMeta(this.connection, [field]))[field] ?? null;
  }

  async hasQueueMetaField(field: string): Promise<boolean> {
    return field in (await meta.readMeta(this.connection, [field]));
  }

  setRateLimit(expireTimeMs: number) {
    return meta.setRateLimit(this.connection, expireTimeMs);
  }

  getRateLimitTtl(maxJobs?: number) {
    return meta.readRateLimitTtl(this.connection, maxJobs);
  }

  removeRateLimitKey() {
    return meta.resetRateLimit(this.connection);
  }

  // Deduplication

  getDeduplicationJobId(id: string) {
    return readDeduplicationJobId(this.connection, id);
  }

  deleteDeduplicationKey(id: string) {
    return meta.deleteKey(this.connection, valueKeys.deduplication(id));
  }

  async removeDeduplicationKey(id: string, jobId: string): Promise<number> {
    const key = valueKeys.deduplication(id);
    const conditions = [{ key, value: jobId }];
    const operations = [{ op: "delete", key } as const];
    return (await this.connection.attempt({ conditions, operations })) ? 1 : 0;
  }

  // Job schedulers

  private get hasStrategy(): boolean {
    return this.options.settings?.repeatStrategy !== undefined;
  }

  addJobScheduler(
    id: string,
    nextMillis: number,
    templateData: string,
    templateOptions: Bull.JobsOptions,
    repeat: Bull.RepeatableOptions,
    jobOptions: Bull.JobsOptions,
  ) {
    const input = {
      id,
      nextMillis,
      templateData,
      templateOptions,
      repeat,
      jobOptions,
      hasStrategy: this.hasStrategy,
    };
    return this.schedulerChanges.run(id, () => schedulers.upsertScheduler(this.connection, input));
  }

  updateJobSchedulerNextMillis(
    id: string,
    nextMillis: number,
    _templateData: string,
    jobOptions: Bull.JobsOptions,
    producerId?: string,
  ) {
    const input = { id, nextMillis, jobOptions, hasStrategy: this.hasStrategy };
    return schedulers
      .advanceScheduler(this.connection, input, producerId)
      .catch((error: unknown) => {
        // BullMQ may now drop the job without settling it.
        if (producerId !== undefined) this.locks.delete(producerId);
        throw error;
      });
  }

  /** @returns 0 if the scheduler was removed, and 1 if there was none */
  async removeJobScheduler(id: string): Promise<number> {
    const remove = () => schedulers.removeScheduler(this.connection, id);
    return (await this.schedulerChanges.run(id, remove)) ? 0 : 1;
  }

  async getJobScheduler(id: string): Promise<[string[] | null, string | null]> {
    const scheduler = await schedulers.readScheduler(this.connection, id);
    return scheduler
      ? [Object.entries(scheduler.fields).flat(), `${scheduler.next}`]
      : [null, null];
  }

  async getJobSchedulerData(id: string): Promise<Record<string, string>> {
    return (await schedulers.readScheduler(this.connection, id))?.fields ?? {};
  }

  async isJobScheduler(id: string): Promise<boolean> {
    return (await schedulers.readScheduler(this.connection, id)) !== undefined;
  }

  getJobSchedulersRange(start: number, end: number, asc: boolean) {
    return schedulers.listSchedulers(this.connection, { start, end, asc });
  }

  getJobSchedulersCount(): Promise<number> {
    return schedulers.countSchedulers(this.connection);
  }

  // Events

  async readEvents(id: string, blockTimeout: number): Promise<Bull.StreamReadRaw> {
    const events = await this.events.read(id, blockTimeout);
    return events.length === 0 ? null : [[this.toKey("events"), events]];
  }

  async publishEvent(fields: Record<string, string | number>): Promise<string> {
    const texts = Object.entries(fields).map(([name, value]) => [name, `${value ?? ""}`]);
    const { outputs } = await this.connection.run(publish(Object.fromEntries(texts)));
    return eventIdOf(outputs?.[0]?.cursor ?? "0");
  }

  async trimEvents(keep: number): Promise<number> {
    return (await this.connection.run({ op: "trimEvents", keep })).outputs?.[0]?.count ?? 0;
  }

  // Flows cannot be created, so no job has children.

  async addFlow(): Promise<never> {
    throw flowsUnsupported();
  }

  async moveToWaitingChildren(): Promise<never> {
    throw flowsUnsupported();
  }

  async removeChildDependency(): Promise<boolean> {
    return false;
  }

  async removeUnprocessedChildren(): Promise<void> {
    return;
  }

  async getDependencyCounts(_jobId: string, types: string[]): Promise<number[]> {
    return types.map(() => 0);
  }

  async getDependencies() {
    return { processed: {}, unprocessed: [], failed: [], ignored: {} };
  }

  async getProcessedChildrenValues() {
    return {};
  }

  async getIgnoredChildrenFailures() {
    return {};
  }

  async paginate() {
    return { cursor: "0", items: [], total: 0, jobs: [] };
  }
}

const ignore = () => undefined;
