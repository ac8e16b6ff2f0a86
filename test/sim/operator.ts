/**
 * The admin client: cancels, reads, retries and purges tasks, and pauses and resumes queues. In
 * the drain phase it cancels tasks with long delays and resumes paused queues.
 */

import { errorCodes, QueueError } from "../../src/common/base/errors.ts";
import type { LimitRule } from "../../src/common/base/limit-rules.ts";
import { formatTaskId } from "../../src/common/base/task/id.ts";
import type { QueueSettings } from "../../src/common/base/task/queue-settings.ts";
import { taskState } from "../../src/engine/queue/state/block.ts";
import type { TaskView } from "../../src/server/router/router.ts";
import type { ModelTask } from "../unit/engine/queue/model/model.ts";
import { formatView, isRejection } from "./checkers/responses.ts";
import { formatName, type ShardOracle, type Watch } from "./checkers/shard-oracle.ts";
import type { Environment, Service } from "./environment.ts";
import { isSentOnce, taskKeys, taskRules } from "./producer.ts";
import type { Stream } from "./random.ts";
import { must } from "./violation.ts";

/**
 * The drain phase cancels tasks that are due further ahead than this, in ms. Also the wait allowed
 * for an admin request.
 */
const timeoutMs = 20_000;
const limitRules: readonly LimitRule[] = [
  { concurrency: 1 },
  { concurrency: 4 },
  { rate: 10 },
  { rate: 4, periodSeconds: 0.5, burst: 2 },
  { concurrency: 6, rate: 30, burst: 5 },
];
const breakers: readonly QueueSettings[] = [
  {},
  { breakerFailures: 2, breakerSeconds: 0.3 },
  { keyBreakerFailures: 1, breakerSeconds: 1 },
];
const neverAborted = new AbortController().signal;

export class Operator {
  private readonly env: Environment;
  private readonly random: Stream;
  /** Separate streams, so that these draws do not change the rest of a seed's run. */
  private readonly limitRandom: Stream;
  private readonly breakerRandom: Stream;
  private readonly priorityRandom: Stream;
  private readonly blockRandom: Stream;

  constructor(env: Environment) {
    this.env = env;
    this.random = env.stream("operator");
    this.limitRandom = env.stream("limits");
    this.breakerRandom = env.stream("breakers");
    this.priorityRandom = env.stream("priorities");
    this.blockRandom = env.stream("purged blocks");
  }

  start(): void {
    const { env, random } = this;
    const service = env.service(random);
    if (service && env.draining) this.clear(service);
    else if (service) {
      this.act(service);
      if (env.scenario.actions && this.limitRandom.chance(0.3)) this.setLimit(service);
      if (env.scenario.actions && this.priorityRandom.chance(0.3)) this.setPriority(service);
      if (env.scenario.actions && this.blockRandom.chance(0.2)) this.purgeGrownBlock(service);
    }
    env.after(random.around(2 * env.scenario.clientEveryMs), () => this.start());
  }

  private act(service: Service): void {
    const { random, env } = this;
    const oracle = random.pick(env.oracles);
    const act = random.between(0, env.scenario.actions ? 12 : 9);
    if (act === 12) {
      this.pause(service);
      return;
    }
    const task = pickTask(oracle, random);
    if (!task) return;
    if (act < 2) this.cancel(service, oracle, task);
    else if (act < 10) this.read(service, oracle, task, act < 4);
    else if (act === 10) this.retry(service, oracle, task);
    else this.purge(service, oracle, [task]);
  }

  private clear(service: Service): void {
    for (const oracle of this.env.oracles) {
      for (const { tenant, name, paused, settings } of oracle.model.queues) {
        if (paused) this.setPaused(service, tenant, name, { paused: false, forMs: 0 });
        if (settings?.limits) this.setQueue(service, tenant, name, {});
      }
      for (const task of oracle.pending()) {
        const waits = task.state === taskState.delayed;
        if (waits && task.due > oracle.model.now + timeoutMs) this.cancel(service, oracle, task);
      }
    }
  }

