/**
 * Sends frames of creates as HTTP batches. A task without a key gets a random idempotency key, which
 * makes it as safe to resend as the run id does over gRPC. While a shard has no leader, the key names
 * another one.
 */

import type { CreateAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { fieldValuesOf } from "../../../common/base/task/fields.ts";
import { keyInShard } from "../../../common/base/task/home-shard.ts";
import type { UniqueOutcome } from "../../../common/base/task/unique.ts";
import { asQuorumQError } from "../error-text.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { utf8Text } from "../host.ts";
import { type BatchOutcome, isInDoubt, requestBatch } from "../http/batch.ts";
import { jsonOfBytes, randomHex, withJsonField } from "../http/encode.ts";
import { jsonField, optionalString } from "../http/json-source.ts";
import type { HttpRequester, RequestObserver } from "../http/request.ts";
import { backoffMs, errorAfterDoubt, isAmbiguous, isLeaderless } from "../retry.ts";
import type { Enqueued } from "./create-call.ts";
import type { FrameOutcome, OpenTasks, SentFrame, StreamPart } from "./create-frame.ts";
import { type CheckedTask, encodeOptions, type TaskOptions } from "./create-input.ts";
import type { TaskStream } from "./task-stream.ts";

const noFields = new Uint8Array(0);

export class HttpTaskStream implements TaskStream {
  lastError = "";
  private readonly http: HttpRequester;
  private readonly frames = new Set<HttpFrame>();
  /** Those that are kept for a shard without a leader. They take no slot. */
  private readonly kept = new Set<HttpFrame>();

  constructor(http: HttpRequester) {
    this.http = http;
  }

  get hasCapacity(): boolean {
    return this.frames.size - this.kept.size < constants.clientHttpFrames;
  }

  encodeOptions(queue: string, options: TaskOptions, known?: ReadonlySet<string>) {
    return encodeOptions(queue, options, known, this.http.clock, () => noFields);
  }

  send(parts: readonly StreamPart[], done: (outcome: FrameOutcome) => void): SentFrame {
    const frame: HttpFrame = new HttpFrame(this.http, () => this.drop(frame));
    this.frames.add(frame);
    void frame.send(parts, (outcomes, open) => {
      if (!this.frames.has(frame)) return;
      if (open?.isKept) this.kept.add(frame);
      else this.drop(frame);
      const decoded = acksOf(outcomes);
      const areAllOk = decoded.failures.every((failure) => failure === undefined);
      const acks = { count: decoded.count, areAllOk, decode: () => decoded };
      done({ kind: "acked", acks, first: 0, isResent: false, open });
    });
    return frame;
  }

  private drop(frame: HttpFrame): void {
    this.frames.delete(frame);
    this.kept.delete(frame);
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

  onFailure(error: QuorumQError, mayHaveHappened: boolean): void {
    this.refusal = error;
    this.isUnanswered = false;
    this.isUncertain ||= mayHaveHappened;
  }

  forget(): void {
    this.forgotten();
    this.abort.abort();
  }

  /** Reports one outcome per task, and again after each retry of a frame that is kept. Never rejects. */
  async send(
    parts: readonly StreamPart[],
    report: (outcomes: Outcomes, open?: OpenTasks) => void,
  ): Promise<void> {
    if (parts.some(needsOtherShard)) await this.http.leaders.reading;
    const byPart = parts.map((part) => this.itemsOf(part));
    const items = byPart.flat();
    const outcomes = [...(await this.attempt(byPart))];
    for (let round = 0; !this.abort.signal.aborted; round++) {
      // From here on, each error says by itself whether its task may exist.
      this.isUncertain = false;
      this.isUnanswered = false;
      const isOpen = outcomes.map((one) => one instanceof QuorumQError && isLeaderless(one));
      const open = [...items.keys()].filter((i) => isOpen[i]);
      const isKept = open.some((i) => isInDoubt(outcomes[i]));
      if (!isKept) return report(outcomes, open.length > 0 ? { isOpen, isKept } : undefined);
      report(outcomes, { isOpen, isKept });
      this.isUncertain = true;
      const pauseMs = backoffMs(round, this.http.effects.random);
      await this.http.pause(pauseMs, this.abort.signal).catch(() => undefined);
      const repeated = await this.attempt(open.map((i) => [items[i] as BatchItem]));
      for (const [at, i] of open.entries()) {
        const outcome = repeated[at] as BatchOutcome<Enqueued>;
        const staysInDoubt = outcome instanceof QuorumQError && isInDoubt(outcomes[i]);
        outcomes[i] = staysInDoubt ? errorAfterDoubt(outcome) : outcome;
      }
    }
  }

  /** Returns one outcome per task. Never rejects. */
  private attempt(byPart: readonly (readonly BatchItem[])[]): Promise<Outcomes> {
    const items = byPart.flat();
    return this.request(items, true).catch(async (error: QuorumQError) => {
      const isForOneCall = ["invalid_argument", "permission_denied"].includes(error.code);
      if (!isForOneCall || byPart.length === 1) return items.map(() => error);
      // One call's queue or options must not fail the other calls in the batch.
      const outcomes: BatchOutcome<Enqueued>[] = [];
      for (const some of byPart)
        outcomes.push(...(await this.request(some, false).catch((e) => some.map(() => e))));
      return outcomes;
    });
  }

  private itemsOf({
    options,
    payloads,
    from,
    count,
    call,
    isJson,
  }: StreamPart): readonly BatchItem[] {
    const { clock } = this.http.effects;
    const { shared, unique } = options.task;
    const fields = fieldsOf(options.task);
    const prefix = unique || shared.idempotencyKey !== undefined ? "" : this.newKey();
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

  private newKey(): string {
    const key = randomHex(this.http.effects.random, 16);
    const shard = this.http.leaders.nextShard();
    return shard === null ? key : keyInShard(shard, key);
  }

  /** @throws QuorumQError if the whole batch has failed */
  private async request(items: readonly BatchItem[], reportsNoLeader: boolean): Promise<Outcomes> {
    const valid = items.filter(({ body }) => body !== null);
    const options = { timeoutMs: Number.POSITIVE_INFINITY, abortSignal: this.abort.signal };
    const batch = {
      path: "/v1/tasks/bulk",
      name: "tasks",
      bodies: valid.map(({ body }) => body ?? ""),
      read: enqueuedOf,
      isRepeatable: (index: number) => valid[index]?.isRepeatable === true,
      observer: this,
      reportsNoLeader,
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

/** Returns whether the tasks were returned, and their next attempt may choose its shard. */
function needsOtherShard({ refusals = 0, options }: StreamPart): boolean {
  return refusals > 0 && options.task.shared.idempotencyKey === undefined;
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
