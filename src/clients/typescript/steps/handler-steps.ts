/** Implements `context.step`: checks the arguments, and converts values to and from JSON. */

import type { StandardSchemaV1 } from "@standard-schema/spec";
import { constants } from "../../../common/base/constants/index.ts";
import { backoffPolicies } from "../../../common/base/task/backoff-policies.ts";
import { parseDuration } from "../../../common/base/task/duration.ts";
import { abandonedText } from "../../../common/base/task/steps.ts";
import { checkOptions, namesOf, secondsOfDuration } from "../check-options.ts";
import { FailTask, invalidArgument, QuorumQError, TaskFailedError } from "../errors.ts";
import { base64Bytes, emitWarning } from "../host.ts";
import { formatTimeInput, withValue } from "../http/encode.ts";
import type { TimeInput } from "../http/types/common.ts";
import { checkQueueName, memberOptionNames } from "../producer/create-input.ts";
import { isTaskDefinition, type SignalSchemas, type TaskDefinition } from "../tasks/definition.ts";
import { checkIndependent, prepareMember } from "../tasks/prepare.ts";
import { isThenable } from "../tasks/validate.ts";
import { decodeData, decodeValue } from "../values/encoding.ts";
import { parseOrFail } from "../worker/definition-handler.ts";
import { checkTimeLimit } from "../worker/options.ts";
import type {
  InvokeOptions,
  LoopRound,
  RunOptions,
  StepCalls,
  StepContext,
  WaitForBatchOptions,
  WaitForOptions,
} from "./api.ts";
import { observeAll } from "./branches.ts";
import { type CallSpec, isStepName, type StepRequest, withdrawn } from "./call.ts";
import { skippedHandler } from "./conclusion.ts";
import type { BranchScope, StepExecution } from "./execution.ts";
import {
  type CleanupHooks,
  deferKey,
  fieldsOf,
  neverSettles,
  prepareKey,
  type StepLink,
  type StoredStep,
} from "./link.ts";
import { type AttemptRules, isUnstorableError, stepValueJson } from "./outcome-fields.ts";
import { attemptStep } from "./run-step.ts";
import { markStepError, restoreError } from "./step-errors.ts";
import { roundPrefix } from "./step-log.ts";
import { observeRaces, StepPromise } from "./step-promise.ts";

/** Creates the execution when a handler first needs it. */
export interface ExecutionSource {
  execution(): StepExecution;
  /** Returns the execution if it has been created. */
  currentExecution(): StepExecution | null;
}

/** Where a `step` object is used. */
interface Scope extends BranchScope {
  readonly isCleanup: boolean;
  /** Whether one of the loops is a compensation, whatever other branches have received since. */
  readonly isCompensation: boolean;
}

const topScope: Scope = { rounds: [], prefix: "", isCleanup: false, isCompensation: false };

/** What the implementation of a method gets. */
interface StepCall {
  readonly execution: StepExecution;
  readonly scope: Scope;
  readonly promise: StepPromise;
  /** Calls `StepExecution.perform` for the step with this name in the scope. */
  perform(
    name: string,
    spec: Omit<CallSpec, "name" | "isCleanup" | "isCompensation" | "promise">,
  ): Promise<StoredStep>;
}

const runNames = namesOf<RunOptions>()([
  "maxAttempts",
  "backoffPolicy",
  "backoffSeconds",
  "backoffMaxSeconds",
  "timeLimitSeconds",
]);
const waitNames = namesOf<WaitForOptions>()(["timeout", "schema", "signal"]);
const batchNames = namesOf<WaitForBatchOptions>()(["timeout"]);
const childNames = new Set([
  ...memberOptionNames,
  "delaySeconds",
  "runAt",
  "batchId",
  "uniqueKey",
  "uniqueFor",
  "uniqueSeconds",
  "onDuplicate",
  "maxDelaySeconds",
]);
const invokeNames = new Set([...childNames, "name", "timeout"]);
invokeNames.delete("queue");
invokeNames.delete("payload");

