/** The handle through which a producer follows one task. */

import type {
  CancelTaskRequest,
  SignalSentRecord,
  TaskDetailsRecord,
  TaskRecord,
} from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { OutputChunk } from "../../../common/base/task/output.ts";
import type { UniqueOutcome } from "../../../common/base/task/unique.ts";
import { invalidArgument, QuorumQError, TaskFailedError } from "../errors.ts";
import { base64Bytes } from "../host.ts";
import { callOf, type OpenCalls } from "../http/api.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { Extensions } from "../middleware.ts";
import type { SignalOptions, TaskAccess, TaskUpdate } from "../namespaces/task-access.ts";
import type { Enqueued } from "../producer/create-call.ts";
import { orAborted } from "../retry.ts";
import type { ClientEffects } from "../system.ts";
import { isEnvelope, missingKeyError } from "../values/codec.ts";
import { EncodedPayload, valueJson } from "../values/encoding.ts";
import { nothingFilled, storedFormOf } from "../values/stored-form.ts";
import type { SignalArguments, SignalSchemas, TaskDefinition } from "./definition.ts";
import { isThenable, parseWith } from "./validate.ts";

/** A task record whose payload has a known type. */
export interface TaskRecordOf<Payload> extends TaskRecord {
  /** The payload as it is stored: an input of its schema, with the defaults filled in. */
  readonly payload: Payload;
}

/** A task that exists on the server. Only its `id` is needed to get another handle. */
export interface TaskHandle<
  Result = unknown,
  Payload = unknown,
  Signals extends SignalSchemas = SignalSchemas,
> {
  readonly id: string;
  readonly queue: string;
  /** True if the task already existed: under its idempotency key, or as the unique key's holder. */
  readonly duplicate: boolean;
  /** What `enqueue` did, if it had a `uniqueKey`. */
  readonly outcome: UniqueOutcome | undefined;
  /** The name of the cluster that holds the task, if the client enqueued it on one of several. */
  readonly cluster: string | undefined;
  /**
   * Waits until the task has finished, across retries, and returns its result.
   * @param options.timeoutMs - limits the whole wait, also during an outage; by default there is no
   *   limit
   * @throws TaskFailedError if the task finishes without completing
   * @throws QuorumQError timeout, not_found once its retention has ended, closed, or
   *   invalid_argument if the result does not match the schema
   */
  result(options?: CallOptions): Promise<Result>;
  /** Returns the task's current state. @throws QuorumQError, such as not_found */
  get(options?: CallOptions): Promise<TaskRecordOf<Payload> & TaskDetailsRecord>;
  /** Cancels the task. See `client.tasks.cancel`. @throws QuorumQError, such as already_settled */
  cancel(options?: CancelTaskRequest & CallOptions): Promise<TaskRecordOf<Payload>>;
  /**
   * Sends a signal, which ends a `step.waitFor` of the task. See `client.tasks.signal`.
   * @throws QuorumQError invalid_argument if the definition declares signals and does not allow this
   *   one; already_settled
   */
  signal(...signal: SignalArguments<Signals, SignalOptions>): Promise<SignalSentRecord>;
  /** Yields the task's state and progress now and after each change, until it has finished. */
  events(options?: CallOptions): AsyncIterable<TaskUpdate>;
  /** Yields the task's output from its start, until the task has finished in any state. */
  output(options?: CallOptions): AsyncIterable<OutputChunk>;
}

/** What a handle needs of its client. */
export interface HandleOwner {
  readonly tasks: TaskAccess;
  readonly calls: OpenCalls;
  readonly extensions: Extensions;
  readonly effects: ClientEffects;
}

/** One is created for every task, so its methods are on the prototype. */
export class ClientTaskHandle implements TaskHandle {
  readonly id: string;
  readonly queue: string;
  readonly duplicate: boolean;
  readonly outcome: UniqueOutcome | undefined;
  readonly cluster: string | undefined;
  readonly #owner: HandleOwner;
  readonly #definition: TaskDefinition | undefined;

  constructor(owner: HandleOwner, kind: TaskDefinition | string, task: Enqueued) {
    this.id = task.id;
    this.queue = typeof kind === "string" ? kind : kind.name;
    this.duplicate = task.duplicate;
    this.outcome = task.outcome;
    this.cluster = task.cluster;
    this.#owner = owner;
    this.#definition = typeof kind === "string" ? undefined : kind;
  }

  async result(options?: CallOptions): Promise<unknown> {
    const { timeoutMs, abortSignal: signal } = callOf(options).call;
    const { calls } = this.#owner;
    const { timers } = this.#owner.effects;
    const wait = calls.beginWait(signal);
    const expire = () => {
      const text = `the task ${this.id} has not finished within ${timeoutMs} ms`;
      wait.abort(new QuorumQError("timeout", text));
    };
    const timer = Number.isFinite(timeoutMs) ? timers.after(timeoutMs as number, expire) : null;
    try {
      return await orAborted(this.awaitResult(wait.signal), wait.signal);
    } finally {
      timer?.cancel();
      wait.end();
    }
  }

  /** Polls through any outage, until the signal is aborted. */
  private async awaitResult(signal: AbortSignal): Promise<unknown> {
    const waitSeconds = constants.clientPollSeconds;
    const options = { waitSeconds, timeoutMs: Number.POSITIVE_INFINITY, abortSignal: signal };
    for (;;) {
      const { task, result } = await this.#owner.tasks.getResult(this.id, options);
      if (result === null) continue;
      if (task.state !== "completed") throw new TaskFailedError(task, result.result);
      const { resultBase64: base64 } = result;
      // The copy has a buffer of its own, and the same class in every runtime.
      const value = base64 === undefined ? result.result : new Uint8Array(base64Bytes(base64));
      // A client without a codec leaves an envelope in the record.
      if (isEnvelope(value) && result.resultText?.startsWith('{"$type":"encrypted"'))
        throw missingKeyError(value);
      return parseWith(
        this.#definition?.result,
        "result",
        value,
        this.#owner.extensions.hidesValues,
      );
    }
  }

  get(options?: CallOptions) {
    return this.#owner.tasks.get(this.id, options) as ReturnType<TaskHandle["get"]>;
  }

  cancel(options?: CancelTaskRequest & CallOptions) {
    return this.#owner.tasks.cancel(this.id, options) as ReturnType<TaskHandle["cancel"]>;
  }

  async signal(name: string, payload?: unknown, options?: SignalOptions) {
    const signals = this.#definition?.signals;
    if (signals === undefined) return this.#owner.tasks.signal(this.id, name, payload, options);
    const schema = Object.hasOwn(signals, name) ? signals[name] : undefined;
    if (schema === undefined) {
      const known = Object.keys(signals).join(", ") || "none";
      throw invalidArgument(`name: ${this.queue} has no signal "${name}"; it has ${known}`);
    }
    const stored = storedFormOf(
      schema,
      "payload",
      payload ?? null,
      this.#owner.extensions.hidesValues,
    );
    const { value } = isThenable(stored) ? await stored : stored;
    const encoded =
      value === null ? payload : new EncodedPayload(valueJson(value, "payload"), nothingFilled);
    return this.#owner.tasks.signal(this.id, name, encoded, options);
  }

  events(options?: CallOptions) {
    return this.#owner.tasks.events(this.id, options);
  }

  output(options?: CallOptions) {
    return this.#owner.tasks.output(this.id, options);
  }
}
