/** A multi-cluster HTTP client: one client per cluster, and a cache of where each task is. */
import { constants } from "../../base/constants/index.ts";
import { QuorumQError } from "../errors.ts";
import { createHttpCalls } from "../http/calls.ts";
import { parseUrls } from "../http/send.ts";
import type * as Http from "../http/types/client.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { TaskRecord } from "../http/types/records.ts";
import type { CreateItem, CreateOptions, ReadOptions } from "../http/types/tasks.ts";
import type { ClaimOptions, ResultBatchItem, SettleOutcome } from "../http/types/work.ts";
import { abortableSleep, backoffMs, defaultCallTimeoutMs, isAmbiguous } from "../retry.ts";
import { type ClientEffects, createClientEffects } from "../system.ts";
import { connectionsOf } from "./clusters.ts";
import { homeKeyOf, onlyCreated, placeTasks } from "./placement.ts";
import type { NamedCluster } from "./selection.ts";

export class MultiClusterHttpClient implements Http.HttpClustersClient {
  readonly clusters: ReadonlyMap<string, Http.HttpClient>;
  readonly getTaskWorker = this.byTask((http) => http.getTaskWorker);
  readonly getTaskLog = this.byTask((http) => http.getTaskLog);
  readonly getResult = this.byTask((http) => http.getResult);
  readonly cancel = this.byTask((http) => http.cancel);
  readonly heartbeat = this.byTask((http) => http.heartbeat);
  readonly abandon = this.byTask((http) => http.abandon);
  readonly nack = this.byTask((http) => http.nack);
  readonly complete = this.byTask((http) => http.complete);
  readonly fail = this.byTask((http) => http.fail);
  private readonly effects: ClientEffects;
  private readonly members: readonly HttpMember[];
  private readonly timeoutMs: number;
  /** The cluster of each task that this client has seen, least recently seen first. */
  private readonly locations = new Map<string, HttpMember>();
  private rotation: number;

  constructor(options: Http.HttpClustersOptions) {
    this.effects = options.effects ?? createClientEffects();
    this.timeoutMs = options.timeoutMs ?? defaultCallTimeoutMs;
    const connections = [...connectionsOf(options)];
    this.members = connections.map(([name, own]) => new HttpMember(name, own, this.effects));
    this.clusters = new Map(this.members.map(({ health, http }) => [health.name, http]));
    this.rotation = Math.floor(this.effects.random.unit() * this.members.length);
  }

  async create(queue: string, payload: unknown, options: CreateOptions = {}) {
    const { timeoutMs, signal, ...task } = options;
    const items = [{ ...task, queue, payload }];
    return onlyCreated(await this.createBatch(items, { timeoutMs, signal })).task;
  }

  createBatch(items: readonly CreateItem[], { signal, ...options }: CallOptions = {}) {
    const endMs = this.deadlineOf(options);
    return placeTasks({
      members: this.members,
      clock: this.effects.clock,
      endMs,
      items,
      keyOf: (item) => homeKeyOf(item),
      choose: async (among) => (await this.available(among, endMs, signal))[0],
      send: async (member, some, timeoutMs, isKeyed) => {
        const http = isKeyed ? member.http : member.failFast;
        const outcomes = await member.track(http.createBatch(some, { timeoutMs, signal }));
        return outcomes.map((one) =>
          one.kind === "created" ? { ...one, task: this.remember(member, one.task) } : one,
        );
      },
    });
  }

  async getTask(id: string, options: ReadOptions = {}) {
    const member = this.locations.get(id);
    if (member === undefined) return this.search((http, own) => http.getTask(id, own), options);
    return this.remember(member, await member.http.getTask(id, options));
  }

  getTaskByKey(key: string, options: ReadOptions = {}) {
    return this.search((http, own) => http.getTaskByKey(key, own), options);
  }

  async claim(options?: ClaimOptions) {
    return (await this.claimBatch({ ...options, count: 1 }))[0] ?? null;
  }