/** One is created for every task, so it has few fields and its methods are on the prototype. */
export class HandlerSteps implements StepCalls {
  readonly #source: ExecutionSource;
  readonly #scope: Scope;

  constructor(source: ExecutionSource, scope = topScope) {
    this.#source = source;
    this.#scope = scope;
    observeRaces();
    observeAll();
  }

  get cleanup(): StepCalls {
    return new HandlerSteps(this.#source, { ...this.#scope, isCleanup: true });
  }

  run(name: string, work: (context: StepContext) => unknown, options?: RunOptions): Promise<never> {
    return this.#start("run", (call) => run(call, name, work, options));
  }

  sleep(name: string, duration: string): Promise<void> {
    return this.#start("sleep", (call) =>
      sleep(call, name, { durationSeconds: secondsOf("duration", duration) }),
    );
  }

  sleepUntil(name: string, time: TimeInput): Promise<void> {
    return this.#start("sleepUntil", (call) =>
      sleep(call, name, { until: formatTimeInput("time", time) }),
    );
  }

  waitFor(name: string, options?: WaitForOptions): Promise<never> {
    return this.#start("waitFor", (call) => waitFor(call, name, options));
  }

  invoke(task: TaskDefinition | string, payload: unknown, options?: InvokeOptions): never {
    const child = new ChildLink(this.invoke);
    const promise = this.#start("invoke", (call) =>
      invoke(call, child, task, payload, options).catch((error: unknown) => {
        child.refuse(() => error);
        throw error;
      }),
    );
    const execution = this.#source.execution();
    void Object.defineProperty(promise, "id", { get: () => child.id });
    return Object.assign(promise, { cancel: () => child.cancel(execution) }) as never;
  }

  waitForBatch(name: string, batchId: string, options?: WaitForBatchOptions): Promise<never> {
    return this.#start("waitForBatch", (call) => waitForBatch(call, name, batchId, options));
  }

  loop(name: string, initial: unknown, body: (state: never, round: LoopRound) => unknown) {
    return this.#start("loop", (call) => loop(call, this.#source, name, initial, body));
  }

  [deferKey](promise: PromiseLike<unknown>): void {
    this.#source.currentExecution()?.deferSuspension(promise);
  }

  /** Gives the execution what a definition declares. With hooks, it returns only once they are armed. */
  [prepareKey](
    signals: SignalSchemas | undefined,
    hooks: CleanupHooks | null,
    handle: () => unknown,
  ) {
    const execution = this.#source.execution();
    execution.signals = signals;
    if (hooks === null) return handle();
    execution.hooks = hooks;
    return execution.opened().then(() => {
      const { log } = execution;
      const needsReplay = !log.ending?.unwound && (log.ending?.hasSteps || log.hasWork);
      return log.ending === null || needsReplay ? handle() : skippedHandler;
    });
  }

  /**
   * Invalid arguments fail the task, since every attempt would pass them again. A handler that starts two
   * steps and awaits them in turn may never see the second one's error, so the promise counts as handled.
   */
  #start(method: string, implement: (call: StepCall) => Promise<unknown>): Promise<never> {
    const execution = this.#source.execution();
    const scope = this.#scope;
    const promise = new StepPromise(execution.changed);
    const isClosed = execution.phase === "closed" || execution.phase === "probing";
    if (execution.isCleanupOver && isClosed)
      warnOfLateCall(execution.link, scope.isCleanup ? `cleanup.${method}` : method);
    if (execution.isDisposed || execution.isDropped(scope.rounds)) {
      execution.strand(promise);
      return promise as Promise<unknown> as Promise<never>;
    }
    const { prefix, isCleanup, isCompensation } = scope;
    const perform: StepCall["perform"] = (own, { kind, begin, check, onStored, rounds }) => {
      const name = typeof own === "string" && own !== "" ? prefix + own : own;
      return execution.perform({
        name,
        kind,
        isCleanup,
        isCompensation,
        promise,
        begin,
        check,
        onStored,
        rounds,
      });
    };
    const errorOf = (error: unknown) => {
      const isInvalid = error instanceof QuorumQError && error.code === "invalid_argument";
      const thrown =
        isInvalid && !ownErrors.has(error)
          ? execution.fail(`step.${method}: ${error.message}`)
          : error;
      execution.claimBranches(thrown, scope);
      return thrown;
    };
    let outcome: Promise<unknown>;
    try {
      outcome = implement({ execution, scope, promise, perform });
    } catch (error) {
      outcome = Promise.reject(error);
    }
    StepPromise.follow(promise, outcome, errorOf);
    return promise as Promise<unknown> as Promise<never>;
  }
}

