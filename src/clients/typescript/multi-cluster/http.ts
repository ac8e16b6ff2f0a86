/** The HTTP calls of a multi-cluster client, and a cache of where each task is. */

import type {
  ClaimTaskRequest,
  ResultItemRequest,
  TaskDetailsRecord,
  TaskRecord,
} from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { checkList } from "../check-options.ts";
import { QuorumQError } from "../errors.ts";
import { Api, callOf, inputOf, OpenCalls } from "../http/api.ts";
import type { HttpRequester } from "../http/request.ts";
import type { CallOptions, ReadOptions } from "../http/types/common.ts";
import { type Extensions, noExtensions } from "../middleware.ts";
import { createClusterCalls } from "../namespaces/cluster.ts";
import { createTaskAccess, type TaskAccess } from "../namespaces/task-access.ts";
import type { SettleItemResult } from "../namespaces/workers.ts";
import { createWorkerCalls, type LeaseCalls } from "../namespaces/workers.ts";
import { abortableSleep, backoffMs, defaultCallTimeoutMs, isAmbiguous } from "../retry.ts";
import type { ClientEffects } from "../system.ts";
import type { NamedCluster } from "./selection.ts";

/** The maximum number of round robins. Beyond it, all start again at random positions. */
const rotationsMax = 1_000;

/** Sends each call for a task to the cluster that holds it, and claims from all clusters. */
export class ClusterRouter {
  private readonly members: readonly HttpMember[];
  readonly calls = new OpenCalls();
  readonly tasks: TaskAccess = {
    get: (id, options) => this.getTask(id, options),
    getByIdempotencyKey: (key, options) =>
      this.search((tasks, own) => tasks.getByIdempotencyKey(key, own), options),
    getResult: this.byTask(({ tasks }) => tasks.getResult),
    getLog: this.byTask(({ tasks }) => tasks.getLog),
    getWorker: this.byTask(({ tasks }) => tasks.getWorker),
    cancel: this.byTask(({ tasks }) => tasks.cancel),
    update: async (id, changes, options) =>
      (await this.locate(id, options)).tasks.update(id, changes, options),
    signal: (...args) => this.signal(...args),
    steps: this.byTask(({ tasks }) => tasks.steps),
    getStep: async (id, name, options) =>
      (await this.locate(id, options)).tasks.getStep(id, name, options),
    retry: this.byTask(({ tasks }) => tasks.retry),
    createLink: this.byTask(({ tasks }) => tasks.createLink),
    events: (id, options) => this.events(id, options),
    output: (id, options) => this.output(id, options),
    getOutput: this.byTask(({ tasks }) => tasks.getOutput),
  };
  readonly workers: LeaseCalls = {
    claim: async (options) => (await this.claimMany({ ...options, count: 1 }))[0] ?? null,
    claimMany: (options) => this.claimMany(options),
    heartbeat: this.byTask(({ workers }) => workers.heartbeat),
    complete: this.byTask(({ workers }) => workers.complete),
    fail: this.byTask(({ workers }) => workers.fail),
    nack: this.byTask(({ workers }) => workers.nack),
    abandon: this.byTask(({ workers }) => workers.abandon),
    settleMany: (items, options) => this.settleMany(items, options),
  };
  private readonly effects: ClientEffects;
  private readonly timeoutMs: number;
  /** The cluster of each task that this client has seen, least recently seen first. */
  private readonly locations = new Map<string, HttpMember>();
  /** The position of the round robin over the clusters, for each list of queues that claims have named. */
  private readonly rotations = new Map<string, number>();

  /** @param clusters - by name, a function that takes the second argument of `HttpRequester` */
  constructor(
    clusters: ReadonlyMap<string, (retryMs?: number) => HttpRequester>,
    effects: ClientEffects,
    timeoutMs = defaultCallTimeoutMs,
    extensions = noExtensions,
  ) {
    this.effects = effects;
    this.timeoutMs = timeoutMs;
    this.members = [...clusters].map(
      ([name, create]) => new HttpMember(name, create, extensions, this.calls),
    );
  }

  /** Returns whether the named cluster responds. See `HttpMember.isUp`. */
  async isUp(name: string): Promise<boolean> {
    return this.members.find(({ health }) => health.name === name)?.isUp() ?? false;
  }

