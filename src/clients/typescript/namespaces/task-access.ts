/** The calls of `client.tasks` for one existing task. */

import type * as types from "../../../common/api/generated/types.ts";
import type { OutputChunk } from "../../../common/base/task/output.ts";
import { unfinishedStates } from "../../../common/base/task/state.ts";
import { checkOptions } from "../check-options.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { type Api, callOf, checkRequest, inputOf } from "../http/api.ts";
import { operationPath, randomHex, withValue } from "../http/encode.ts";
import { followEvents } from "../http/event-stream.ts";
import type { CallOptions, ReadOptions } from "../http/types/common.ts";
import { backoffMs } from "../retry.ts";
import { decodeOutput } from "../values/records.ts";

/** The state and progress of a task, as its event stream reports them. */
export interface TaskUpdate
  extends Pick<
    types.TaskDetailsRecord,
    | "id"
    | "queue"
    | "state"
    | "attempts"
    | "maxAttempts"
    | "progress"
    | "progressText"
    | "error"
    | "updatedAt"
  > {}

/** The options of a signal. The SDK's own retries are safe without a `signalId`. */
export interface SignalOptions
  extends Omit<types.SignalTaskRequest, "name" | "payload">,
    CallOptions {}

/** The calls for one task. They fail with `not_found` if it does not exist. */
export interface TaskAccess {
  /** Returns a task with its progress and attempt history. */
  get(id: string, options?: ReadOptions): Promise<types.TaskDetailsRecord>;
  /** Returns the task with this idempotency key. A queue with `keysAreExternalIds` must be given. */
  getByIdempotencyKey(
    idempotencyKey: string,
    options?: ReadOptions & { readonly queue?: string | undefined },
  ): Promise<types.TaskDetailsRecord>;
  /**
   * Returns a task and its result, which is null until the task has finished. See also
   * `TaskHandle.result`.
   */
  getResult(
    id: string,
    options?: types.GetResultRequest & CallOptions,
  ): Promise<types.TaskResultRecord>;
  /** Returns a task's log. */
  getLog(id: string, options?: types.GetLogRequest & CallOptions): Promise<types.TaskLogRecord>;
  /**
   * Returns the address and client of the worker that holds a task. Requires the role `admin`.
   * @returns null if the task is not leased or no node knows its worker
   */
  getWorker(id: string, options?: CallOptions): Promise<types.WorkerConnectionRecord | null>;
  /**
   * Cancels an unfinished task and notifies the worker that holds it, if any. A task that has begun
   * its steps first runs its cleanup, and is returned with an `ending`. `force` skips or ends that.
   * It still completes if only cleanup steps were left, so await its result to learn the outcome.
   * @throws QuorumQError, such as already_settled or unknown_outcome
   */
  cancel(id: string, options?: types.CancelTaskRequest & CallOptions): Promise<types.TaskRecord>;
  /**
   * Changes a task in any state, and returns it. A worker that holds the task keeps what it received.
   * @throws QuorumQError payload_too_large if the attributes would exceed 256 KiB
   */
  update(
    id: string,
    changes: types.UpdateTaskRequest,
    options?: CallOptions,
  ): Promise<types.TaskRecord>;
  /**
   * Sends a signal, which ends a `step.waitFor` of the task. It is kept until the handler waits for
   * it. Requires the role `producer` for the task's queue.
   * @param task - its id, or the idempotency key with which it was created; a key in a queue with
   * `keysAreExternalIds` also needs the queue
   * @param payload - any value that a task's payload can be, or null
   * @throws QuorumQError already_settled if the task has completed, expired or was canceled
   */
  signal(
    task: string | { readonly idempotencyKey: string; readonly queue?: string | undefined },
    name: string,
    payload?: unknown,
    options?: SignalOptions,
  ): Promise<types.SignalSentRecord>;
  /** Returns a task's steps and signals. Large values are omitted. */
  steps(id: string, options?: CallOptions): Promise<types.TaskStepsRecord>;
  /** Returns one step with its whole value. */
  getStep(id: string, name: string, options?: CallOptions): Promise<types.StepRecord>;
  /**
   * Runs a finished task again, as `queues.retry` does. With `fromStep`, it discards that step and all
   * that were created later, and the task need not have finished. With `force`, its failed steps run
   * again even if it or its parent has acted on the failure, and `fromStep` may keep steps that a
   * compensation may have undone. `repeat` lets steps take effect a second time: those of a completed task,
   * discarded ones that no cleanup step has undone, or a failed cleanup step that may have had a fallback.
   * Requires the rights for `queues.retry`.
   * @throws QuorumQError precondition_failed if the task is leased, is unfinished without `fromStep`,
   *   or may not run again; not_found; unknown_outcome
   */
  retry(id: string, options?: types.RetryTaskRequest & CallOptions): Promise<types.TaskRecord>;
  /**
   * Creates a link with which a web page can read one task without a token.
   */
  createLink(
    id: string,
    options?: types.LinkTaskRequest & CallOptions,
  ): Promise<types.TaskLinkRecord>;
  /**
   * Yields a task's state and progress now and after each change, up to five times a second, and
   * ends when the task has finished. After a broken connection it continues on any node.
   * @throws QuorumQError not_found if the task is deleted before it finishes
   */
  events(id: string, options?: CallOptions): AsyncIterable<TaskUpdate>;
  /**
   * Yields a task's output from its start, and ends when the task has finished in any state. After a
   * broken connection it continues on any node, without a gap or a repetition.
   * @throws QuorumQError not_found if the task is deleted before it finishes
   */
  output(id: string, options?: CallOptions): AsyncIterable<OutputChunk>;
  /** Returns the next chunks of a task's output as they are stored, without waiting for more. */
  getOutput(
    id: string,
    options?: types.GetOutputRequest & CallOptions,
  ): Promise<types.TaskOutputRecord>;
}