/** Warns for every task, because each one may need a person to compensate it. */
function warnOfLateCall({ taskId, queue }: StepLink, method: string): void {
  const subject = `step.${method} does not run for the task ${taskId} in ${queue}`;
  const advice =
    "its branch compensates nothing further. Move the work that precedes it into a step";
  emitWarning(`${subject}, because its handler has already ended; ${advice}`);
}

/** The errors that the functions of steps and the bodies of loops have thrown. */
const ownErrors = new WeakSet<object>();

function asOwn<Thrown>(error: Thrown): Thrown {
  if (typeof error === "object" && error !== null) ownErrors.add(error);
  return error;
}

/** Returns a step unless the ending of its task has canceled it. */
function unlessCanceled(execution: StepExecution, step: StoredStep): StoredStep {
  if (step.state === "canceled") throw execution.refusal();
  return step;
}

async function run(
  { execution, scope, perform }: StepCall,
  name: string,
  work: (context: StepContext) => unknown,
  options: RunOptions | undefined,
) {
  if (typeof work !== "function") throw invalidArgument("needs a name and a function");
  const rules = options === undefined ? noRules : rulesOf(options);
  const begin: CallSpec["begin"] = (call) => attemptStep(execution, call, work, rules);
  const step = unlessCanceled(execution, await perform(name, { kind: "run", begin }));
  if (step.state === "completed") return decodeValue(step.result);
  const key = `${execution.link.taskId}:${step.name}`;
  const error = restoreError(step.errorData, step.error ?? "", step.exception?.stack, key);
  const isOutOfAttempts = !(error instanceof FailTask);
  throw asOwn(
    markStepError(error, { name: step.name, isCleanup: scope.isCleanup, isOutOfAttempts }),
  );
}

const noRules: AttemptRules = {};

function rulesOf(options: RunOptions): AttemptRules {
  const rules = checkOptions(options, runNames) as AttemptRules;
  const { maxAttempts = 1, backoffPolicy = "fixed" } = rules;
  if (!Number.isSafeInteger(maxAttempts) || maxAttempts < 1)
    throw invalidArgument("maxAttempts: must be an integer, 1 or more");
  if (!(backoffPolicies as readonly string[]).includes(backoffPolicy))
    throw invalidArgument(`backoffPolicy: must be one of ${backoffPolicies.join(", ")}`);
  for (const name of ["backoffSeconds", "backoffMaxSeconds"] as const) {
    const seconds = rules[name] ?? 0;
    if (!(seconds >= 0 && seconds <= constants.delaySecondsMax))
      throw invalidArgument(`${name}: must be 0..${constants.delaySecondsMax}`);
  }
  checkTimeLimit(rules.timeLimitSeconds);
  return rules;
}

/** A number could mean seconds or milliseconds. A computed duration may be negative, and means no wait. */
function secondsOf(name: string, duration: unknown): number {
  if (typeof duration !== "string")
    throw invalidArgument(`${name}: needs a unit, such as "5s", "500ms" or "1 day"`);
  const isNegative = duration.startsWith("-") && parseDuration(duration.slice(1)) !== null;
  return isNegative ? 0 : secondsOfDuration(name, duration);
}

