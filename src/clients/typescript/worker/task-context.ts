/**
 * The second argument of a handler. Most handlers use neither signal, logger nor trace, so getters
 * create them on demand. The getters are own properties, so that `{ ...context }` keeps them. All
 * contexts share the same getters: an object literal would create new ones per task, and V8 would
 * store each such object as a dictionary.
 */
import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import type { Duration } from "../../../common/base/task/duration.ts";
import type { ClientLogger } from "../logger.ts";
import { type ExecutionSource, HandlerSteps } from "../steps/handler-steps.ts";
import type { LeaseLink } from "../steps/lease-link.ts";
import { deferSuspension, type OutputSink } from "../steps/link.ts";
import { writeOutput } from "./output-writer.ts";
import type { TimeLimit } from "./time-limit.ts";
import type { TaskContext } from "./worker-task.ts";

/** The parts of a task that its context needs. */
export interface ContextTask extends Pick<TaskContext, "heartbeat" | "setCost">, ExecutionSource {
  readonly task: ReceivedTask;
  readonly timeLimit: TimeLimit | null;
  signal(): AbortSignal;
  trace(): TaskContext["trace"];
  stepLink(): LeaseLink;
  output(): OutputSink;
}

interface Parts {
  readonly held: ContextTask;
  readonly parent: ClientLogger;
  logger: ClientLogger | null;
}

/** This key holds a function, so that logging a context does not print the whole worker. */
const partsKey = Symbol("parts");

function getter(get: (parts: Parts) => unknown): PropertyDescriptor {
  return {
    enumerable: true,
    configurable: true,
    get(this: { [partsKey](): Parts }) {
      return get(this[partsKey]());
    },
  };
}

const signal = getter(({ held }) => held.signal());

const logger = getter((parts) => {
  const { id: taskId, queue, attempts: attempt } = parts.held.task;
  parts.logger ??= parts.parent.child({ taskId, queue, attempt });
  return parts.logger;
});

const trace = getter(({ held }) => held.trace());

/** Returns the task of a context that `createTaskContext` has created. */
export function taskOfContext(context: TaskContext): ContextTask {
  return (context as unknown as Record<typeof partsKey, () => Parts>)[partsKey]().held;
}

/** @param parent - the connection's logger */
export function createTaskContext(
  held: ContextTask,
  parent: ClientLogger,
  now: TaskContext["now"],
): TaskContext {
  const parts: Parts = { held, parent, logger: null };
  const getParts = (): Parts => parts;
  const context: object = {
    // `extendContext` sets these. Declaring them here lets V8 allocate the object only once.
    task: undefined,
    progress: undefined,
    log: undefined,
    results: undefined,
    client: undefined,
    now,
    step: new HandlerSteps(held),
    output: (text: string) => writeOutput(held, held.output(), text),
    setCost: (cost: number) => held.setCost(cost),
    heartbeat: (extendSeconds?: Duration) =>
      deferSuspension(context, held.heartbeat(extendSeconds)),
    [partsKey]: getParts,
  };
  Object.defineProperty(context, "abortSignal", signal);
  Object.defineProperty(context, "logger", logger);
  Object.defineProperty(context, "trace", trace);
  return context as TaskContext;
}