export function createTaskAccess(api: Api): TaskAccess {
  return {
    get: (id, options) => api.call("getTask", [id], options),
    async getByIdempotencyKey(idempotencyKey, options) {
      const { fields, call } = inputOf("getTaskByIdempotencyKey", options, ["idempotencyKey"]);
      return api.send("getTaskByIdempotencyKey", [], {
        fields: { idempotencyKey, ...fields },
        call,
      });
    },
    getResult: (id, options) => waitForResult(api, id, options),
    getLog: (id, options) => api.call("getLog", [id], options),
    getWorker: async (id, options) => (await api.call("getTaskWorker", [id], options)).worker,
    cancel: (id, options) => api.call("cancelTask", [id], options),
    async update(id, changes, options) {
      const { payload, ...fields } = checkRequest("updateTask", changes, "changes");
      const input = callOf(options);
      return api.calls.run(async () => {
        const stored = api.extensions.codec
          ? await api.encodeFor(id, "payload", payload, input.call)
          : payload;
        return api.request("updateTask", [id], input, {
          body: withValue(fields, "payload", stored),
        });
      });
    },
    signal: (...args) => api.calls.run(() => sendSignal(api, ...args)),
    steps: (id, options) => api.call("getTaskSteps", [id], options),
    getStep: (id, name, options) => api.call("getTaskStep", [id, name], options),
    retry: (id, options) => api.call("retryTask", [id], options, { isRepeatable: false }),
    createLink: (id, options) => api.call("linkTask", [id], options, { changes: false }),
    events: (id, options) => followTask<TaskUpdate>(api, id, "task", options),
    async *output(id, options) {
      for await (const chunk of followTask<OutputChunk>(api, id, "output", options))
        yield decodeOutput(api.extensions.codec, chunk);
    },
    async getOutput(id, options) {
      const { codec } = api.extensions;
      const page = await api.call("getOutput", [id], options);
      return codec ? { ...page, chunks: page.chunks.map((one) => decodeOutput(codec, one)) } : page;
    },
  };
}

/** Yields the events of one kind until the task has finished. */
async function* followTask<Data>(api: Api, id: string, wanted: string, options?: CallOptions) {
  const path = operationPath("followTask", [id]);
  for await (const { kind, data } of followEvents(api, path, callOf(options))) {
    if (kind === "gone") throw new QuorumQError("not_found", `the task ${id} was deleted`);
    if (kind === wanted) yield data as Data;
    if (kind === "task" && !unfinishedStates.includes((data as TaskUpdate).state)) return;
  }
}

const keyNames = new Set(["idempotencyKey", "queue"]);

async function sendSignal(
  api: Api,
  ...[task, name, payload, options]: Parameters<TaskAccess["signal"]>
): Promise<types.SignalSentRecord> {
  const input = inputOf("signalTask", options, ["name", "payload"]);
  const isKeyed = typeof task === "object";
  const key = isKeyed ? checkOptions(task, keyNames, "task") : {};
  // An id from the client makes the request safe to retry after an unknown outcome.
  const { signalId = randomHex(api.http.effects.random, 16) } = input.fields;
  const stored = api.extensions.codec
    ? await api.encodeFor(task, "signal", payload, input.call)
    : payload;
  const body = withValue({ ...input.fields, ...key, name, signalId }, "payload", stored);
  const sent = await (isKeyed
    ? api.request("signalByIdempotencyKey", [], input, { body })
    : api.request("signalTask", [task], input, { body }));
  return input.fields.signalId === undefined ? { ...sent, duplicate: false } : sent;
}

/** Pause between polls during the last fraction of a second, since the server waits whole ones. */
const shortPollMs = 100;

async function waitForResult(
  api: Api,
  id: string,
  options: Parameters<TaskAccess["getResult"]>[1],
) {
  const { http, calls } = api;
  const { fields, call } = inputOf("getResult", options);
  const { clock, random, testServer } = http.effects;
  let leftMs = (fields.waitSeconds ?? 0) * 1000;
  if (!(leftMs >= 0)) throw invalidArgument("waitSeconds: must be 0 or more");
  const endMs = clock.monotonicMs() + leftMs;
  const poll = async (signal: AbortSignal) => {
    // A node that shuts down ends its long polls early, so the rest of the wait goes to another.
    for (let round = 0; ; round++) {
      const waitSeconds = Math.floor(leftMs / 1000);
      const input = { fields: { ...fields, waitSeconds }, call: { ...call, abortSignal: signal } };
      const found = await api.request("getResult", [id], input);
      leftMs = endMs - clock.monotonicMs();
      if (found.result !== null || leftMs <= 0) return found;
      const pauseMs = leftMs < 1000 ? shortPollMs : backoffMs(round, random);
      await http.pause(Math.min(pauseMs, leftMs), signal);
      leftMs = Math.max(0, endMs - clock.monotonicMs());
    }
  };
  return calls.wait(call.abortSignal, (signal, abort) =>
    poll(signal).finally(leftMs > 0 ? testServer?.trackResultWait(id, abort) : undefined),
  );
}
