/** The hooks that an application adds to a client: middleware, and a codec. */
import type { TaskAttributes } from "../../common/base/task/attributes.ts";
import { checkList } from "./check-options.ts";
import { invalidArgument } from "./errors.ts";
import type { ValueCodec } from "./values/codec.ts";
import type { WorkerTask } from "./worker/worker-task.ts";

/** A task that is about to be created. Its payload has been validated. */
export interface EnqueueCall {
  readonly queue: string;
  /** How it is created. For a `schedule` or the follow-up of a `batch`, the hook runs when that is saved. */
  readonly source: "enqueue" | "child" | "workflow" | "batch" | "schedule";
  /** A copy of the payload as it is stored, before the codec. */
  readonly payload: unknown;
  /** The task's attributes. What a hook adds before `next` travels with the task, unencrypted. */
  readonly attributes: Record<string, TaskAttributes[string] | undefined>;
}

/** One run of a handler, from the delivery of its task until it ends or the task is suspended. */
export interface Execution {
  readonly task: WorkerTask;
  /** Whether the handler has given up the task to wait, and will run again. It is set when `next` settles. */
  readonly isSuspended: boolean;
}

/**
 * Hooks around the calls of a client. The first middleware of a list is the outermost. A hook must call `next`
 * or throw. It cannot change a result or hide an error, so what it returns is ignored.
 */
export interface Middleware {
  /**
   * Runs in the caller's asynchronous context, once for each task. An error before `next` refuses the call.
   * @param next - resolves when the task exists, and is rejected with the error that the caller gets
   */
  enqueue?(call: EnqueueCall, next: () => Promise<void>): unknown;
  /**
   * Runs around the validation, the handler, and `onCancel` or `onFailure`. Its error takes the place of the
   * handler's outcome.
   * @param next - resolves to the result, or to undefined after a suspension or a cleanup. It is rejected with the
   *   error of the attempt, also that of a step which will be retried.
   */
  execute?(execution: Execution, next: () => Promise<unknown>): unknown;
}

type Hook<Subject, Result> = (subject: Subject, next: () => Promise<Result>) => unknown;

/** The checked hooks of a client. */
export interface Extensions {
  readonly codec: ValueCodec | undefined;
  readonly enqueue: readonly Hook<EnqueueCall, void>[];
  readonly execute: readonly Hook<Execution, unknown>[];
  /** Whether errors omit the messages of schemas, which may quote a value that the codec protects. */
  readonly hidesValues: boolean;
}

export const noExtensions: Extensions = {
  codec: undefined,
  enqueue: [],
  execute: [],
  hidesValues: false,
};

/** @throws QuorumQError invalid_argument */
export function extensionsOf(
  middleware: readonly Middleware[] = [],
  codec?: ValueCodec,
): Extensions {
  checkList("middleware", middleware);
  for (const [i, one] of middleware.entries()) {
    const hooks = [one?.enqueue, one?.execute].filter((hook) => hook !== undefined);
    if (hooks.length === 0 || hooks.some((hook) => typeof hook !== "function"))
      throw invalidArgument(`middleware[${i}]: must have the method enqueue or execute`);
  }
  if (codec !== undefined && [codec.encode, codec.decode].some((one) => typeof one !== "function"))
    throw invalidArgument("codec: must have the methods encode and decode");
  return {
    codec,
    enqueue: middleware.flatMap((one) => one.enqueue?.bind(one) ?? []),
    execute: middleware.flatMap((one) => one.execute?.bind(one) ?? []),
    hidesValues: codec !== undefined,
  };
}

const ignore = () => undefined;

/** Calls `last` inside the hooks. Returns its outcome, unless a hook throws. */
export async function runHooks<Subject, Result>(
  [hook, ...inner]: readonly Hook<Subject, Result>[],
  subject: Subject,
  last: () => Promise<Result>,
): Promise<Result> {
  if (hook === undefined) return last();
  let rest: Promise<Result> | undefined;
  const next = () => {
    rest ??= runHooks(inner, subject, last);
    rest.catch(ignore);
    return rest;
  };
  try {
    await hook(subject, next);
  } finally {
    // A hook that does not wait must not free the slot of a handler that is still running.
    await rest?.catch(ignore);
  }
  if (rest === undefined) throw new Error("middleware: a hook must call next() or throw");
  return rest;
}
