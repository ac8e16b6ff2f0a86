/**
 * Sends frames of creates as HTTP batches. A task without a key gets a random idempotency key, which
 * makes it as safe to resend as the run id does over gRPC.
 */

import type { CreateAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { fieldValuesOf } from "../../../common/base/task/fields.ts";
import type { UniqueOutcome } from "../../../common/base/task/unique.ts";
import { asQuorumQError } from "../error-text.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { utf8Text } from "../host.ts";
import { type BatchOutcome, requestBatch } from "../http/batch.ts";
import { jsonOfBytes, randomHex, withJsonField } from "../http/encode.ts";
import { jsonField, optionalString } from "../http/json-source.ts";
import type { HttpRequester, RequestObserver } from "../http/request.ts";
import { isAmbiguous } from "../retry.ts";
import type { Enqueued } from "./create-call.ts";
import type { FrameOutcome, SentFrame, StreamPart } from "./create-frame.ts";
import { type CheckedTask, encodeOptions, type TaskOptions } from "./create-input.ts";
import type { TaskStream } from "./task-stream.ts";

const noFields = new Uint8Array(0);

export class HttpTaskStream implements TaskStream {
  lastError = "";
  private readonly http: HttpRequester;
  private readonly frames = new Set<HttpFrame>();

  constructor(http: HttpRequester) {
    this.http = http;
  }

  get hasCapacity(): boolean {
    return this.frames.size < constants.clientHttpFrames;
  }

  encodeOptions(queue: string, options: TaskOptions, known?: ReadonlySet<string>) {
    return encodeOptions(queue, options, known, this.http.clock, () => noFields);
  }

  send(parts: readonly StreamPart[], done: (outcome: FrameOutcome) => void): SentFrame {
    const frame = new HttpFrame(this.http, () => this.frames.delete(frame));
    this.frames.add(frame);
    void frame.send(parts).then((outcomes) => {
      if (!this.frames.delete(frame)) return;
      const decoded = acksOf(outcomes);
      const areAllOk = decoded.failures.every((failure) => failure === undefined);
      const acks = { count: decoded.count, areAllOk, decode: () => decoded };
      done({ kind: "acked", acks, first: 0, isResent: false });
    });
    return frame;
  }

  combine(sendFrames: () => void): void {
    sendFrames();
  }

  restart(): void {
    // Each request detects a hung node by itself.
  }

  async close(): Promise<void> {
    for (const frame of this.frames) frame.forget();
  }
}

/** Returns whether HTTP can carry the tasks as well as gRPC does. */
export function fitsHttp(parts: readonly StreamPart[]): boolean {
  return parts.every(
    ({ options, payloads, from, count, isJson }) =>
      options.task.unique === null &&
      (isJson || payloads.slice(from, from + count).every((bytes) => jsonOfBytes(bytes) !== null)),
  );
}

interface BatchItem {
  /** Null if the payload is not JSON. */
  readonly body: string | null;
  readonly isRepeatable: boolean;
}

type Outcomes = readonly BatchOutcome<Enqueued>[];

/** One frame, which is retried until it has an outcome or the producer forgets it. */
class HttpFrame implements SentFrame, RequestObserver {
  refusal: QuorumQError | null = null;
  readonly unansweredSinceMs = Number.POSITIVE_INFINITY;
  private readonly http: HttpRequester;
  private readonly forgotten: () => void;
  private readonly abort = new AbortController();
  private isUncertain = false;
  private isUnanswered = false;

  constructor(http: HttpRequester, forgotten: () => void) {
    this.http = http;
    this.forgotten = forgotten;
  }

  get mayHaveHappened(): boolean {
    return this.isUncertain || this.isUnanswered;
  }

  onAttempt(): void {
    this.isUnanswered = true;
  }

  onFailure(error: QuorumQError, isInDoubt: boolean): void {
    this.refusal = error;
    this.isUnanswered = false;
    this.isUncertain ||= isInDoubt;
  }

  forget(): void {
    this.forgotten();
    this.abort.abort();
  }

  /** Returns one outcome per task. Never rejects. */
  async send(parts: readonly StreamPart[]): Promise<Outcomes> {
    const items = parts.map((part) => this.itemsOf(part));
    const all = await this.request(items.flat()).catch(async (error: QuorumQError) => {
      const isForOneCall = ["invalid_argument", "permission_denied"].includes(error.code);
      if (!isForOneCall || parts.length === 1) return items.flat().map(() => error);
      // One call's queue or options must not fail the other calls in the batch.
      const outcomes: BatchOutcome<Enqueued>[] = [];
      for (const some of items)
        outcomes.push(...(await this.request(some).catch((e) => some.map(() => e))));
      return outcomes;
    });
    // From here on, each error says by itself whether its task may exist.
    this.isUncertain = false;
    this.isUnanswered = false;
    return all;
  }

  private itemsOf({
    options,
    payloads,
    from,
    count,
    call,
    isJson,
  }: StreamPart): readonly BatchItem[] {
    const { clock, random } = this.http.effects;
    const { shared, unique } = options.task;
    const fields = fieldsOf(options.task);
    const prefix = unique || shared.idempotencyKey !== undefined ? "" : randomHex(random, 16);
    // A retry finds the unique task of the first attempt only if that is sure to hold the key still.
    const heldUntilMs = clock.monotonicMs() + (unique?.uniqueSeconds ?? 0) * 1000;
    const isHeld = heldUntilMs > (call?.deadlineMs ?? Number.POSITIVE_INFINITY);
    const isRepeatable = unique === null || (isHeld && unique.onDuplicate !== "reject");
    return payloads.slice(from, from + count).map((payload, i) => {
      const json = isJson ? utf8Text(payload) : jsonOfBytes(payload);
      const own = prefix === "" ? fields : { ...fields, idempotencyKey: `${prefix}-${i}` };
      return { body: json === null ? null : withJsonField(own, "payload", json), isRepeatable };
    });
  }

  /** @throws QuorumQError if the whole batch has failed */
  private async request(items: readonly BatchItem[]): Promise<Outcomes> {
    const valid = items.filter(({ body }) => body !== null);
    const options = { timeoutMs: Number.POSITIVE_INFINITY, abortSignal: this.abort.signal };
    const batch = {
      path: "/v1/tasks/bulk",
      name: "tasks",
      bodies: valid.map(({ body }) => body ?? ""),
      read: enqueuedOf,
      isRepeatable: (index: number) => valid[index]?.isRepeatable === true,
      observer: this,
    };
    try {
      const outcomes = valid.length === 0 ? [] : await requestBatch(this.http, options, batch);
      let next = 0;
      return items.map(({ body }) =>
        body === null
          ? invalidArgument("payload: bytes that are not JSON need gRPC, but HTTP is in use")
          : (outcomes[next++] as BatchOutcome<Enqueued>),
      );
    } catch (cause) {
      if (cause instanceof QuorumQError) this.onFailure(cause, isAmbiguous(cause.code));
      throw asQuorumQError(cause);
    }
  }
}

function fieldsOf({ shared, fields, unique, delayMs }: CheckedTask): object {
  const { runAtMs, ...own } = shared;
  const runAt = runAtMs === undefined ? undefined : formatTime(runAtMs);
  const delaySeconds = unique && delayMs > 0 ? delayMs / 1000 : own.delaySeconds;
  return { ...own, ...(fields && fieldValuesOf(fields)), ...unique, runAt, delaySeconds };
}

function enqueuedOf(item: unknown): Enqueued {
  const task = jsonField(item, "task");
  const id = optionalString(task, "id");
  if (id === undefined) throw new QuorumQError("internal", "the response has no task");
  const outcome = optionalString(task, "outcome") as UniqueOutcome | undefined;
  return { id, duplicate: jsonField(task, "duplicate") === true, outcome };
}

function acksOf(outcomes: Outcomes): CreateAcks {
  const tasks = outcomes.map((one) => (one instanceof QuorumQError ? undefined : one));
  return {
    kind: "create_ack_batch",
    count: outcomes.length,
    seqs: new Float64Array(outcomes.length),
    taskIds: tasks.map((task) => task?.id ?? ""),
    duplicates: Uint8Array.from(tasks, (task) => Number(task?.duplicate === true)),
    outcomes: tasks.map((task) => task?.outcome),
    failures: outcomes.map((one) => (one instanceof QuorumQError ? one : undefined)),
  };
}
