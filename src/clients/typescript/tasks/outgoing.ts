/** Passes new tasks through a client's middleware and codec, whichever call creates them. */

import { describeThrown } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import { isUint8Array } from "../host.ts";
import { warnOnce } from "../logger.ts";
import { type EnqueueCall, type Extensions, runHooks } from "../middleware.ts";
import { createClientEffects } from "../system.ts";
import { encodeStored } from "../values/codec.ts";
import { EncodedPayload, parseValue, valueJson } from "../values/encoding.ts";

/** The fields of a new task, with its payload. */
export interface OutgoingTask {
  readonly queue?: unknown;
  readonly payload: unknown;
  readonly attributes?: unknown;
}

export function changesTasks({ codec, enqueue }: Extensions): boolean {
  return codec !== undefined || enqueue.length > 0;
}

/** Returns a task with its payload as the codec stores it. @throws QuorumQError invalid_argument */
export function sealed<Task extends OutgoingTask>(
  { codec }: Extensions,
  task: Task,
  isDeterministic = false,
): Task {
  if (codec === undefined) return task;
  const payload = encodeStored(codec, task.payload, "payload", String(task.queue), isDeterministic);
  return { ...task, payload };
}

/**
 * Runs the hooks of each task around one request. It is sent once all have called `next`.
 * @param send - gets the tasks with the attributes that the hooks have left
 * @param errorOf - returns why the response has rejected a task, or undefined
 * @throws what `send` throws, or a hook before its `next`
 */
export async function intercept<Task extends OutgoingTask, Response>(
  { enqueue: hooks }: Extensions,
  source: EnqueueCall["source"],
  tasks: readonly Task[],
  send: (tasks: readonly Task[]) => Promise<Response>,
  errorOf?: (response: Response, index: number) => unknown,
): Promise<Response> {
  if (hooks.length === 0) return send(tasks);
  const ends: Promise<void>[] = [];
  const arrivals = tasks.map(snapshotOf).map(
    (task, i) =>
      new Promise<Task>((arrive, refuse) => {
        const call = callOf(task, source);
        const given: unknown[] = [];
        let hasArrived = false;
        const last = async () => {
          hasArrived = true;
          const attributes = { ...call.attributes };
          const hasAny = Object.values(attributes).some((value) => value !== undefined);
          arrive({ ...task, attributes: hasAny ? attributes : undefined });
          await ready;
          given.push(
            await sent.then(
              (response) => errorOf?.(response, i),
              (error) => error,
            ),
          );
          if (given[0] !== undefined) throw given[0];
        };
        const onError = (error: unknown) => {
          if (!hasArrived) refuse(error);
          else if (error !== given[0]) warnOfLateError(error);
        };
        ends.push(runHooks(hooks, call, last).catch(onError));
      }),
  );
  const sent = (tasks.length > 1 ? withinLimit(Promise.all(arrivals)) : Promise.all(arrivals)).then(
    send,
  );
  await Promise.allSettled([sent, ...ends]);
  return sent;
}

const arrivalSeconds = 10;

/** Hooks that share fewer permits than there are tasks would wait for each other for ever. */
function withinLimit<Value>(arrived: Promise<Value>): Promise<Value> {
  return new Promise((resolve, reject) => {
    const timer = createClientEffects().timers.after(arrivalSeconds * 1000, () => {
      const rule = "the tasks of one call are sent together, so a hook must not wait for another";
      reject(
        new QuorumQError(
          "timeout",
          `middleware: enqueue has not called next() within ${arrivalSeconds} s; ${rule}`,
        ),
      );
    });
    void arrived.then(resolve, reject).finally(() => timer.cancel());
  });
}

/** A hook may call `next` at once, when the request does not exist yet. */
const ready = Promise.resolve();

/** The caller may change its payload while the hooks run. */
function snapshotOf<Task extends OutgoingTask>(task: Task): Task {
  const { payload } = task;
  if (isUint8Array(payload) || payload instanceof EncodedPayload) return task;
  return { ...task, payload: new EncodedPayload(valueJson(payload, "payload"), []) };
}

function callOf(
  { queue, payload, attributes }: OutgoingTask,
  source: EnqueueCall["source"],
): EnqueueCall {
  return {
    queue: String(queue),
    source,
    get payload() {
      return payload instanceof EncodedPayload ? parseValue(payload.json) : payload;
    },
    attributes: { ...(attributes as EnqueueCall["attributes"]) },
  };
}

/** The caller must learn whether its task exists, so this error cannot replace the outcome. */
function warnOfLateError(error: unknown): void {
  warnOnce("middleware", `middleware: enqueue has thrown after next(): ${describeThrown(error)}`);
}
