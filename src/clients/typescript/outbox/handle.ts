/** The handle of a task that a relay has yet to create. */

import { invalidArgument, QuorumQError } from "../errors.ts";
import { callOf } from "../http/api.ts";
import type { CallOptions } from "../http/types/common.ts";
import { abortableSleep, defaultCallTimeoutMs } from "../retry.ts";
import type { SignalSchemas, TaskDefinition } from "../tasks/definition.ts";
import { ClientTaskHandle, type HandleOwner, type TaskHandle } from "../tasks/handle.ts";
import { hasPayload } from "../tasks/sender.ts";

/**
 * A task that was enqueued in a database transaction. Call its methods after the commit: each first
 * waits for `created`. The server assigns the task's id, so store `idempotencyKey` to find it later.
 */
export interface OutboxHandle<
  Result = unknown,
  Payload = unknown,
  Signals extends SignalSchemas = SignalSchemas,
> extends Omit<TaskHandle<Result, Payload, Signals>, "id" | "duplicate" | "outcome" | "cluster"> {
  /**
   * The caller's key, or a generated one. `client.tasks.handle(task, { idempotencyKey })` returns another
   * handle. It is empty for a unique task.
   */
  readonly idempotencyKey: string;
  /**
   * Waits until a relay has created the task, and returns its ordinary handle.
   * @param options.timeoutMs - defaults to 30 s
   * @throws QuorumQError timeout, for example after a rollback; idempotency_conflict; invalid_argument for a unique task
   */
  created(options?: CallOptions): Promise<TaskHandle<Result, Payload, Signals>>;
}

export interface OutboxKey {
  readonly idempotencyKey: string;
  /** The payload of a task with the caller's key, which another task may have taken. */
  readonly payload?: unknown;
}

/** The pause between lookups grows from the first to the second value, in ms. */
const lookupPauseMs = { first: 20, max: 500 };

export class ClientOutboxHandle implements OutboxHandle {
  readonly queue: string;
  readonly idempotencyKey: string;
  readonly #owner: HandleOwner;
  readonly #kind: TaskDefinition | string;
  readonly #payload: unknown;
  #task: TaskHandle | undefined;

  constructor(owner: HandleOwner, kind: TaskDefinition | string, key: OutboxKey) {
    this.queue = typeof kind === "string" ? kind : kind.name;
    this.idempotencyKey = key.idempotencyKey;
    this.#payload = key.payload;
    this.#owner = owner;
    this.#kind = kind;
  }

  /** Plain JavaScript would otherwise store `undefined` as the task's id. */
  get id(): never {
    const advice = "store its idempotencyKey, or await created() after the commit";
    throw invalidArgument(`id: a task that is enqueued in a transaction has none yet; ${advice}`);
  }

  async created(options?: CallOptions): Promise<TaskHandle> {
    const { timeoutMs = defaultCallTimeoutMs, abortSignal } = callOf(options).call;
    if (this.idempotencyKey === "") {
      const reason = "which task holds the key is decided after the commit";
      throw invalidArgument(`uniqueKey: with tx, the task has no handle, because ${reason}`);
    }
    this.#task ??= await this.#owner.calls.wait(abortSignal, (own) => this.find(timeoutMs, own));
    return this.#task;
  }

  private async find(timeoutMs: number, abortSignal: AbortSignal): Promise<TaskHandle> {
    const { queue, idempotencyKey } = this;
    const { clock, timers, testServer } = this.#owner.effects;
    const endMs = clock.monotonicMs() + timeoutMs;
    await testServer?.flushRelays?.();
    for (let pauseMs = lookupPauseMs.first; ; pauseMs = Math.min(2 * pauseMs, lookupPauseMs.max)) {
      const options = { queue, abortSignal, timeoutMs: endMs - clock.monotonicMs() };
      try {
        if (options.timeoutMs < 0) break;
        const task = await this.#owner.tasks.getByIdempotencyKey(idempotencyKey, options);
        const { id, cluster } = task;
        if (this.#payload !== undefined && !hasPayload(task, this.#payload)) {
          const text = `the idempotency key belongs to the task ${id}, which has another payload`;
          throw new QuorumQError("idempotency_conflict", text);
        }
        return new ClientTaskHandle(this.#owner, this.#kind, { id, cluster, duplicate: false });
      } catch (error) {
        if (!(error instanceof QuorumQError && error.code === "not_found")) throw error;
      }
      // The clock of a test server is paused.
      if (testServer || clock.monotonicMs() + 2 * pauseMs > endMs) break;
      await abortableSleep(timers, pauseMs, abortSignal);
    }
    const causes = "its transaction has not committed, no relay is running, or its row was refused";
    throw new QuorumQError("timeout", `the task ${idempotencyKey} does not exist yet: ${causes}`);
  }

  /** Waits for the task, and returns it with the options that apply to the rest of the call. */
  private async start<Options extends CallOptions>(options: Options | undefined) {
    const { timeoutMs, abortSignal } = options ?? {};
    const { clock } = this.#owner.effects;
    const startMs = clock.monotonicMs();
    const task = await this.created({ timeoutMs, abortSignal });
    const leftMs = timeoutMs && Math.max(timeoutMs - (clock.monotonicMs() - startMs), 0);
    return [task, { ...options, timeoutMs: leftMs } as Options] as const;
  }

  async result(options?: CallOptions) {
    const [task, rest] = await this.start(options);
    return task.result(rest);
  }

  async get(options?: CallOptions) {
    const [task, rest] = await this.start(options);
    return task.get(rest);
  }

  async cancel(options?: Parameters<TaskHandle["cancel"]>[0]) {
    const [task, rest] = await this.start(options);
    return task.cancel(rest);
  }

  async signal(...[name, payload, options]: Parameters<TaskHandle["signal"]>) {
    const [task, rest] = await this.start(options);
    return task.signal(name, payload, rest);
  }

  async *events(options?: CallOptions) {
    yield* (await this.start(options))[0].events(options);
  }

  async *output(options?: CallOptions) {
    yield* (await this.start(options))[0].output(options);
  }
}
