/** `client.batches`: any number of tasks, with counts and follow-up tasks. */

import { operations } from "../../../common/api/generated/operations.ts";
import type * as types from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { checkOptions } from "../check-options.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { type Api, callOf } from "../http/api.ts";
import { jsonOfFields, randomHex, withValue } from "../http/encode.ts";
import { awaitable, type Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import { memberOptionNames } from "../producer/create-input.ts";
import { backoffMs, orAborted } from "../retry.ts";
import type { BoundTask, UntypedTask } from "../tasks/definition.ts";
import { type EnqueueDeps, type EnqueueResult, enqueueManyInto } from "../tasks/enqueue.ts";
import { intercept, sealed } from "../tasks/outgoing.ts";
import { checkIndependent, isBoundTask, prepareMember } from "../tasks/prepare.ts";

/** A new batch. Creating one with an existing `id` returns that batch. */
export interface BatchConfig extends Omit<types.CreateBatchRequest, "onSuccess" | "onFinish"> {
  /** A task that is created once, when the batch is closed and all its tasks have completed. */
  readonly onSuccess?: BoundTask | UntypedTask | undefined;
  /** A task that is created once, when the batch is closed and all its tasks have finished. */
  readonly onFinish?: BoundTask | UntypedTask | undefined;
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
  wait(options?: CallOptions): Promise<types.BatchRecord>;
  /** See `BatchCalls.get`. */
  get(options?: CallOptions): Promise<types.BatchRecord>;
  /** See `BatchCalls.close`. */
  close(options?: CallOptions): Promise<types.BatchRecord>;
  /** See `BatchCalls.cancel`. */
  cancel(options?: CallOptions): Promise<types.BatchRecord>;
  /** See `BatchCalls.retry`. */
  retry(options?: CallOptions): Promise<types.BatchRecord>;
  /** See `BatchCalls.delete`. */
  delete(options?: CallOptions): Promise<void>;
  /** See `BatchCalls.results`. */
  results(options?: types.ListBatchResultsRequest & CallOptions): Listing<types.BatchResultRecord>;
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
  get(id: string, options?: CallOptions): Promise<types.BatchRecord>;
  /** Lists the tenant's batches by id, 100 per page by default. */
  list(options?: types.ListBatchesRequest & CallOptions): Listing<types.BatchRecord>;
  /**
   * Declares that all tasks have been added, so that the batch can finish.
   * @throws QuorumQError batch_closed if it is canceled, for example by `closeWithinSeconds`
   */
  close(id: string, options?: CallOptions): Promise<types.BatchRecord>;
  /** Closes the batch and cancels its unfinished tasks. @throws QuorumQError already_settled */
  cancel(id: string, options?: CallOptions): Promise<types.BatchRecord>;
  /** Retries the finished tasks that did not complete. It continues while `pending` is set. */
  retry(id: string, options?: CallOptions): Promise<types.BatchRecord>;
  /** Deletes a finished batch with its tasks. @throws QuorumQError precondition_failed */
  delete(id: string, options?: CallOptions): Promise<void>;
  /** Lists the batch's tasks with their results, 100 per page by default, in no useful order. */
  results(
    id: string,
    options?: types.ListBatchResultsRequest & CallOptions,
  ): Listing<types.BatchResultRecord>;
}

const configNames = new Set(operations.createBatch.fields);
const followUpNames = new Set([...memberOptionNames, "delaySeconds"]);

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
        const { extensions } = api;
        const followUps = Object.entries({ onSuccess, onFinish }).flatMap(([name, task]) =>
          task === undefined ? [] : [{ name, task }],
        );
        const tasks = await Promise.all(
          followUps.map(async ({ name, task }) => {
            if (isBoundTask(task)) checkIndependent(task.definition);
            return prepareMember(task, followUpNames, name, extensions.hidesValues);
          }),
        );
        const { duplicate = false } = await intercept(extensions, "batch", tasks, async (own) => {
          const members = own.map((task, i) => {
            const { payload, ...others } = sealed(extensions, task);
            return `,"${followUps[i]?.name}":${withValue(others, "payload", payload)}`;
          });
          const body = `${jsonOfFields({ ...fields, id }).slice(0, -1)}${members.join("")}}`;
          return api.http.call("createBatch", [], { call }, { body });
        });
        return handleOf(id, duplicate && fields.id !== undefined);
      }),
    handle(id) {
      if (typeof id !== "string" || id === "") throw invalidArgument("id: must be a batch's id");
      return handleOf(id, false);
    },
    get: async (id, options) => api.send("getBatch", [id], callOf(options)),
    list: (options) => api.list("listBatches", "batches", [], options),
    close: (id, options) => api.call("closeBatch", [id], options),
    cancel: (id, options) => api.call("cancelBatch", [id], options),
    retry: (id, options) => api.call("retryBatch", [id], options, { isRepeatable: false }),
    delete: async (id, options) => void (await api.call("deleteBatch", [id], options)),
    results: (id, options) => api.list("listBatchResults", "results", [id], options),
  };
  return calls;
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
  const { timeoutMs = Number.POSITIVE_INFINITY, abortSignal: own } = callOf(options).call;
  const { timers, random, testServer } = http.effects;
  const fields = { waitSeconds: constants.clientPollSeconds };
  const poll = async (signal: AbortSignal): Promise<types.BatchRecord> => {
    const call = { timeoutMs: Number.POSITIVE_INFINITY, abortSignal: signal };
    for (;;) {
      const batch = await http.call("getBatch", [id], { fields, call });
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
