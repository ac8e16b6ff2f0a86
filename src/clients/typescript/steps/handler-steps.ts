/** Implements `context.step`: checks the arguments, and converts values to and from JSON. */

import type { Duration } from "../../../common/base/task/duration.ts";
import { checkOptions, namesOf, secondsOfDuration } from "../check-options.ts";
import { describeThrown } from "../error-text.ts";
import {
  FailTask,
  invalidArgument,
  markStoredFailure,
  QuorumQError,
  TaskFailedError,
} from "../errors.ts";
import { base64Bytes } from "../host.ts";
import { formatTimeInput, withValue } from "../http/encode.ts";
import type { TimeInput } from "../http/types/common.ts";
import { toJson, warnDataLoss } from "../json-loss.ts";
import { checkQueueName, memberOptionNames } from "../producer/create-input.ts";
import { isTaskDefinition, type TaskDefinition } from "../tasks/definition.ts";
import { checkIndependent, prepareMember } from "../tasks/prepare.ts";
import { isThenable } from "../tasks/validate.ts";
import { parseOrFail } from "../worker/definition-handler.ts";
import { failureTextOf } from "../worker/worker-task.ts";
import type { InvokeOptions, StepCalls, StepContext, WaitForOptions } from "./api.ts";
import { isStepName, type StepExecution } from "./execution.ts";
import { deferKey, type StepLink, type StoredStep } from "./link.ts";
import { StepPromise } from "./step-promise.ts";

/** Creates the execution when a handler first needs it. */
export interface ExecutionSource {
  execution(): StepExecution;
  /** Returns the execution if it has been created. */
  currentExecution(): StepExecution | null;
}

const waitNames = namesOf<WaitForOptions>()(["timeout", "schema", "signal"]);
const childNames = new Set([...memberOptionNames, "delaySeconds"]);
const invokeNames = new Set([...childNames, "name"]);
invokeNames.delete("queue");
invokeNames.delete("payload");
const notForChildren = /\b(unique\w+|onDuplicate|idempotencyKey|runAt|batchId): unknown/u;
const childRule = "a child cannot be unique, or have an idempotency key, a run time or a batch";

/** One is created for every task, so it has a single field and its methods are on the prototype. */
export class HandlerSteps implements StepCalls {
  readonly #source: ExecutionSource;

  constructor(source: ExecutionSource) {
    this.#source = source;
  }

  run(name: string, work: (context: StepContext) => unknown): Promise<never> {
    return this.#start((call) => run(call, name, work));
  }

  sleep(name: string, duration: Duration): Promise<void> {
    const end = () => ({ durationSeconds: secondsOf("duration", duration) });
    return this.#startWait("sleep", (call) => sleep(call, name, end));
  }

  sleepUntil(name: string, time: TimeInput): Promise<void> {
    const end = () => ({ until: formatTimeInput("time", time) });
    return this.#startWait("sleepUntil", (call) => sleep(call, name, end));
  }

  waitFor(name: string, options?: WaitForOptions): Promise<never> {
    return this.#startWait("waitFor", (call) => waitFor(call, name, options));
  }

  invoke(task: TaskDefinition | string, payload: unknown, options?: InvokeOptions): Promise<never> {
    return this.#startWait("invoke", (call) => invoke(call, task, payload, options));
  }

  variable(name: string, initial: unknown): Promise<never> {
    return this.#start(({ execution }) => variable(execution, name, initial));
  }

  [deferKey](promise: PromiseLike<unknown>): void {
    this.#source.currentExecution()?.deferSuspension(promise);
  }

  /** Invalid arguments fail the task, since every attempt would pass them again. */
  #startWait(method: string, perform: (call: StepCall) => Promise<unknown>): Promise<never> {
    return this.#start((call) =>
      perform(call).catch((error: unknown) => {
        if (!(error instanceof QuorumQError) || error.code !== "invalid_argument") throw error;
        const advice = notForChildren.test(error.message) ? `; ${childRule}` : "";
        throw call.execution.fail(`step.${method}: ${error.message}${advice}`);
      }),
    );
  }

  /**
   * A handler that starts two steps and awaits them in turn never sees the second one's error. That
   * must not crash the process, so the promise counts as handled.
   */
  #start(perform: (call: StepCall) => Promise<unknown>): Promise<never> {
    const execution = this.#source.execution();
    const promise = new StepPromise(execution.onSubscribe);
    StepPromise.follow(promise, perform({ execution, promise }), true);
    return promise as Promise<unknown> as Promise<never>;
  }
}

interface StepCall {
  readonly execution: StepExecution;
  /** What the handler receives. */
  readonly promise: StepPromise;
}

const ignore = () => undefined;

/** An error that the handler does not await must not crash the process. */
function handled(promise: Promise<unknown>): Promise<never> {
  promise.catch(ignore);
  return promise as Promise<never>;
}

class RunContext implements StepContext {
  readonly idempotencyKey: string;
  readonly #link: StepLink;

  constructor(link: StepLink, name: string) {
    // Keys are often sent in HTTP headers.
    this.idempotencyKey = `${link.taskId}:${name.replace(/[^ -~]+/gu, encodeURIComponent)}`;
    this.#link = link;
  }

  /** A getter, because an AbortSignal costs more than the rest of a step. */
  get abortSignal(): AbortSignal {
    return this.#link.signal();
  }
}

