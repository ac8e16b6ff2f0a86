/**
 * Sends the `createUnique` calls of one event-loop iteration as batches, because a request costs
 * several times as much as the create that it carries.
 *
 * A batch is only the first attempt. A call that it rejects without effect continues as a request
 * of its own, so it gets the usual retries and errors, and holds up no other call. That also covers
 * older servers, whose batches reject the unique options.
 */
import { constants } from "../../base/constants/index.ts";
import { QuorumQError } from "../errors.ts";
import { decodeResponse, jsonField, requiredArray } from "../http/decode.ts";
import { errorOfBody, type HttpRequester } from "../http/request.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { CreatedRecord } from "../http/types/records.ts";
import type { TaskOptions } from "../producer/create-input.ts";
import { errorAfterDoubt, isAmbiguous } from "../retry.ts";

interface UniqueCall {
  readonly body: string;
  resolve(task: CreatedRecord | Promise<CreatedRecord>): void;
  reject(error: unknown): void;
}

/** Calls with the same time limit and retry policy. */
interface CallGroup {
  readonly calls: UniqueCall[];
  readonly timeoutMs: number | undefined;
  readonly isRepeatable: boolean;
  readonly deadlineMs: number;
}

export class UniqueCalls {
  private readonly http: HttpRequester;
  private groups: CallGroup[] = [];
  /** Until when calls are sent alone because a whole batch was rejected, in monotonic ms. */
  private aloneUntilMs = Number.NEGATIVE_INFINITY;

  constructor(http: HttpRequester) {
    this.http = http;
  }

  /** @param body - the task as JSON */
  send(body: string, options: TaskOptions & CallOptions): Promise<CreatedRecord> {
    const { http } = this;
    const { timeoutMs, onDuplicate, uniqueSeconds = 0 } = options;
    const nowMs = http.clock.monotonicMs();
    const deadlineMs = http.deadlineOf(options);
    // A retry finds the task of the first attempt only if that is sure to hold the key still. With
    // `refuse` it would conflict with that task.
    const isRepeatable = onDuplicate !== "reject" && nowMs + uniqueSeconds * 1000 > deadlineMs;
    const isAlone =
      options.signal !== undefined ||
      // If a batch's response has no capacity for a postponed task, the outcome is unknown.
      onDuplicate === "postpone" ||
      body.length > constants.clientMergedCallChars ||
      nowMs < this.aloneUntilMs;
    if (isAlone)
      return http.post("createdTask", "/v1/tasks/unique", options, { body, isRepeatable });
    let group = this.groups.at(-1);
    if (group === undefined) http.effects.timers.soon(() => this.flush());
    if (
      group?.isRepeatable !== isRepeatable ||
      group.timeoutMs !== timeoutMs ||
      group.calls.length === constants.clientMergedCalls
    ) {
      group = { calls: [], timeoutMs, isRepeatable, deadlineMs };
      this.groups.push(group);
    }
    const { calls } = group;
    return new Promise((resolve, reject) => {
      calls.push({ body, resolve, reject });
    });
  }

  private flush(): void {
    const { groups } = this;
    this.groups = [];
    for (const group of groups) {
      const { calls } = group;
      if (calls.length === 1) {
        for (const call of calls) this.sendAlone(group, call, false);
        continue;
      }
      this.sendBatch(group).catch((error: unknown) => {
        const hadNoEffect = error instanceof QuorumQError && !isAmbiguous(error.code);
        if (hadNoEffect) this.suspendBatches();
        for (const call of calls) {
          if (hadNoEffect) this.sendAlone(group, call, false);
          else call.reject(error);
        }
      });
    }
  }

  private async sendBatch(group: CallGroup): Promise<void> {
    const { calls, isRepeatable } = group;
    const body = `{"tasks":[${calls.map((call) => call.body).join()}]}`;
    const request = { method: "POST", path: "/v1/tasks/bulk", body, changes: true } as const;
    const response = await this.http.exchange({ ...request, isRepeatable }, this.timeLeft(group));
    const results = requiredArray(response.body, "results");
    let invalid = 0;
    for (const [i, call] of calls.entries()) {
      const task = jsonField(results[i], "task");
      if (task !== undefined) {
        call.resolve(decodeResponse("createdTask", task));
        continue;
      }
      const error = errorOfBody(500, results[i]);
      const isInDoubt = response.isInDoubt || isAmbiguous(error.code);
      if (error.code === "invalid_argument") invalid++;
      if (error.code === "idempotency_conflict" || (isInDoubt && !isRepeatable)) call.reject(error);
      else this.sendAlone(group, call, isInDoubt);
    }
    if (invalid === calls.length) this.suspendBatches();
  }

  /** @param isInDoubt - whether the batch may have created the task */
  private sendAlone(group: CallGroup, { body, resolve }: UniqueCall, isInDoubt: boolean): void {
    const request = { body, isRepeatable: group.isRepeatable };
    const sent = this.http.post("createdTask", "/v1/tasks/unique", this.timeLeft(group), request);
    resolve(isInDoubt ? sent.catch(throwAfterDoubt) : sent);
  }

  private timeLeft({ deadlineMs }: CallGroup) {
    return { timeoutMs: deadlineMs - this.http.clock.monotonicMs() };
  }

  private suspendBatches(): void {
    this.aloneUntilMs = this.http.clock.monotonicMs() + constants.clientUnmergedMs;
  }
}

function throwAfterDoubt(error: unknown): never {
  if (!(error instanceof QuorumQError)) throw error;
  if (error.code !== "timeout") throw errorAfterDoubt(error);
  const text = `the request may have taken effect: ${error.message}`;
  throw new QuorumQError("unknown_outcome", text, { cause: error });
}