  private cancel(service: Service, oracle: ShardOracle, task: ModelTask): void {
    const { env } = this;
    const sentAt = oracle.lastIndex;
    const { name } = task;
    const request = env.request("cancel", service, () => undefined);
    env.history.willCancel(formatTaskId(oracle.idOf(name)));
    const checkLogged = (code: number) => {
      const list = oracle.cancels.get(formatName(name)) ?? [];
      const found = list.some(({ index, outcome }) => index > sentAt && outcome === code);
      must(found, "a cancel response matches the log", code);
    };
    service.router.cancel(task.block.queue.tenant, oracle.idOf(name)).then(
      (view) => {
        const record = () => {
          checkLogged(0);
          must(view.state === "canceled", "a canceled task has the state canceled", view.state);
          env.history.canceled(view.id);
        };
        request.respond(() => env.acknowledged(service, record), ignore);
      },
      (error: unknown) => {
        const record = () => {
          env.trace(`cancel ${String(error)}`);
          must(error instanceof QueueError, "a cancel fails only with a QueueError", String(error));
          if (error.code === "already_settled") env.acknowledged(service, () => checkLogged(17));
        };
        request.respond(record, ignore);
      },
    );
  }

  /** Reads a task. The response must match a state that the task had after the request was sent. */
  private read(service: Service, oracle: ShardOracle, task: ModelTask, withResult: boolean): void {
    const { env, random } = this;
    const { name } = task;
    const watch = service.isUpToDate(oracle) ? oracle.watch(name) : null;
    const waitMs = random.pick([0, 200, 2_000]);
    const done = () => {
      if (watch) oracle.unwatch(watch);
    };
    const request = env.request("read", service, done, waitMs);
    const id = oracle.idOf(name);
    const { tenant } = task.block.queue;
    const reading = withResult
      ? service.router
          .result(tenant, id, { waitMs, consistency: "linearizable" })
          .then((response) => response.task)
      : service.router.task(tenant, id, "linearizable");
    reading.then(
      (view) => {
        const stored = oracle.payloads.get(formatName(name));
        const record = () => {
          must(view.payload.toString() === stored, "a read returns the stored payload", view.id);
          this.checkRead(watch, view);
        };
        request.respond(() => env.acknowledged(service, record), done);
      },
      (error: unknown) => {
        const record = () => {
          must(error instanceof QueueError, "a read fails only with a QueueError", String(error));
          if (error.code === "not_found") this.checkRead(watch, null);
        };
        request.respond(() => env.acknowledged(service, record), done);
      },
    );
  }

  private checkRead(watch: Watch | null, view: TaskView | null): void {
    if (!watch || !this.env.scenario.isDurable) return;
    const got = view ? formatView(view) : "none";
    must(
      watch.texts.includes(got),
      "a read returns a recent state of the task",
      got,
      ...watch.texts,
    );
  }

  private retry(service: Service, oracle: ShardOracle, task: ModelTask): void {
    const { tenant, name } = task.block.queue;
    const limit = this.random.pick([1, 1_000]);
    const states = this.random.pick([["failed"], ["failed", "expired"], ["canceled"]] as const);
    const ids = this.random.chance(0.3) ? [oracle.idOf(task.name)] : null;
    const choice = { ids, states, limit, signal: neverAborted };
    this.send("retry", service, service.admin.retry(tenant, name, choice), ({ count }) => {
      must(count <= limit, "a retry respects its limit", count, limit);
    });
  }

  /** @param tasks - of one block */
  private purge(service: Service, oracle: ShardOracle, tasks: readonly ModelTask[]): void {
    // If its create is repeated, a purged task is created again under the same id, as a new task.
    const mayGo = ({ block, name }: ModelTask) =>
      !block.isRepeatable || isSentOnce(oracle.payloads.get(formatName(name)) ?? "");
    const queue = tasks[0]?.block.queue;
    if (!queue || !tasks.every(mayGo)) return;
    const ids = tasks.map(({ name }) => oracle.idOf(name));
    const choice = { ids, states: null, limit: 1_000, signal: neverAborted };
    this.send("purge", service, service.admin.purge(queue.tenant, queue.name, choice), (count) => {
      const areGone = tasks.every(({ name }) => oracle.task(name) === undefined);
      must(count <= tasks.length && areGone, "a purged task is gone", count);
    });
  }

  /** Purges the block that a keyed task has joined last, usually before a checkpoint has seen it grow. */
  private purgeGrownBlock(service: Service): void {
    const oracle = this.blockRandom.pick(this.env.oracles);
    const grownAt = ({ tasks, createdAt }: ModelTask["block"]) => {
      const last = tasks.at(-1)?.createdAt ?? 0;
      return last > createdAt ? last : 0;
    };
    const grown = [...oracle.model.blocks.values()].filter((block) => grownAt(block) > 0);
    const [newest] = grown.sort((a, b) => grownAt(b) - grownAt(a));
    const live = newest?.tasks.filter(({ state }) => state !== taskState.removed) ?? [];
    this.purge(service, oracle, live);
  }