async function sleep({ execution, perform }: StepCall, name: string, end: object): Promise<void> {
  const begin = () => ({ op: "sleep", fields: fieldsOf(end) }) as const;
  unlessCanceled(execution, await perform(name, { kind: "sleep", begin }));
}

async function waitFor({ execution, perform }: StepCall, name: string, given?: WaitForOptions) {
  const { timeout, schema: own, signal = name } = checkOptions(given, waitNames);
  const timeoutSeconds = timeout === undefined ? undefined : secondsOf("timeout", timeout);
  const { signals } = execution;
  if (!isStepName(signal)) throw invalidArgument(`${JSON.stringify(signal)} is not a valid name`);
  if (signals !== undefined && !Object.hasOwn(signals, signal))
    throw invalidArgument(`the definition's signals do not include "${signal}"`);
  const schema = own ?? signals?.[signal];
  const begin = () => ({ op: "wait", fields: fieldsOf({ signal, timeoutSeconds }) }) as const;
  const parse = (payload: unknown) =>
    parseOrFail(schema, `signals.${signal}`, decodeData(payload), execution.link.hidesValues);
  const check = async (payload: unknown) => {
    try {
      await parse(payload);
      return null;
    } catch (error) {
      if (error instanceof FailTask) return error.message;
      throw error;
    }
  };
  const step = unlessCanceled(execution, await perform(name, { kind: "signal", begin, check }));
  return step.state === "timed_out" ? undefined : validated(execution, parse(step.result ?? null));
}

async function waitForBatch(
  { execution, scope, perform }: StepCall,
  name: string,
  batchId: string,
  given: WaitForBatchOptions | undefined,
) {
  const { timeout } = checkOptions(given, batchNames);
  if (typeof batchId !== "string") throw invalidArgument("needs a name and the id of a batch");
  const timeoutSeconds = timeout === undefined ? undefined : secondsOf("timeout", timeout);
  const begin = () =>
    ({ op: "wait_batch", fields: fieldsOf({ batchId, timeoutSeconds }) }) as const;
  const step = unlessCanceled(execution, await perform(name, { kind: "batch", begin }));
  if (step.state !== "failed") return step.result;
  const code = step.error === "no such batch" ? "not_found" : "invalid_argument";
  const error = new QuorumQError(code, `the step "${step.name}" has failed: ${step.error}`);
  throw markStepError(error, {
    name: step.name,
    isCleanup: scope.isCleanup,
    isOutOfAttempts: false,
  });
}

/** Returns a schema's output. If that is a promise, no other step is delivered until it settles. */
function validated(execution: StepExecution, value: unknown): unknown {
  if (isThenable(value)) execution.deferSuspension(value, true);
  return value;
}

/** The handle of a child, and the place from which it was invoked. */
class ChildLink {
  name = "";
  stack?: string;
  resolve: (id: string) => void = () => undefined;
  /** The error is created only if the handler asks for the id, because that tells the handler of an ending. */
  refuse: (errorOf: () => unknown) => void = () => undefined;
  readonly #outcome = new Promise<string | (() => unknown)>((resolve) => {
    this.resolve = this.refuse = resolve;
  });
  #id: Promise<string> | undefined;

  constructor(caller: (...args: never[]) => unknown) {
    Error.captureStackTrace?.(this, caller);
  }

  get id(): Promise<string> {
    this.#id ??= this.#outcome.then((one) =>
      typeof one === "string" ? one : Promise.reject(one()),
    );
    this.#id.catch(() => undefined);
    return this.#id;
  }

  cancel(execution: StepExecution): Promise<void> {
    const send = () => execution.send("cancel", fieldsOf({ name: this.name }));
    const sent = this.id.then(send).then(() => undefined);
    execution.deferSuspension(sent);
    return sent;
  }
}

