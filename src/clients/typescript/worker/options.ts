/** The public interface and options of a worker. */

import { constants } from "../../../common/base/constants/index.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import type { Emits } from "../emitter.ts";
import { invalidArgument, type QuorumQError } from "../errors.ts";
import type { WorkerEvents } from "../events.ts";
import { checkQueueName } from "../producer/create-input.ts";
import type { StopOptions } from "./shutdown.ts";
import type { TaskHandler } from "./worker-task.ts";

/** The names in `WorkerOptions`. */
export const workerOptionNames = [
  "queues",
  "handler",
  "concurrency",
  "prefetch",
  "parkedExecutions",
  "claimSize",
  "leaseSeconds",
  "timeLimitSeconds",
  "workerId",
  "isShutdownError",
  "failureDelayMs",
  "onError",
] as const;

/** @typeParam Tasks - the payload type of each queue; by default any queue has any payload */
export interface WorkerOptions {
  /** The queues to claim from. Defaults to all that the token allows. */
  readonly queues?: readonly string[] | undefined;
  readonly handler: TaskHandler;
  /** The maximum number of handlers that run at the same time, 1..2000. Defaults to 10. */
  readonly concurrency?: number | undefined;
  /**
   * The number of tasks to claim ahead of a free handler, 0..1000. Their leases are renewed too.
   * Tasks of queues that are ordered, or have a limit or a tripped circuit breaker, are claimed only
   * for a free handler, and so are all tasks over HTTP.
   *
   * By default, the worker prefetches up to `concurrency` tasks while there is a backlog, handlers are
   * short and payloads average at most 32 KiB. Those that have not started after 200 ms return to their
   * places in the queue, and use no attempt even if the worker crashes. 0 turns this off.
   */
  readonly prefetch?: number | undefined;
  /**
   * The number of handlers of suspended tasks to keep in memory, 0..100,000. If such a task returns to this
   * worker, its handler continues instead of starting from the top. Defaults to ten times `concurrency`,
   * and at least 100. Fewer are kept once half of the heap is in use, and none with an `execute` middleware.
   */
  readonly parkedExecutions?: number | undefined;
  /** The maximum number of tasks per claim, 1..1000. Defaults to 100. */
  readonly claimSize?: number | undefined;
  /**
   * The lease duration in seconds, 1..86,400. A disconnected worker keeps working until the lease
   * expires, and the tasks of a dead worker are redelivered then. Choose a lease longer than any
   * handler blocks the event loop, because no renewal is sent during that time. Defaults to the
   * task's `leaseSeconds`, then its queue's, then the server's (300).
   */
  readonly leaseSeconds?: number | undefined;
  /**
   * The time limit for a handler in seconds, 0.001..86,400, for tasks without their own. When it is
   * exceeded, the handler's signal is aborted; 2 s later its slot is freed and the attempt fails,
   * whether or not the handler has returned. Defaults to no limit.
   */
  readonly timeLimitSeconds?: number | undefined;
  /**
   * The name shown with each task that the worker holds, at most 128 characters. Defaults to the
   * host name, process id and SDK version. A restarted worker recovers only the tasks of one that had
   * the default name.
   */
  readonly workerId?: string | undefined;
  /**
   * Decides whether a handler's error may be the result of a shutdown. Such a task is returned
   * without using up an attempt if the worker is stopping, or `stop` is called within 2 s. The
   * default accepts errors that report a child process ended by SIGTERM or SIGINT, because systemd
   * and Heroku signal every process. It must not throw.
   */
  readonly isShutdownError?: ((error: unknown) => boolean) | undefined;
  /**
   * Delays the report of any other failed attempt by 0 to 2000 ms, without holding its slot. If
   * `stop` is called meanwhile, `isShutdownError` is asked again. Defaults to 0.
   */
  readonly failureDelayMs?: number | undefined;
  /**
   * Called for errors outside handlers: a lost connection, or a rejected settlement (the task is
   * then redelivered, or another worker has settled it). Equivalent to `on("error")`, but
   * registered from the start. It must not throw.
   */
  readonly onError?: ((error: QuorumQError, taskId: string | undefined) => void) | undefined;
}

/**
 * A worker. Its events (`WorkerEvents`) report on tasks and on the connection:
 *
 * @example
 * worker.on("completed", ({ task, durationMs }) => histogram.observe(durationMs));
 * worker.on("failed", ({ task, error }) => alert(task.queue, error));
 * worker.once("drained", () => worker.stop());
 */
export interface Worker extends Emits<WorkerEvents> {
  /**
   * Connects and starts claiming tasks. Resolves once the first connection is established, or if the
   * worker is stopped before that.
   * @throws QuorumQError, such as unauthenticated or permission_denied, if the server rejects the
   *   worker
   */
  start(): Promise<void>;
  /**
   * Stops claiming and returns the tasks whose handlers have not started. Running handlers get
   * `graceSeconds` (20 by default) to finish; then their signals are aborted. The task of an
   * aborted handler is returned when the handler ends, whatever its outcome, or after 2 s if it is
   * still running. A returned task does not use up an attempt.
   *
   * Resolves when everything is acknowledged and the connection is closed, and at most 8 s after
   * the grace period if no server responds. The default thus fits the 30 s after which Kubernetes,
   * ECS and Heroku kill a process. A second call can only shorten the grace period.
   */
  stop(options?: StopOptions): Promise<void>;
}

/** A worker as the SDK itself sees it. */
export interface ProcessWorker extends Worker {
  /**
   * Stops, and returns the running tasks without waiting for their handlers, because the process ends
   * within `clientExitMs`. They become ready only after that time. A task with a single attempt stays
   * leased, since its handler must not start again.
   */
  handBack(): Promise<void>;
}

/** @throws QuorumQError invalid_argument */
export function checkQueues(queues: readonly string[]): void {
  if (queues.length > constants.claimQueues) {
    throw invalidArgument(`queues: at most ${constants.claimQueues}`);
  }
  for (const queue of queues) checkQueueName(queue);
}

/** @throws QuorumQError invalid_argument */
export function checkTimeLimit(seconds: number | undefined): void {
  const { minimum, maximum } = taskFields.timeLimitSeconds;
  if (seconds === undefined || (seconds >= minimum && seconds <= maximum)) return;
  throw invalidArgument(`timeLimitSeconds: must be ${minimum}..${maximum}`);
}

/** @throws QuorumQError invalid_argument */
export function checkRange(
  name: string,
  value: number,
  [min, max]: readonly [number, number],
): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw invalidArgument(`${name}: must be an integer, ${min}..${max}`);
}