async function run(
  { execution, promise }: StepCall,
  name: string,
  work: (c: StepContext) => unknown,
) {
  if (typeof work !== "function") throw invalidArgument("step.run: needs a name and a function");
  let failure: FailTask | undefined;
  const step = await execution.perform(name, "run", async () => {
    try {
      const value = await execution.call(work, new RunContext(execution.link, name));
      const json = jsonOf(execution, name, value);
      if (json === undefined) return { fields: "", outcome: { state: "completed" } };
      const outcome = { state: "completed", result: JSON.parse(json) } as const;
      return { fields: `,"result":${json}`, outcome };
    } catch (thrown) {
      const error = failureTextOf(thrown) || `the step "${name}" has failed`;
      if (!(thrown instanceof FailTask)) {
        const given: unknown = Object(thrown).name;
        const errorName = isStepName(given) ? given : "Error";
        execution.noteThrown(name, fieldsOf({ error, errorName }), promise);
        throw thrown;
      }
      failure = thrown;
      return { fields: fieldsOf({ error }), outcome: { state: "failed", error } };
    }
  });
  if (step.state === "completed") return step.result;
  const { error = `the step "${name}" has failed`, errorName } = step;
  if (errorName === undefined) throw failure ?? new FailTask(error);
  throw markStoredFailure(Object.assign(new Error(error), { name: errorName }));
}

/** Returns undefined for no value. @throws FailTask, and fails the task, if JSON cannot hold it */
function jsonOf(execution: StepExecution, name: string, value: unknown): string | undefined {
  try {
    return value === undefined ? undefined : toJson("its result", value, warnDataLoss);
  } catch (error) {
    throw execution.fail(`the step "${name}" cannot be stored: ${describeThrown(error, 0)}`);
  }
}

/** Returns the members of an object as JSON, with a leading comma. */
function fieldsOf(fields: object): string {
  const json = JSON.stringify(fields);
  return json === "{}" ? "" : `,${json.slice(1, -1)}`;
}

/** A computed duration may have become negative, and then means no wait. */
function secondsOf(name: string, duration: Duration): number {
  const seconds = secondsOfDuration(name, duration);
  if (Number.isFinite(seconds)) return Math.max(seconds, 0);
  throw invalidArgument(`${name}: must be a finite number of seconds, or a string such as "5m"`);
}

async function sleep(
  { execution, promise }: StepCall,
  name: string,
  end: () => object,
): Promise<void> {
  const fields = fieldsOf(end());
  await execution.perform(name, "sleep", () => ({ fields }), promise);
}

async function waitFor(
  { execution, promise }: StepCall,
  name: string,
  given: WaitForOptions | undefined,
) {
  const { timeout, schema, signal } = checkOptions(given, waitNames);
  const timeoutSeconds = timeout === undefined ? undefined : secondsOf("timeout", timeout);
  const create = () => {
    const abandoned = execution.abandonedWaits(signal ?? name);
    const replaces = abandoned.length > 0 ? abandoned : undefined;
    return { fields: fieldsOf({ signal, timeoutSeconds, replaces }) };
  };
  const { state, result = null } = await execution.perform(name, "signal", create, promise);
  if (state === "timed_out") return undefined;
  const explain = (error: unknown): never => {
    const advice = `to drop the signal, retry from the step "${name}" with discardSignals`;
    throw error instanceof FailTask ? new FailTask(`${error.message}; ${advice}`) : error;
  };
  try {
    const parsed = parseOrFail(schema, `signals.${signal ?? name}`, result);
    return execution.validated(isThenable(parsed) ? parsed.then(undefined, explain) : parsed);
  } catch (error) {
    return explain(error);
  }
}

async function invoke(
  { execution, promise }: StepCall,
  task: TaskDefinition | string,
  payload: unknown,
  given: InvokeOptions | undefined,
) {
  const definition = isTaskDefinition(task) ? task : undefined;
  const queue = definition?.name ?? (task as string);
  checkQueueName(queue, "task");
  if (definition) checkIndependent(definition);
  const { name = queue, ...options } = checkOptions(given, invokeNames);
  const create = async () => {
    const child = definition ? definition.with(payload, options) : { ...options, queue, payload };
    const prepared = await prepareMember(child, childNames, "options");
    const trace = prepared.fields["traceParent"] === undefined ? execution.link.trace() : {};
    const json = withValue({ ...prepared.fields, ...trace }, "payload", prepared.payload);
    return { fields: `,"task":${json}` };
  };
  const step = await execution.perform(name, "child", create, promise);
  if (step.childState === "failed") {
    const reject = (read: StoredStep) => Promise.reject(childErrorOf(read, queue));
    return execution.validated(execution.link.read(name).then(reject, () => reject(step)));
  }
  if (step.state !== "completed") throw childErrorOf(step, queue);
  const { resultBase64: base64 } = step;
  const result = base64 === undefined ? step.result : new Uint8Array(base64Bytes(base64));
  return execution.validated(parseOrFail(definition?.result, `results.${name}`, result));
}

function childErrorOf(step: StoredStep, queue: string): TaskFailedError {
  const { childId: id = "", childState: state = "failed", error, result } = step;
  const { childFailureReason: failureReason, childException: exception } = step;
  const child = { id, queue, state, error, failureReason, ...(exception && { exception }) };
  return markStoredFailure(new TaskFailedError(child, result));
}

async function variable(execution: StepExecution, name: string, initial: unknown) {
  const encode = (value: unknown) => jsonOf(execution, name, value) ?? "null";
  const step = await execution.perform(name, "variable", () => {
    const json = jsonOf(execution, name, initial);
    return { fields: null, outcome: { state: "completed", result: json && JSON.parse(json) } };
  });
  const save = async (value: unknown) => {
    const json = encode(value);
    await execution.saveVariable(name, json);
    opened.value = JSON.parse(json);
  };
  const opened = { value: step.result, save: (value: unknown) => handled(save(value)) };
  return opened;
}
