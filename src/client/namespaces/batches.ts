/** `client.batches`: any number of tasks, with counts and follow-up tasks. */

import { constants } from "../../base/constants/index.ts";
import type { Duration } from "../../base/task/duration.ts";
import type { TaskState } from "../../base/task/state.ts";
import { checkOptions, namesOf } from "../check-options.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { encodePath, randomHex, withQuery, withValue } from "../http/encode.ts";
import { awaitable, type Listing } from "../http/listing.ts";
import type { BatchRecord, BatchResultRecord } from "../http/types/batches.ts";
import type { CallOptions, PageOptions } from "../http/types/common.ts";
import { memberOptionNames } from "../producer/create-input.ts";
import { backoffMs, orAborted } from "../retry.ts";
import type { BoundTask, UntypedTask } from "../tasks/definition.ts";
import { type EnqueueDeps, type EnqueueResult, enqueueManyInto } from "../tasks/enqueue.ts";
import { checkIndependent, isBoundTask, prepareMember } from "../tasks/prepare.ts";

export interface BatchConfig {
  /**
   * The batch's id: 1..128 characters of A-Z a-z 0-9 . _ : -. Creating a batch with an existing id
   * returns that batch. Defaults to a random id.
   */
  readonly id?: string | undefined;
  /** A task that is created once, when the batch is closed and all its tasks have completed. */
  readonly onSuccess?: BoundTask | UntypedTask | undefined;
  /** A task that is created once, when the batch is closed and all its tasks have finished. */
  readonly onFinish?: BoundTask | UntypedTask | undefined;
  /**
   * How long the batch and its tasks are retained after it has finished. Defaults to the server's
   * retention of finished tasks, or of failed ones if a task did not complete.
   */
  readonly retentionSeconds?: Duration | undefined;
  /** The batch is canceled if it is still open after this time. Defaults to 7 days. */
  readonly closeWithinSeconds?: Duration | undefined;
}

export interface BatchListOptions extends PageOptions {
  readonly state?: BatchRecord["state"] | undefined;
}

export interface BatchResultsOptions extends PageOptions {
  /** Matches only tasks in this state. */
  readonly state?: TaskState | undefined;
}

/** A batch on the server. Its calls fail with `not_found` if it does not exist. */
export interface BatchHandle {
  readonly id: string;
  /** True if `create` found an existing batch with this id. */
  readonly duplicate: boolean;
  /**
   * Creates tasks in the batch, like `tasks.enqueueMany`. Awaiting the call returns one outcome per
   * task, and fails if any task was rejected, so that an incomplete batch is not closed by mistake.
   * Iterating over it yields every outcome, also a rejection, and keeps none in memory.
   * A task with the `batchId` of another batch is invalid.
   * @throws QuorumQError of the first rejected task, such as batch_closed; the others may exist
   */
  add<Task extends BoundTask | UntypedTask>(
    tasks: Iterable<Task> | AsyncIterable<Task>,
    options?: CallOptions,
  ): Promise<readonly EnqueueResult<Task>[]> & AsyncIterable<EnqueueResult<Task>>;
  /**
   * Waits until the batch has finished in any way, and returns it.
   * @param options.timeoutMs - limits the whole wait; by default there is no limit
   * @throws QuorumQError timeout, not_found or closed
   */
  wait(options?: CallOptions): Promise<BatchRecord>;
  /** See `BatchCalls.get`. */
  get(options?: CallOptions): Promise<BatchRecord>;
  /** See `BatchCalls.close`. */
  close(options?: CallOptions): Promise<BatchRecord>;
  /** See `BatchCalls.cancel`. */
  cancel(options?: CallOptions): Promise<BatchRecord>;
  /** See `BatchCalls.retry`. */
  retry(options?: CallOptions): Promise<BatchRecord>;
  /** See `BatchCalls.delete`. */
  delete(options?: CallOptions): Promise<void>;
  /** See `BatchCalls.results`. */
  results(options?: BatchResultsOptions): Listing<BatchResultRecord>;
}

/** `client.batches`. Any token may read; changes require the role `producer`. */
export interface BatchCalls {
  /**
   * Creates an open batch.
   * @example
   * const batch = await client.batches.create({ onSuccess: report.with({ file: 7 }) });
   * await batch.add(rows.map((row) => importRow.with(row)));
   * await batch.close();
   */
  create(batch?: BatchConfig, options?: CallOptions): Promise<BatchHandle>;
  /** Returns the handle of an existing batch, without contacting the server. */
  handle(id: string): BatchHandle;
  /** Returns a batch with its counts. @throws QuorumQError not_found */
  get(id: string, options?: CallOptions): Promise<BatchRecord>;
  /** Lists the tenant's batches by id, 100 per page by default. */
  list(options?: BatchListOptions): Listing<BatchRecord>;
  /**
   * Declares that all tasks have been added, so that the batch can finish.
   * @throws QuorumQError batch_closed if it is canceled, for example by `closeWithinSeconds`
   */
  close(id: string, options?: CallOptions): Promise<BatchRecord>;
  /** Closes the batch and cancels its unfinished tasks. @throws QuorumQError already_settled */
  cancel(id: string, options?: CallOptions): Promise<BatchRecord>;
  /** Retries the finished tasks that did not complete. It continues while `pending` is set. */
  retry(id: string, options?: CallOptions): Promise<BatchRecord>;
  /** Deletes a finished batch with its tasks. @throws QuorumQError precondition_failed */
  delete(id: string, options?: CallOptions): Promise<void>;
  /** Lists the batch's tasks with their results, 100 per page by default, in no useful order. */
  results(id: string, options?: BatchResultsOptions): Listing<BatchResultRecord>;
}