async function invoke(
  { execution, scope, perform }: StepCall,
  child: ChildLink,
  task: TaskDefinition | string,
  payload: unknown,
  given: InvokeOptions | undefined,
) {
  const definition = isTaskDefinition(task) ? task : undefined;
  const queue = definition?.name ?? (task as string);
  checkQueueName(queue, "task");
  if (definition) checkIndependent(definition);
  const { name = queue, timeout, ...options } = checkOptions(given, invokeNames);
  const timeoutSeconds = timeout === undefined ? undefined : secondsOf("timeout", timeout);
  const begin = async () => {
    const bound = definition ? definition.with(payload, options) : { ...options, queue, payload };
    const hidesValues = execution.link.hidesValues === true;
    const { payload: stored, ...fields } = await prepareMember(
      bound,
      childNames,
      "options",
      hidesValues,
    );
    const trace = fields["traceParent"] === undefined ? execution.link.trace() : {};
    const time = fields["runAt"] as TimeInput | undefined;
    const runAt = time === undefined ? undefined : formatTimeInput("runAt", time);
    const json = withValue({ ...fields, ...trace, runAt }, "payload", stored);
    return { op: "invoke", fields: `${fieldsOf({ timeoutSeconds })},"task":${json}` } as const;
  };
  const errorOf = (step: StoredStep) => {
    const origin = { name: step.name, isCleanup: scope.isCleanup, isOutOfAttempts: false };
    if (step.childId === undefined && step.childState === "canceled")
      return markStepError(new QuorumQError("canceled", abandonedText), origin);
    return markStepError(childErrorOf(step, queue, child.stack), origin);
  };
  const onStored = (stored: StoredStep) => {
    child.name = stored.name;
    if (stored.childId !== undefined) child.resolve(stored.childId);
    else if (stored.state === "failed") child.refuse(() => errorOf(stored));
    else if (stored.state === "canceled") {
      // The task must not complete without its child, even if nothing awaits that.
      execution.wasRefused ||= execution.phase !== "probing";
      child.refuse(() => execution.refusal());
    }
  };
  const step = unlessCanceled(execution, await perform(name, { kind: "child", begin, onStored }));
  if (step.state !== "completed") throw errorOf(step);
  const { resultBase64: base64 } = step;
  const result =
    base64 === undefined ? decodeData(step.result) : new Uint8Array(base64Bytes(base64));
  const schema: StandardSchemaV1 | undefined = definition?.result;
  return validated(
    execution,
    parseOrFail(schema, `results.${name}`, result, execution.link.hidesValues),
  );
}

/** Its stack is that of the call of `invoke`, and its cause is the child's own error. */
function childErrorOf(step: StoredStep, queue: string, callStack = ""): TaskFailedError {
  const { childId: id = "", childState: state = "failed", error: text, exception } = step;
  const child = { id, queue, state, error: text, failureReason: step.childFailureReason };
  const error = new TaskFailedError({ ...child, ...(exception && { exception }) });
  error.message = `the step "${step.name}" has failed: ${id === "" ? text : error.message}`;
  error.stack = `${error.name}: ${error.message}${callStack.slice(callStack.indexOf("\n"))}`;
  if (exception === undefined) return error;
  const { type: name = "Error", message = "", stack } = exception;
  const cause = restoreError({ classes: ["Error"], name, message }, message, stack);
  return Object.defineProperty(error, "cause", {
    value: cause,
    configurable: true,
    writable: true,
  });
}

/** What `done` returns. */
class LoopEnd {
  readonly result: unknown;

  constructor(result: unknown) {
    this.result = result;
  }
}

const done = (result: unknown) => new LoopEnd(result) as never;

/** No replay writes the output of a finished round again. A lost lease is left to the request to report. */
function afterOutput({ link }: StepExecution, request: StepRequest) {
  const unlessLost = (error: QuorumQError) => {
    if (error.code !== "lease_lost" && error.code !== "not_found") throw error;
  };
  return (
    link
      .output()
      .flush()
      ?.catch(unlessLost)
      .then(() => request) ?? request
  );
}

