/**
 * A client that creates tasks: immediate, delayed, with run ids, and with new, duplicate or
 * conflicting idempotency keys.
 */
import { codeOfNumber } from "../../src/common/base/errors.ts";
import type { TaskFields } from "../../src/common/base/task/fields.ts";
import {
  type BlockKeySource,
  createBlockKeySource,
  formatTaskId,
} from "../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../src/common/base/task/metadata.ts";
import type { QueueSettings } from "../../src/common/base/task/queue-settings.ts";
import type { CreateResults, TaskToCreate } from "../../src/server/router/router.ts";
import { checkCreated, isRejection, isUnknown, type SentTask } from "./checkers/responses.ts";
import type { Environment, Service } from "./environment.ts";
import type { Stream } from "./random.ts";
import { must } from "./violation.ts";

interface Frame {
  readonly tenant: string;
  readonly items: readonly SentTask[];
  readonly runId: Buffer | null;
  /** Retries left after an unknown outcome. */
  retries: number;
}

/** Task options that override the queue's defaults. */
export const taskRules = [
  { startWithinSeconds: 0.3 },
  { startWithinSeconds: 5, maxCrashes: 2 },
  { maxCrashes: 1, leaseSeconds: 1 },
  { backoffPolicy: "fixed", backoffSeconds: 0.2 },
] as const satisfies readonly QueueSettings[];

/** Task keys, and the costs that keyed tasks pick from. */
export const taskKeys = ["ann", "bob", "cid"] as const;
const costs = [undefined, undefined, 2, 5];

const keys = 6;
const dayMs = 86_400_000;

/** Returns whether a payload is that of a keyed task whose create is never repeated, so that it may be removed. */
export function isSentOnce(payload: string): boolean {
  return payload.startsWith("once");
}

export class Producer {
  private readonly env: Environment;
  private readonly random: Stream;
  /** Separate streams, so that these draws do not change the rest of a seed's run. */
  private readonly keyRandom: Stream;
  private readonly webhookRandom: Stream;
  private readonly idRandom: Stream;
  private readonly blockKeys: BlockKeySource;

  constructor(env: Environment, number: number) {
    this.env = env;
    this.keyRandom = env.stream(`keys ${number}`);
    this.webhookRandom = env.stream(`webhooks ${number}`);
    this.idRandom = env.stream(`idempotency keys ${number}`);
    this.random = env.stream(`producer ${number}`);
    this.blockKeys = createBlockKeySource(this.random.source);
  }

  start(): void {
    const { env, random } = this;
    if (env.draining) return;
    const service = env.service(random);
    if (service) this.send(this.frame(service), service);
    env.after(random.around(env.scenario.clientEveryMs), () => this.start());
  }

  private frame(service: Service): Frame {
    const { random } = this;
    const tenant = random.pick(this.env.scenario.tenants);
    if (random.chance(0.2)) return this.blockFrame(tenant, service);
    const items: SentTask[] = [];
    const newKeyShare = this.idRandom.pick([0, 0.5, 1]);
    for (let i = random.pick([1, 1, 2, 3, 9]); i > 0; i--) {
      if (this.retainsTasks && random.chance(0.2)) items.push(this.keyed(tenant));
      else if (this.idRandom.chance(newKeyShare)) items.push(this.withNewKey(service));
      else items.push(this.plain(service));
    }
    const isRepeatable = ({ payload, task }: SentTask) =>
      task.idempotencyKey !== null && !isSentOnce(payload);
    const retries = items.every(isRepeatable) ? 3 : 0;
    return { tenant, items, runId: null, retries };
  }

  /**
   * Whether tasks are retained for the whole run. A create is deduplicated only while its task
   * exists.
   */
  private get retainsTasks(): boolean {
    const { doneRetentionMs, failedRetentionMs } = this.env.scenario.settings;
    return Math.min(doneRetentionMs, failedRetentionMs) > 365 * dayMs;
  }

  private plain(service: Service): SentTask {
    return { payload: this.payload(`p${this.env.nextOp()}`), task: this.task(service) };
  }

  /** Most of these tasks have no rules and the same priority, so that they share blocks. */
  private withNewKey(service: Service): SentTask {
    const idempotencyKey = `once${this.env.nextOp()}`;
    const common = this.idRandom.chance(0.8) && { priority: 0, metadata: null };
    const task = { ...this.task(service), ...common, idempotencyKey };
    return { payload: this.payload(idempotencyKey), task };
  }

  private payload(marker: string): string {
    return `${marker}:${"x".repeat(this.random.between(0, this.env.scenario.payloadBytes))}`;
  }

  private task(service: Service): TaskToCreate {
    const { random, env } = this;
    const now = service.wallMs();
    const timed = random.between(0, 9);
    return {
      queue: random.pick(env.scenario.queues),
      priority: random.pick([0, 0, 0, 5, 9]),
      maxAttempts: random.pick([1, 2, 5]),
      delayMs: timed < 2 ? random.pick([1, 30, 400, 2_500]) : timed === 2 ? dayMs : 0,
      runAtMs: timed === 3 ? Math.max(1, now + random.pick([-1_000, 1, 50, 1_500])) : 0,
      metadata: encodeMetadata({
        ...(random.chance(0.15) && random.pick(taskRules)),
        ...this.keyAndCost(),
        ...(this.webhookRandom.chance(0.3) && { webhook: "http://hooks.example/" }),
      }),
      idempotencyKey: null,
    };
  }