const configNames = namesOf<BatchConfig>()([
  "id",
  "onSuccess",
  "onFinish",
  "retentionSeconds",
  "closeWithinSeconds",
]);
const followUpNames = new Set([...memberOptionNames, "delaySeconds"]);

const pathOf = (id: string) => encodePath`/v1/batches/${id}`;

export function createBatchCalls(api: Api, deps: EnqueueDeps): BatchCalls {
  const handleOf = (id: string, duplicate: boolean): BatchHandle => ({
    id,
    duplicate,
    add: (tasks, options) => failingIfRejected(enqueueManyInto(deps, id)(tasks, options)),
    wait: (options) => waitForBatch(api, id, options),
    get: (options) => calls.get(id, options),
    close: (options) => calls.close(id, options),
    cancel: (options) => calls.cancel(id, options),
    retry: (options) => calls.retry(id, options),
    delete: (options) => calls.delete(id, options),
    results: (options) => calls.results(id, options),
  });
  const calls: BatchCalls = {
    create: (batch, options) =>
      api.calls.run(async () => {
        const { call } = callOf(options);
        const { onSuccess, onFinish, ...fields } = checkOptions(batch, configNames);
        // An id from the client makes the request safe to retry after an unknown outcome.
        const id = fields.id ?? randomHex(api.http.effects.random, 16);
        const followUps =
          (await followUpJson("onSuccess", onSuccess)) + (await followUpJson("onFinish", onFinish));
        const body = `${JSON.stringify({ ...fields, id }).slice(0, -1)}${followUps}}`;
        const { duplicate } = await api.http.post("createdBatch", "/v1/batches", call, { body });
        return handleOf(id, duplicate && fields.id !== undefined);
      }),
    handle(id) {
      if (typeof id !== "string" || id === "") throw invalidArgument("id: must be a batch's id");
      return handleOf(id, false);
    },
    get: async (id, options) => api.get("batch", pathOf(id), callOf(options)),
    list: (options) =>
      api.list("batchPage", "batches", () => [
        "/v1/batches",
        inputOf(options, ["limit", "cursor", "state"]),
      ]),
    close: async (id, options) => api.post("batch", `${pathOf(id)}/close`, callOf(options)),
    cancel: async (id, options) => api.post("batch", `${pathOf(id)}/cancel`, callOf(options)),
    retry: async (id, options) =>
      api.post("batch", `${pathOf(id)}/retry`, callOf(options), { isRepeatable: false }),
    delete: async (id, options) => api.delete("none", pathOf(id), callOf(options)),
    results: (id, options) =>
      api.list("batchResultPage", "results", () => [
        `${pathOf(id)}/results`,
        inputOf(options, ["limit", "cursor", "state"]),
      ]),
  };
  return calls;
}

/** Returns the member of the request's body, with a leading comma. */
async function followUpJson(name: string, task: BatchConfig["onFinish"]): Promise<string> {
  if (task === undefined) return "";
  if (isBoundTask(task)) checkIndependent(task.definition);
  const { fields, payload } = await prepareMember(task, followUpNames, name);
  return `,"${name}":${withValue(fields, "payload", payload)}`;
}

/** Makes awaiting the outcomes fail with the first rejection. */
function failingIfRejected<Outcome extends EnqueueResult<BoundTask | UntypedTask>>(
  outcomes: Promise<readonly Outcome[]> & AsyncIterable<Outcome>,
) {
  const collect = async () => {
    const all = await outcomes;
    for (const outcome of all) if (outcome.kind === "rejected") throw outcome.error;
    return all;
  };
  return awaitable(collect, () => outcomes[Symbol.asyncIterator]());
}

async function waitForBatch({ http, calls }: Api, id: string, options: CallOptions | undefined) {
  const { timeoutMs = Number.POSITIVE_INFINITY, signal: own } = callOf(options).call;
  const { timers, random, testServer } = http.effects;
  const waitSeconds = constants.clientPollSeconds;
  const path = withQuery(pathOf(id), { waitSeconds });
  const poll = async (signal: AbortSignal): Promise<BatchRecord> => {
    const call = { timeoutMs: Number.POSITIVE_INFINITY, signal };
    for (;;) {
      const batch = await http.get("batch", path, call, { serverMs: waitSeconds * 1000 });
      if (batch.finishedAt !== undefined) return batch;
      // A node that shuts down ends its long polls early. A test server's clock may be paused.
      if (!testServer) await http.pause(backoffMs(0, random), signal);
    }
  };
  return calls.wait(own, async (signal, abort) => {
    const text = `the batch ${id} has not finished within ${timeoutMs} ms`;
    const expire = () => abort(new QuorumQError("timeout", text));
    const timer = Number.isFinite(timeoutMs) ? timers.after(timeoutMs, expire) : null;
    const untrack = testServer?.trackResultWait(id, abort, "batch");
    try {
      return await orAborted(poll(signal), signal);
    } finally {
      timer?.cancel();
      untrack?.();
    }
  });
}