  private async getTask(id: string, options: ReadOptions | undefined) {
    const member = this.locations.get(id);
    if (member === undefined) return this.search((tasks, own) => tasks.get(id, own), options);
    return this.remember(member, await member.tasks.get(id, options));
  }

  private async signal(...[task, name, payload, options]: Parameters<TaskAccess["signal"]>) {
    const { timeoutMs, abortSignal: signal } = options ?? {};
    const { id } =
      typeof task === "object"
        ? await this.tasks.getByIdempotencyKey(task?.idempotencyKey, {
            queue: task?.queue,
            timeoutMs,
            abortSignal: signal,
          })
        : { id: task };
    return (await this.locate(id, options)).tasks.signal(id, name, payload, options);
  }

  private async *events(id: string, options: CallOptions | undefined) {
    yield* (await this.locate(id, options)).tasks.events(id, options);
  }

  private async *output(id: string, options: CallOptions | undefined) {
    yield* (await this.locate(id, options)).tasks.output(id, options);
  }

  /** Claims from one cluster, chosen in round robin so that all are drained evenly. */
  private async claimMany(given: Parameters<LeaseCalls["claimMany"]>[0]) {
    const { fields, call } = inputOf("claimTasks", given);
    const options = { ...fields, ...call };
    const { waitSeconds = 0, abortSignal: signal } = options;
    const { clock } = this.effects;
    const waitEndMs = clock.monotonicMs() + waitSeconds * 1000;
    const endMs = this.deadlineOf(options) + waitSeconds * 1000;
    for (;;) {
      const members = this.rotate(
        await this.available(this.members, endMs, signal),
        options.queues,
      );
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

  /** With one round robin for all claims, those for two queues could each keep to one cluster. */
  private rotate(members: readonly HttpMember[], queues: readonly string[] = []): HttpMember[] {
    const { rotations, effects } = this;
    const key = String(queues);
    const rotation = rotations.get(key) ?? Math.floor(effects.random.unit() * members.length);
    if (rotations.size >= rotationsMax) rotations.clear();
    rotations.set(key, rotation + 1);
    const first = rotation % members.length;
    return [...members.slice(first), ...members.slice(0, first)];
  }

  private async settleMany(items: readonly ResultItemRequest[], given: CallOptions | undefined) {
    checkList("items", items);
    const options = callOf(given).call;
    const outcomes = new Array<SettleItemResult>(items.length);
    const byCluster = new Map<HttpMember, number[]>();
    const rejectAll = (indexes: readonly number[]) => (error: unknown) => {
      if (!(error instanceof QuorumQError)) throw error;
      for (const i of indexes)
        outcomes[i] = { kind: "rejected", taskId: items[i]?.taskId ?? "", error };
    };
    const assign = async (id: string, index: number) => {
      const member = await this.locate(id, options);
      byCluster.set(member, [...(byCluster.get(member) ?? []), index]);
    };
    const settle = async ({ workers }: HttpMember, indexes: readonly number[]) => {
      const some = indexes.map((index) => items[index] as ResultItemRequest);
      const results = await workers.settleMany(some, options);
      for (const [i, index] of indexes.entries()) outcomes[index] = results[i] as SettleItemResult;
    };
    await Promise.all(items.map(({ taskId }, i) => assign(taskId, i).catch(rejectAll([i]))));
    await Promise.all([...byCluster].map(([one, all]) => settle(one, all).catch(rejectAll(all))));
    return outcomes;
  }

  /** Wraps a call for one task, so that it goes to the cluster that holds the task. */
  private byTask<Rest extends [options?: CallOptions | undefined], Result>(
    select: (member: HttpMember) => (id: string, ...rest: Rest) => Promise<Result>,
  ) {
    return async (id: string, ...rest: Rest) => select(await this.locate(id, rest[0]))(id, ...rest);
  }

  private deadlineOf({ timeoutMs }: CallOptions): number {
    return this.effects.clock.monotonicMs() + (timeoutMs ?? this.timeoutMs);
  }

  /**
   * Returns the responsive clusters. Waits while there is none.
   * @throws QuorumQError timeout, or the signal's reason
   */
  private async available(among: readonly HttpMember[], endMs: number, signal?: AbortSignal) {
    const { clock, timers, random } = this.effects;
    for (let round = 0; among.length > 0; round++) {
      const states = await Promise.all(among.map((member) => member.isUp()));
      const up = among.filter((_, i) => states[i]);
      if (up.length > 0) return up;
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
  private async claimAt(member: HttpMember, options: ClaimTaskRequest & CallOptions) {
    try {
      const tasks = await member.track(member.claimMany(options));
      return tasks.map((task) => this.remember(member, task));
    } catch (error) {
      if (error instanceof QuorumQError && error.code === "timeout") return null;
      throw error;
    }
  }

  /** Long-polls all of these clusters until one returns tasks. */
  private async claimAnywhere(
    members: readonly HttpMember[],
    options: ClaimTaskRequest & CallOptions,
  ) {
    const { stop, signal } = stoppable(options);
    const polls = members.map(async (member) => {
      const tasks = await this.claimAt(member, { ...options, abortSignal: signal });
      if (!tasks?.length) throw new Error("no work");
      return tasks;
    });
    const first = await Promise.any(polls).catch(() => []);
    // Nodes grant nothing to an aborted claim. Tasks that arrived at the same time are returned;
    // if that fails, their leases expire.
    stop.abort();
    options.abortSignal?.throwIfAborted();
    for (const poll of polls) {
      const surplus = poll.then((tasks) => (tasks === first ? [] : tasks));
      surplus
        .then((tasks) =>
          Promise.all(tasks.map(({ id, leaseToken }) => this.workers.abandon(id, { leaseToken }))),
        )
        .catch(() => undefined);
    }
    return first;
  }

  private async locate(id: string, options: CallOptions | undefined) {
    const { timeoutMs, abortSignal: signal } = options ?? {};
    if (!this.locations.has(id)) await this.getTask(id, { timeoutMs, abortSignal: signal });
    return this.locations.get(id) as HttpMember;
  }

  /** Queries all clusters in parallel. @throws QuorumQError not_found if all of them report it */
  private async search(
    read: (tasks: TaskAccess, options: ReadOptions) => Promise<TaskDetailsRecord>,
    options: ReadOptions | undefined,
  ): Promise<TaskDetailsRecord> {
    const { fields, call } = inputOf("getTask", options);
    const { stop, signal } = stoppable(call);
    const own = { ...fields, ...call, abortSignal: signal };
    const reads = this.members.map(async (one) => this.remember(one, await read(one.tasks, own)));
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
function stoppable({ abortSignal: signal }: CallOptions) {
  const stop = new AbortController();
  const abort = () => stop.abort(signal?.reason);
  if (signal?.aborted) abort();
  else signal?.addEventListener("abort", abort);
  stop.signal.addEventListener("abort", () => signal?.removeEventListener("abort", abort));
  return { stop, signal: stop.signal };
}

/** One cluster of a multi-cluster client, and whether it responds. */
class HttpMember implements NamedCluster {
  readonly health: NamedCluster["health"];
  /** For calls that only this cluster can serve. They are retried until their deadline. */
  readonly tasks: TaskAccess;
  readonly workers: LeaseCalls;
  /** For calls that can fail over. They fail early with `timeout` if they had no effect. */
  private readonly failFast: Api;
  readonly claimMany: LeaseCalls["claimMany"];
  private readonly clock: ClientEffects["clock"];
  /** When the cluster was last probed or last finished a call, in monotonic ms. */
  private checkedMs = Number.NEGATIVE_INFINITY;
  private lastCheck: Promise<boolean> = Promise.resolve(true);
  private isDown = false;

  constructor(
    name: string,
    create: (retryMs?: number) => HttpRequester,
    extensions: Extensions,
    calls: OpenCalls,
  ) {
    this.health = { name };
    const api = new Api(create(), extensions, calls);
    this.failFast = new Api(create(constants.clientFailoverMs), extensions, calls);
    this.clock = api.http.clock;
    this.tasks = createTaskAccess(api);
    this.workers = createWorkerCalls(api);
    this.claimMany = createWorkerCalls(this.failFast).claimMany;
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
    const { getReadiness } = createClusterCalls(this.failFast);
    const probes = this.failFast.http.endpoints.map(async (url) => {
      const isReady = await getReadiness({ url, timeoutMs: constants.clientProbeMs }).then(
        (report) => report.isReady,
        // A proxy may respond in place of the nodes, so any error but "unavailable" counts as up.
        ({ code }) => code !== "timeout" && code !== "draining" && code !== "unknown_outcome",
      );
      if (!isReady) throw new Error(url);
      return true;
    });
    this.isDown = !(await Promise.any(probes).catch(() => false));
    return !this.isDown;
  }
}