  private keyAndCost(): Pick<TaskFields, "fairnessKey" | "cost"> {
    const { keyRandom } = this;
    if (!keyRandom.chance(0.4)) return {};
    const [key, cost] = [keyRandom.pick(taskKeys), keyRandom.pick(costs)];
    return { fairnessKey: key, ...(cost && { cost }) };
  }

  /**
   * Returns the task that belongs to a random idempotency key or, occasionally, a conflicting one.
   */
  private keyed(tenant: string): SentTask {
    const { random, idRandom, env } = this;
    // Keys are added throughout the run, so that some are first used shortly before each fault.
    const number = random.between(0, keys + Math.floor(env.time.nowUs / 500_000));
    const other = random.chance(0.15);
    const { queues } = env.scenario;
    const queue = idRandom.chance(0.1) ? idRandom.pick(queues) : (queues[0] as string);
    const delayMs = random.pick([0, 0, 100]);
    return {
      payload: `k ${tenant} ${number} ${other ? "other" : "same"}`,
      task: {
        queue,
        priority: number % 3,
        maxAttempts: 3,
        delayMs,
        runAtMs: 0,
        metadata: null,
        idempotencyKey: `key ${number}`,
      },
    };
  }

  private blockFrame(tenant: string, service: Service): Frame {
    const { random, env } = this;
    const id = Buffer.alloc(16);
    this.blockKeys.next(service.wallMs(), id, 0);
    const first = this.task(service);
    const items: SentTask[] = [];
    for (let i = random.between(1, 5); i > 0; i--) {
      const { payload, task } = this.plain(service);
      const { queue, priority, metadata } = first;
      items.push({ payload, task: { ...task, queue, priority, metadata } });
    }
    const fits = items.slice(0, env.scenario.blockTasks);
    return { tenant, items: fits, runId: id, retries: this.retainsTasks ? 3 : 0 };
  }

  private send(frame: Frame, service: Service): void {
    const { env } = this;
    const batch = service.router.createBatch(frame.tenant);
    for (const { payload, task } of frame.items) {
      env.history.willCreate(payload);
      const bytes = Buffer.from(payload);
      batch.add(task, bytes, 0, bytes.length);
    }
    const sentAt = env.oracles.map(({ lastIndex }) => lastIndex);
    const request = env.request(`create ${frame.items[0]?.payload.slice(0, 12)}`, service, () =>
      this.retry(frame),
    );
    batch.send(frame.runId, (results) => {
      request.respond(
        () => this.record(frame, service, results, sentAt),
        () => this.onResponse(frame, results),
      );
    });
  }

  /**
   * Returns the frame for a retry. Tasks without a key or run id become new tasks, so they get new
   * payloads.
   */
  private withNewPayloads(frame: Frame): Frame {
    if (frame.runId) return frame;
    const items = frame.items.map((item) =>
      item.task.idempotencyKey === null
        ? { ...item, payload: this.payload(`p${this.env.nextOp()}`) }
        : item,
    );
    return { ...frame, items };
  }

  /** Resends the frame, if it has retries left. */
  private retry(frame: Frame): void {
    if (frame.retries === 0) return;
    frame.retries--;
    this.sendLater(frame, this.random.around(200));
  }

  /** @param hint - name of the preferred service */
  private sendLater(frame: Frame, ms: number, hint?: string): void {
    const { env, random } = this;
    env.after(ms, () => {
      const service = env.service(random, hint);
      if (service) this.send(frame, service);
      else if (!env.draining) this.sendLater(frame, 300, hint);
    });
  }

  private onResponse(frame: Frame, results: CreateResults): void {
    const { random, env } = this;
    const isRejected = results.codes.every((code) => isRejection(code));
    if (isRejected && !env.draining) {
      // The frame was rejected without effect, so follow the redirect to the leader.
      const hint = results.error(0)?.leader?.leaderId;
      const shouldRetry = hint !== undefined || random.chance(0.5);
      if (shouldRetry)
        this.sendLater(this.withNewPayloads(frame), hint ? 1 : random.around(200), hint);
      return;
    }
    // Occasionally resend a frame that was already acknowledged.
    if (random.chance(0.1)) this.retry(frame);
  }

  private record(
    frame: Frame,
    service: Service,
    results: CreateResults,
    sentAt: readonly number[],
  ): void {
    const { env } = this;
    must(results.count === frame.items.length, "one result per task", results.count);
    const codes = [...results.codes].map((code) => codeOfNumber(code) ?? "ok").join(" ");
    env.trace(`created ${formatTaskId(results.ids)} ${codes}`);
    const done: number[] = [];
    frame.items.forEach((item, i) => {
      const code = results.codes[i] as number;
      if (isUnknown(code)) return;
      if (!isRejection(code)) done.push(i);
      else if (frame.runId === null && item.task.idempotencyKey === null) {
        env.history.createRejected(item.payload);
      }
    });
    if (done.length === 0) return;
    env.acknowledged(service, () => {
      for (const i of done) checkCreated(env, frame, results, i, sentAt);
    });
  }
}