  private setPriority(service: Service): void {
    const random = this.priorityRandom;
    const oracle = random.pick(this.env.oracles);
    const task = pickTask(oracle, random);
    if (!task) return;
    const { tenant, name } = task.block.queue;
    const filter = { queue: name, states: null, tag: null, more: {}, allowed: null };
    const action = { kind: "priority", priority: random.pick([0, 4, 9]) } as const;
    const step = { action, filter, ids: [oracle.idOf(task.name)], after: null, limit: 1 };
    this.send("priority", service, service.many.change(tenant, step), ({ changed }) => {
      must(changed <= 1, "a priority change affects at most one task", changed);
    });
  }

  private pause(service: Service): void {
    const { random, env } = this;
    const { tenants, queues } = env.scenario;
    if (random.chance(0.5)) {
      this.setQueue(service, random.pick(tenants), random.pick(queues));
      return;
    }
    const paused = random.chance(0.4);
    const forMs = paused ? random.pick([0, 300, 5_000]) : 0;
    this.setPaused(service, random.pick(tenants), random.pick(queues), { paused, forMs });
  }

  /** Updates a limit, one of its keys, or the limits of a queue. */
  private setLimit(service: Service): void {
    const { limitRandom: random, env } = this;
    const tenant = random.pick(env.scenario.tenants);
    const name = random.pick(["api", "gpu"]);
    const rule = random.pick(limitRules);
    const what = random.between(0, 3);
    if (what === 0) {
      const limits = random.pick([["api"], ["api", "gpu"], ["gpu"]]);
      const settings = { limits, ...this.breakerRandom.pick(breakers) };
      this.setQueue(service, tenant, random.pick(env.scenario.queues), settings);
      return;
    }
    const settings = random.chance(0.5)
      ? { perKey: rule }
      : { ...rule, perKey: { concurrency: 2 } };
    const promise =
      what === 1
        ? service.limits.setKey(tenant, name, random.pick(taskKeys), rule, random.pick([0, 900]))
        : service.limits.set(tenant, name, settings);
    this.send<unknown>("limit", service, promise, ignore);
  }

  private setQueue(
    service: Service,
    tenant: string,
    queue: string,
    override: QueueSettings | null = null,
  ): void {
    const { random } = this;
    const settings = override ?? (random.chance(0.4) ? {} : random.pick(taskRules));
    const promise = service.admin.setQueue(tenant, queue, settings);
    this.send("setting of a queue", service, promise, ignore);
  }

  private setPaused(
    service: Service,
    tenant: string,
    queue: string,
    { paused, forMs }: { readonly paused: boolean; readonly forMs: number },
  ): void {
    this.send("pause", service, service.admin.pause(tenant, queue, paused, forMs), (isPaused) => {
      must(isPaused === paused, "a pause response matches the request", tenant, queue, isPaused);
    });
  }

  /** Sends a request whose response is not compared with the log. */
  private send<T>(
    what: string,
    service: Service,
    promise: Promise<T>,
    done: (value: T) => void,
  ): void {
    const { env } = this;
    const request = env.request(what, service, () => undefined, timeoutMs);
    promise.then(
      (value) => request.respond(() => env.acknowledged(service, () => done(value)), ignore),
      (error: unknown) => {
        const record = () => {
          const isQueueError = error instanceof QueueError;
          must(isQueueError, `${what} fails only with an expected error`, String(error));
          const isExpected =
            isRejection(errorCodes[error.code].number) ||
            error.code === "unknown_outcome" ||
            // The limit has not been created yet.
            (what === "limit" && error.code === "not_found");
          must(isExpected, `${what} fails only with an expected error`, error.code);
        };
        request.respond(record, ignore);
      },
    );
  }
}

function ignore(): void {
  // The operator continues regardless of the response.
}

function pickTask(oracle: ShardOracle, random: Stream): ModelTask | undefined {
  const blocks = [...oracle.model.blocks.values()];
  if (blocks.length === 0) return undefined;
  // Prefer recent tasks, which are more likely to be unfinished.
  const candidates = random.chance(0.7) ? blocks.slice(-10) : blocks;
  const live = random.pick(candidates).tasks.filter(({ state }) => state !== taskState.removed);
  return live.length > 0 ? random.pick(live) : undefined;
}
