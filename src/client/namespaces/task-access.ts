/** The calls of `client.tasks` for one existing task. */

import type { TaskAttributes } from "../../base/task/attributes.ts";
import type { Duration } from "../../base/task/duration.ts";
import { checkOptions } from "../check-options.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { decodeResponse } from "../http/decode.ts";
import { encodePath, randomHex, withQuery, withValue } from "../http/encode.ts";
import { followEvents } from "../http/event-stream.ts";
import type { CallOptions } from "../http/types/common.ts";
import type * as Records from "../http/types/records.ts";
import type { SentSignal, SignalOptions, StepList, StepRecord } from "../http/types/steps.ts";
import type { ReadOptions } from "../http/types/tasks.ts";
import { backoffMs } from "../retry.ts";

/** The calls for one task. They fail with `not_found` if it does not exist. */
export interface TaskAccess {
  /** Returns a task with its progress and attempt history. */
  get(id: string, options?: ReadOptions): Promise<Records.TaskRecord>;
  /** Returns the task that was created with this idempotency key. */
  getByIdempotencyKey(idempotencyKey: string, options?: ReadOptions): Promise<Records.TaskRecord>;
  /**
   * Returns a task and its result, which is null until the task has finished. See also
   * `TaskHandle.result`.
   * @param options.waitSeconds - how long to wait for the task to finish, 0..60; defaults to 0
   */
  getResult(
    id: string,
    options?: ReadOptions & { readonly waitSeconds?: Duration | undefined },
  ): Promise<{ readonly task: Records.TaskRecord; readonly result: Records.ResultRecord | null }>;
  /** Returns a task's log. */
  getLog(id: string, options?: ReadOptions): Promise<Records.TaskLog>;
  /**
   * Returns the address and client of the worker that holds a task. Requires the role `admin`.
   * @returns null if the task is not leased or no node knows its worker
   */
  getWorker(id: string, options?: CallOptions): Promise<Records.TaskWorker | null>;
  /**
   * Cancels an unfinished task and notifies the worker that holds it, if any.
   * @throws QuorumQError, such as already_settled or unknown_outcome
   */
  cancel(id: string, options?: CallOptions): Promise<Records.TaskRecord>;
  /**
   * Changes a task in any state, and returns it. A worker that holds the task keeps what it received.
   * @param changes.payload - replaces the payload; any JSON value other than null
   * @param changes.attributes - each member replaces the attribute of that name, and null removes it
   * @throws QuorumQError payload_too_large if the attributes would exceed 256 KiB; upgrading
   */
  update(
    id: string,
    changes: { readonly payload?: unknown; readonly attributes?: TaskAttributes | undefined },
    options?: CallOptions,
  ): Promise<Records.TaskRecord>;
  /**
   * Sends a signal, which ends a `step.waitFor` of the task. It is kept until the handler waits for
   * it. Requires the role `producer` for the task's queue.
   * @param task - its id, or the idempotency key with which it was created
   * @param payload - any JSON value
   * @throws QuorumQError already_settled if the task has completed, expired or was canceled
   */
  signal(
    task: string | { readonly idempotencyKey: string },
    name: string,
    payload?: unknown,
    options?: SignalOptions,
  ): Promise<SentSignal>;
  /** Returns a task's steps and signals. Large values are omitted. */
  steps(id: string, options?: ReadOptions): Promise<StepList>;
  /** Returns one step with its whole value. */
  getStep(id: string, name: string, options?: ReadOptions): Promise<StepRecord>;
  /**
   * Discards a step and all that were created later, and runs the task again. Requires the rights for
   * `queues.retry`.
   * @param options.discardSignals - also deletes the signals that these steps have consumed, which
   *   they otherwise receive again
   * @throws QuorumQError precondition_failed if the task is leased; not_found; unknown_outcome
   */
  retry(
    id: string,
    options: CallOptions & {
      readonly fromStep: string;
      readonly discardSignals?: boolean | undefined;
    },
  ): Promise<Records.TaskRecord>;
  /**
   * Creates a link with which a web page can read one task without a token.
   * @param options.seconds - the link's lifetime; defaults to 600
   * @param options.scope - `progress` allows only the task's events; defaults to `task`
   * @returns the value for the query parameter `link`, and its expiry in RFC 3339 format
   */
  createLink(
    id: string,
    options?: CallOptions & {
      readonly seconds?: Duration | undefined;
      readonly scope?: "task" | "progress" | undefined;
    },
  ): Promise<{ readonly link: string; readonly expiresAt: string }>;
  /**
   * Yields a task's state and progress now and after each change, up to five times a second, and
   * ends when the task has finished. After a broken connection it continues on any node.
   * @throws QuorumQError not_found if the task is deleted before it finishes
   */
  events(id: string, options?: CallOptions): AsyncIterable<Records.TaskUpdate>;
}