  /** Claims from one cluster, chosen in round robin so that all are drained evenly. */
  async claimBatch(options: ClaimOptions & { readonly count?: number } = {}) {
    const { waitSeconds = 0, signal } = options;
    const { clock } = this.effects;
    const waitEndMs = clock.monotonicMs() + waitSeconds * 1000;
    const endMs = this.deadlineOf(options) + waitSeconds * 1000;
    for (;;) {
      const members = await this.available(this.members, endMs, signal);
      let hasResponse = false;
      for (const member of members) {
        const tasks = await this.claimAt(member, { ...options, waitSeconds: 0 });
        if (tasks !== null && tasks.length > 0) return tasks;
        hasResponse ||= tasks !== null;
      }
      let seconds = Math.ceil((waitEndMs - clock.monotonicMs()) / 1000);
      if (!hasResponse) continue;
      if (seconds < 1) return [];
      const isAnyDown = members.length < this.members.length;
      if (isAnyDown) seconds = Math.min(seconds, constants.clientFailbackSeconds);
      const tasks = await this.claimAnywhere(members, { ...options, waitSeconds: seconds });
      if (tasks.length > 0) return tasks;
    }
  }

  async resultBatch(items: readonly ResultBatchItem[], options: CallOptions = {}) {
    const outcomes = new Array<SettleOutcome>(items.length);
    const byCluster = new Map<Http.HttpClient, number[]>();
    const rejectAll = (indexes: readonly number[]) => (error: unknown) => {
      if (!(error instanceof QuorumQError)) throw error;
      for (const i of indexes)
        outcomes[i] = { kind: "refused", taskId: items[i]?.taskId ?? "", error };
    };
    const assign = async (id: string, index: number) => {
      const http = await this.locate(id, options);
      byCluster.set(http, [...(byCluster.get(http) ?? []), index]);
    };
    const settle = async (http: Http.HttpClient, indexes: readonly number[]) => {
      const some = indexes.map((index) => items[index] as ResultBatchItem);
      const results = await http.resultBatch(some, options);
      for (const [i, index] of indexes.entries()) outcomes[index] = results[i] as SettleOutcome;
    };
    await Promise.all(items.map(({ taskId }, i) => assign(taskId, i).catch(rejectAll([i]))));
    await Promise.all([...byCluster].map(([http, all]) => settle(http, all).catch(rejectAll(all))));
    return outcomes;
  }

  /** Wraps a call for one task, so that it goes to the cluster that holds the task. */
  private byTask<Rest extends [options?: CallOptions | undefined], Result>(
    callOf: (http: Http.HttpClient) => (id: string, ...rest: Rest) => Promise<Result>,
  ) {
    return async (id: string, ...rest: Rest) => callOf(await this.locate(id, rest[0]))(id, ...rest);
  }

  private deadlineOf({ timeoutMs = this.timeoutMs }: CallOptions): number {
    return this.effects.clock.monotonicMs() + timeoutMs;
  }

  /**
   * Returns the responsive clusters, rotated by one on each call. Waits while there is none.
   * @throws QuorumQError timeout, or the signal's reason
   */
  private async available(among: readonly HttpMember[], endMs: number, signal?: AbortSignal) {
    const { clock, timers, random } = this.effects;
    for (let round = 0; among.length > 0; round++) {
      const states = await Promise.all(among.map((member) => member.isUp()));
      const up = among.filter((_, i) => states[i]);
      if (up.length > 0) {
        const first = this.rotation++ % up.length;
        return [...up.slice(first), ...up.slice(0, first)];
      }
      const pauseMs = backoffMs(Math.min(round, 2), random);
      if (clock.monotonicMs() + pauseMs >= endMs) {
        const names = among.map(({ health }) => health.name).join(", ");
        throw new QuorumQError("timeout", `no response in time from the clusters ${names}`);
      }
      await abortableSleep(timers, pauseMs, signal);
    }
    return [];
  }

  /** Returns null if the cluster did not respond. */
  private async claimAt(member: HttpMember, options: ClaimOptions) {
    try {
      const tasks = await member.track(member.failFast.claimBatch(options));
      return tasks.map((task) => this.remember(member, task));
    } catch (error) {
      if (error instanceof QuorumQError && error.code === "timeout") return null;
      throw error;
    }
  }

  /** Long-polls all of these clusters until one returns tasks. */
  private async claimAnywhere(members: readonly HttpMember[], options: ClaimOptions) {
    const { stop, signal } = stoppable(options);
    const polls = members.map(async (member) => {
      const tasks = await this.claimAt(member, { ...options, signal });
      if (!tasks?.length) throw new Error("no work");
      return tasks;
    });
    const first = await Promise.any(polls).catch(() => []);
    // Nodes grant nothing to an aborted claim. Tasks that arrived at the same time are returned;
    // if that fails, their leases expire.
    stop.abort();
    options.signal?.throwIfAborted();
    for (const poll of polls) {
      const surplus = poll.then((tasks) => (tasks === first ? [] : tasks));
      surplus
        .then((tasks) =>
          Promise.all(tasks.map(({ id, leaseToken }) => this.abandon(id, { leaseToken }))),
        )
        .catch(() => undefined);
    }
    return first;
  }

