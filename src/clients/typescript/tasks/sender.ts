/**
 * Hands prepared tasks to a producer, through the middleware and the codec.
 *
 * The server takes a repeated idempotency key with other bytes for a conflict. The same call can have other
 * bytes, because of a computed default or a codec, so the client then compares the values.
 */

import type { TaskRecord } from "../../../common/api/generated/types.ts";
import { checkOptions } from "../check-options.ts";
import { QuorumQError } from "../errors.ts";
import { isUint8Array, utf8Text } from "../host.ts";
import { compactJson } from "../http/json-source.ts";
import type { Enqueued, EnqueueOutcome } from "../producer/create-call.ts";
import { type EnqueueItem, enqueueOptionNames, itemOptionNames } from "../producer/create-input.ts";
import type { EnqueueCallOptions, TaskProducer } from "../producer/options.ts";
import { differencesOf, type Path } from "../values/compare.ts";
import { EncodedPayload, parseValue, valueJson } from "../values/encoding.ts";
import type { HandleOwner } from "./handle.ts";
import { changesTasks, intercept, sealed } from "./outgoing.ts";

type BatchOptions = Parameters<TaskProducer["enqueueBatch"]>[1];

export class TaskSender {
  private readonly owner: HandleOwner;
  private readonly isExtended: boolean;
  /** By queue, resolves when the last call has reached the producer, or has been refused. */
  private readonly turns = new Map<string, Promise<unknown>>();

  constructor(owner: HandleOwner) {
    this.owner = owner;
    this.isExtended = changesTasks(owner.extensions);
  }

  /** See `TaskProducer.enqueueAs`. */
  sendOne<Value>(
    producer: TaskProducer,
    convert: (task: Enqueued) => Value,
    queue: string,
    payload: unknown,
    options?: EnqueueCallOptions,
    isConstant?: boolean,
  ): Promise<Value> {
    if (!this.isExtended && !this.mayDiffer(payload, options?.idempotencyKey))
      return producer.enqueueAs(convert, queue, payload, options, isConstant);
    return this.sendChecked(producer, {
      ...checkOptions(options, enqueueOptionNames),
      queue,
      payload,
    }).then(convert);
  }

  /** See `TaskProducer.enqueueBatch`. */
  sendMany(producer: TaskProducer, items: readonly EnqueueItem[], options: BatchOptions) {
    if (
      !this.isExtended &&
      !items.some((item) => this.mayDiffer(item.payload, item.idempotencyKey))
    )
      return producer.enqueueBatch(items, options);
    const send = async (own: readonly EnqueueItem[]) => {
      const outcomes = await producer.enqueueBatch(own.map(this.seal), options);
      return Promise.all(outcomes.map((one, i) => this.resolveOutcome(own[i] as EnqueueItem, one)));
    };
    const errorOf = (outcomes: readonly EnqueueOutcome[], i: number) => {
      const outcome = outcomes[i] as EnqueueOutcome;
      return outcome.kind === "created" ? undefined : outcome.error;
    };
    const checked = items.map((item) => checkOptions(item, itemOptionNames) as EnqueueItem);
    return this.inOrder(checked, send, errorOf);
  }

  private sendChecked(producer: TaskProducer, given: EnqueueItem): Promise<Enqueued> {
    return this.inOrder([given], async ([item = given]) => {
      const { queue, payload, ...options } = this.seal(item);
      const sent = producer.enqueueAs((task) => task, queue, payload, options);
      return sent.catch((error: unknown) => this.resolveConflict(item, error));
    });
  }

  private readonly seal = (item: EnqueueItem) => sealed(this.owner.extensions, item);

  /** Ordered queues rely on the order of calls, so a faster hook must not overtake. */
  private inOrder<Response>(
    items: readonly EnqueueItem[],
    send: (items: readonly EnqueueItem[]) => Promise<Response>,
    errorOf?: (response: Response, index: number) => unknown,
  ): Promise<Response> {
    const { calls, extensions } = this.owner;
    if (extensions.enqueue.length === 0) return calls.track(send(items));
    const queues = [...new Set(items.map(({ queue }) => queue))];
    const earlier = Promise.all(queues.map((queue) => this.turns.get(queue)));
    let pass = (): void => undefined;
    const turn = new Promise<void>((resolve) => {
      pass = resolve;
    }).then(() => earlier);
    for (const queue of queues) this.turns.set(queue, turn);
    void turn.then(() => {
      for (const queue of queues) if (this.turns.get(queue) === turn) this.turns.delete(queue);
    });
    const sendInTurn = async (own: readonly EnqueueItem[]) => {
      await earlier;
      pass();
      return send(own);
    };
    return calls.track(intercept(extensions, "enqueue", items, sendInTurn, errorOf).finally(pass));
  }

  /** Whether a repetition of the call that creates a task may send other bytes. */
  private mayDiffer(payload: unknown, idempotencyKey: string | undefined): boolean {
    if (idempotencyKey === undefined) return false;
    return this.owner.extensions.codec !== undefined || filledOf(payload).length > 0;
  }

  private async resolveOutcome(
    item: EnqueueItem,
    outcome: EnqueueOutcome,
  ): Promise<EnqueueOutcome> {
    if (outcome.kind === "created") return outcome;
    try {
      return { kind: "created", ...(await this.resolveConflict(item, outcome.error)) };
    } catch (error) {
      if (!(error instanceof QuorumQError)) throw error;
      return { ...outcome, error };
    }
  }

  /** Returns the existing task if an error is a conflict with an equal one. @throws the error otherwise */
  private async resolveConflict(item: EnqueueItem, error: unknown): Promise<Enqueued> {
    const { queue, payload, idempotencyKey } = item;
    if (!hasCode(error, "idempotency_conflict") || !this.mayDiffer(payload, idempotencyKey))
      throw error;
    const task = await this.owner.tasks
      .getByIdempotencyKey(idempotencyKey as string, { queue })
      .catch((failure: unknown) => {
        throw hasCode(failure, "not_found") || hasCode(failure, "permission_denied")
          ? error
          : failure;
      });
    if (!hasPayload(task, payload)) throw error;
    return { id: task.id, duplicate: true };
  }
}

function filledOf(payload: unknown): readonly Path[] {
  return payload instanceof EncodedPayload ? payload.filled : [];
}

/** Ignores the fields that the schema has filled in. Bytes may hold numbers that parsing would round. */
export function hasPayload(task: TaskRecord, payload: unknown): boolean {
  const stored = task.payload;
  if (isUint8Array(payload))
    return compactJson(task.payloadText ?? "") === compactJson(utf8Text(payload));
  const filled = new Set(filledOf(payload).map((path) => JSON.stringify(path)));
  const isFilled = (path: Path) =>
    path.some((_, i) => filled.has(JSON.stringify(path.slice(0, i + 1))));
  return differencesOf(stored, parseValue(valueJson(payload, "payload"))).every(({ path }) =>
    isFilled(path),
  );
}

function hasCode(error: unknown, code: QuorumQError["code"]): boolean {
  return error instanceof QuorumQError && error.code === code;
}