export function createTaskAccess(api: Api): TaskAccess {
  const read = (options: ReadOptions | undefined) => inputOf(options, ["consistency"]);
  return {
    get: async (id, options) => api.get("task", encodePath`/v1/tasks/${id}`, read(options)),
    async getByIdempotencyKey(idempotencyKey, options) {
      const { fields, call } = read(options);
      const input = { fields: { idempotencyKey, ...fields }, call };
      return api.get("task", "/v1/tasks/by-idempotency-key", input);
    },
    getResult: (id, options) => waitForResult(api, id, options),
    getLog: async (id, options) =>
      api.get("taskLog", encodePath`/v1/tasks/${id}/log`, read(options)),
    getWorker: async (id, options) =>
      (await api.get("taskWorker", encodePath`/v1/tasks/${id}/worker`, callOf(options))).worker,
    cancel: async (id, options) =>
      api.post("task", encodePath`/v1/tasks/${id}/cancel`, callOf(options)),
    async update(id, changes, options) {
      const { payload, attributes } = checkOptions(changes, updateNames, "changes");
      const body = withValue({ attributes }, "payload", payload);
      return api.post("task", encodePath`/v1/tasks/${id}/update`, callOf(options), { body });
    },
    signal: (...args) => sendSignal(api, ...args),
    steps: async (id, options) =>
      api.get("taskSteps", encodePath`/v1/tasks/${id}/steps`, read(options)),
    getStep: async (id, name, options) =>
      api.get("step", encodePath`/v1/tasks/${id}/steps/${name}`, read(options)),
    async retry(id, options) {
      const input = inputOf(options, ["fromStep", "discardSignals"]);
      return api.post("task", encodePath`/v1/tasks/${id}/retry`, input, { isRepeatable: false });
    },
    async createLink(id, options) {
      const input = inputOf(options, ["seconds", "scope"]);
      return api.post("taskLink", encodePath`/v1/tasks/${id}/link`, input, { changes: false });
    },
    async *events(id, options) {
      const path = encodePath`/v1/tasks/${id}/events`;
      for await (const { kind, data } of followEvents(api, path, callOf(options))) {
        if (kind === "gone") throw new QuorumQError("not_found", `the task ${id} was deleted`);
        if (kind !== "task") continue;
        const update = decodeResponse("taskUpdate", data);
        yield update;
        if (!unfinishedStates.includes(update.state)) return;
      }
    },
  };
}

const updateNames = new Set(["payload", "attributes"]);
const keyNames = new Set(["idempotencyKey"]);

async function sendSignal(
  api: Api,
  ...[task, name, payload, options]: Parameters<TaskAccess["signal"]>
): Promise<SentSignal> {
  const input = inputOf(options, ["signalId"]);
  const isKeyed = typeof task === "object";
  const key = isKeyed ? checkOptions(task, keyNames, "task") : {};
  const path = isKeyed ? "/v1/signals" : encodePath`/v1/tasks/${task}/signals`;
  // An id from the client makes the request safe to retry after an unknown outcome.
  const { signalId = randomHex(api.http.effects.random, 16) } = input.fields;
  const body = withValue({ ...key, name, signalId }, "payload", payload);
  const sent = await api.post("signalSent", path, input, { body });
  return input.fields.signalId === undefined ? { ...sent, duplicate: false } : sent;
}

const unfinishedStates: readonly Records.TaskState[] = ["delayed", "ready", "leased"];

/** Pause between polls during the last fraction of a second, since the server waits whole ones. */
const shortPollMs = 100;

async function waitForResult(
  { http, calls }: Api,
  id: string,
  options: Parameters<TaskAccess["getResult"]>[1],
) {
  const { fields, call } = inputOf(options, ["consistency", "waitSeconds"]);
  const { clock, random, testServer } = http.effects;
  let leftMs = (fields.waitSeconds ?? 0) * 1000;
  if (!(leftMs >= 0)) throw invalidArgument("waitSeconds: must be 0 or more");
  const endMs = clock.monotonicMs() + leftMs;
  const poll = async (signal: AbortSignal) => {
    // A node that shuts down ends its long polls early, so the rest of the wait goes to another.
    for (let round = 0; ; round++) {
      const waitSeconds = Math.floor(leftMs / 1000);
      const path = withQuery(encodePath`/v1/tasks/${id}/result`, { ...fields, waitSeconds });
      const serverMs = waitSeconds * 1000;
      const found = await http.get("taskResult", path, { ...call, signal }, { serverMs });
      leftMs = endMs - clock.monotonicMs();
      if (found.result !== null || leftMs <= 0) return found;
      const pauseMs = leftMs < 1000 ? shortPollMs : backoffMs(round, random);
      await http.pause(Math.min(pauseMs, leftMs), signal);
      leftMs = Math.max(0, endMs - clock.monotonicMs());
    }
  };
  return calls.wait(call.signal, (signal, abort) =>
    poll(signal).finally(leftMs > 0 ? testServer?.trackResultWait(id, abort) : undefined),
  );
}