function checkpointOf(name: string, rounds: number, value: unknown, isDone: boolean): StepRequest {
  const json = stepValueJson(name, isDone ? "result" : "state", value);
  const result = json === undefined ? undefined : JSON.parse(json);
  const step = {
    name,
    kind: "loop",
    state: isDone ? "completed" : "running",
    rounds,
    result,
  } as const;
  const fields =
    fieldsOf({ rounds, done: isDone || undefined }) + (json ? `,"result":${json}` : "");
  return { op: "checkpoint", fields, step };
}

async function loop(
  { execution, scope, promise }: StepCall,
  source: ExecutionSource,
  own: string,
  initial: unknown,
  body: (state: never, round: LoopRound) => unknown,
) {
  if (typeof body !== "function") throw invalidArgument("needs a name, a state and a function");
  if (!isStepName(own)) throw invalidArgument(`${JSON.stringify(own)} is not a valid name`);
  const name = scope.prefix + own;
  const { isCleanup } = scope;
  const isCompensation = scope.isCompensation || (isCleanup && execution.followsFailure);
  /** Stores the state after some rounds, unless that has been done. The handler awaits only the end. */
  const checkpoint = async (
    rounds: number,
    value: unknown,
    isDone: boolean,
    mustBeStored = false,
  ) => {
    const request = checkpointOf(name, rounds, value, isDone);
    return execution.perform({
      name,
      kind: "loop",
      isCleanup,
      isCompensation,
      promise: isDone ? promise : null,
      rounds,
      mustBeStored,
      begin: () => afterOutput(execution, request),
    });
  };
  const fail = (error: unknown) =>
    error instanceof FailTask && isUnstorableError(error.message)
      ? execution.failLoop(error, promise)
      : Promise.reject(error);
  const stored = await execution.enterLoop(name, promise, isCleanup);
  let step: Pick<StoredStep, "state" | "rounds" | "result">;
  try {
    const json = stored ? undefined : stepValueJson(name, "state", initial);
    step = stored
      ? await checkpoint(stored.rounds ?? 0, undefined, stored.state === "completed")
      : { state: "running", result: json && JSON.parse(json) };
    // The steps of a round are dropped, so the loop itself must tell a replay to wait for it.
    if (!stored && execution.isLateBesideCalls) step = await checkpoint(0, initial, false);
  } catch (error) {
    return fail(error);
  }
  while (step.state === "running") {
    const round = step.rounds ?? 0;
    const prefix = roundPrefix(name, round);
    const inner = new HandlerSteps(source, {
      rounds: [...scope.rounds, [name, round]],
      prefix,
      isCleanup,
      isCompensation,
    });
    execution.outputPart = `round:${prefix}`;
    let next: unknown;
    try {
      next = await body(decodeValue(step.result) as never, { step: inner, round, done });
    } catch (error) {
      throw asOwn(error);
    }
    const isDone = next instanceof LoopEnd;
    const value = isDone ? (next as LoopEnd).result : next;
    const store = (mustBeStored: boolean) =>
      execution.isDropped(scope.rounds)
        ? neverSettles()
        : checkpoint(round + 1, value, isDone, mustBeStored);
    // A body that ignores errors must not keep its task from ending, so a step precedes the next round.
    // A replay calls it whenever the checkpoint is not stored, even if the body had returned in time.
    const mayBeRefused = !isDone && !isCleanup;
    try {
      if (!mayBeRefused || !execution.refusesWork) {
        step = await store(mayBeRefused);
        continue;
      }
    } catch (error) {
      if (error !== withdrawn) return fail(error);
    }
    try {
      await inner.run("(next round)", () => undefined);
    } catch (error) {
      throw asOwn(error);
    }
    step = await store(false).catch(fail);
  }
  execution.exitLoop(name);
  return decodeValue(step.result);
}