  private async locate(id: string, { timeoutMs, signal }: CallOptions = {}) {
    if (!this.locations.has(id)) await this.getTask(id, { timeoutMs, signal });
    return (this.locations.get(id) as HttpMember).http;
  }

  /** Queries all clusters in parallel. @throws QuorumQError not_found if all of them report it */
  private async search(
    read: (http: Http.HttpClient, options: ReadOptions) => Promise<TaskRecord>,
    options: ReadOptions,
  ): Promise<TaskRecord> {
    const { stop, signal } = stoppable(options);
    const own = { ...options, signal };
    const reads = this.members.map(async (one) => this.remember(one, await read(one.http, own)));
    try {
      return await Promise.any(reads);
    } catch (thrown) {
      const errors: readonly QuorumQError[] = (thrown as AggregateError).errors;
      // A cluster that did not respond may have the task.
      throw errors.find(({ code }) => code !== "not_found") ?? errors[0];
    } finally {
      stop.abort();
    }
  }

  /** Records a task's cluster, and returns the task with its `cluster` set. */
  private remember<T extends TaskRecord>(member: HttpMember, task: T): T {
    this.locations.delete(task.id);
    this.locations.set(task.id, member);
    if (this.locations.size > constants.clientTaskLocations) {
      this.locations.delete(this.locations.keys().next().value ?? "");
    }
    return { ...task, cluster: member.health.name };
  }
}

/** Returns a signal that is aborted by either the caller's signal or `stop`. */
function stoppable({ signal }: CallOptions) {
  const stop = new AbortController();
  return { stop, signal: AbortSignal.any(signal ? [signal, stop.signal] : [stop.signal]) };
}

/** One cluster of a multi-cluster client, and whether it responds. */
class HttpMember implements NamedCluster {
  readonly health: NamedCluster["health"];
  /** For calls that only this cluster can serve. They are retried until their deadline. */
  readonly http: Http.HttpClient;
  /** For calls that can fail over. They fail early with `timeout` if they had no effect. */
  readonly failFast: Http.HttpClient;
  private readonly clock: ClientEffects["clock"];
  private readonly endpoints: readonly string[];
  /** When the cluster was last probed or last finished a call, in monotonic ms. */
  private checkedMs = Number.NEGATIVE_INFINITY;
  private lastCheck: Promise<boolean> = Promise.resolve(true);
  private isDown = false;

  constructor(name: string, options: Http.HttpClientOptions, effects: ClientEffects) {
    this.health = { name };
    this.clock = effects.clock;
    this.endpoints = parseUrls(options.endpoints);
    this.http = createHttpCalls({ ...options, effects });
    this.failFast = createHttpCalls({ ...options, effects }, constants.clientFailoverMs);
  }

  /**
   * Returns whether calls may go to this cluster. A call sent to a hung cluster has an unknown
   * outcome and cannot fail over, so the cluster is probed first. One that is known to be down is
   * probed in the background, so that no call waits for it.
   */
  isUp(): Promise<boolean> {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.checkedMs >= constants.clientFailoverMs) {
      this.checkedMs = nowMs;
      this.lastCheck = this.probe();
    }
    return this.isDown ? Promise.resolve(false) : this.lastCheck;
  }

  /** Awaits a call and records whether the cluster responded. */
  async track<T>(call: Promise<T>): Promise<T> {
    try {
      const result = await call;
      this.record(true);
      return result;
    } catch (error) {
      if (error instanceof QuorumQError) this.record(!isAmbiguous(error.code));
      throw error;
    }
  }

  private record(isUp: boolean): void {
    this.checkedMs = this.clock.monotonicMs();
    this.isDown = !isUp;
    this.lastCheck = Promise.resolve(isUp);
  }

  private async probe(): Promise<boolean> {
    const probes = this.endpoints.map(async (endpoint) => {
      const isReady = await this.http.ready({ endpoint, timeoutMs: constants.clientProbeMs }).then(
        (report) => report.isReady,
        // A proxy may respond in place of the nodes, so any error but "unavailable" counts as up.
        ({ code }) => code !== "timeout" && code !== "draining" && code !== "unknown_outcome",
      );
      if (!isReady) throw new Error(endpoint);
      return true;
    });
    this.isDown = !(await Promise.any(probes).catch(() => false));
    return !this.isDown;
  }
}
