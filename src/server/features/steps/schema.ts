/** Request and response schemas of steps and signals. */
import Type, { Optional } from "typebox";
import {
  apiField,
  exampleTime,
  itemErrorSchema,
  namedObject,
  naming,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import {
  createTaskBody,
  exampleTask,
  exceptionBody,
  exceptionSchema,
  newTaskFields,
  queueOfKeyField,
  taskOptionFields,
  uniqueOptionFields,
} from "../../../common/api/schemas/tasks.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { backoffPolicies } from "../../../common/base/task/backoff-policies.ts";
import { failureReasons, taskEndings } from "../../../common/base/task/state.ts";
import { finishOutcomes, stepKinds, stepOps, stepStates } from "../../../common/base/task/steps.ts";
import { finalStates } from "../../../common/base/webhooks.ts";

const { boolean, count, json, list, oneOf, string, time } = apiField;

/** A name of a step or signal: text without control characters. `checkStepName` bounds its bytes. */
export function stepNameField(description: string) {
  const lengths = { minLength: 1, maxLength: constants.stepNameBytes };
  return plain(Type.String({ ...lengths, pattern: "^[^\\x00-\\x1f\\x7f-\\x9f]+$", description }));
}

const seconds = { minimum: 0, maximum: constants.delaySecondsMax };

function integer(description: string, minimum: number, maximum = Number.MAX_SAFE_INTEGER) {
  return plain(Type.Integer({ minimum, maximum, description }));
}

const milliseconds = { minimum: 0, maximum: constants.delaySecondsMax * 1000 };

const { runAt, uniqueKey, batchId } = createTaskBody.properties;

export const stepItemBody = strictObject(
  {
    taskId: naming("leasedTask", string("ID of the task")),
    leaseToken: Optional(
      apiField.token("The lease token that the claim returned; only a load works without it"),
    ),
    op: oneOf(stepOps, "The operation"),
    name: Optional(stepNameField("Name of the step")),
    names: Optional(
      apiField.batch(
        stepNameField("Name of a step"),
        constants.stepsPerTask + constants.cleanupSteps,
        "For suspend: the steps of which the first resumes the task. For confirm: failed steps",
      ),
    ),
    cleanup: Optional(boolean("Whether a new step runs even while its task is ending")),
    leadMs: Optional(
      apiField.number(
        "How long the handler worked outside steps before this one. For resume: the next graceMs",
        milliseconds,
      ),
    ),
    hasSteps: Optional(boolean("For open: whether the handler has called a step")),
    failureHook: Optional(boolean("For open: whether every failure of the task needs a cleanup")),
    after: Optional(integer("For load: leaves out the steps with an order up to this one", 0)),
    result: Optional(apiField.raw("For save: the step's result. For checkpoint: the loop's state")),
    attempt: Optional(
      integer("For save and fail: the number of the step's attempt; default: 1", 1),
    ),
    durationMs: Optional(
      apiField.number("For save and fail: how long the attempt ran, in milliseconds", milliseconds),
    ),
    error: Optional(plain(Type.String({ description: "For fail: why the attempt failed" }))),
    exception: Optional(exceptionBody),
    errorData: Optional(apiField.raw("For fail: what a worker needs to restore the error")),
    maxAttempts: Optional(integer("For fail: the step's attempts; default: the task's", 1)),
    backoffPolicy: Optional(oneOf(backoffPolicies, "For fail: replaces the task's policy")),
    backoffSeconds: Optional(apiField.number("For fail: replaces the task's base delay", seconds)),
    backoffMaxSeconds: Optional(
      apiField.number("For fail: replaces the task's longest delay", seconds),
    ),
    delaySeconds: Optional(apiField.number("For fail: replaces the backoff", seconds)),
    postpone: Optional(boolean("For fail: whether the attempt does not count")),
    repeat: Optional(
      boolean("For fail with postpone: whether a cancel spares the step if one was interrupted"),
    ),
    durationSeconds: Optional(apiField.number("For sleep: seconds until it ends", seconds)),
    until: Optional(apiField.timeInput("For sleep: when it ends")),
    signal: Optional(stepNameField("For wait: name of the signal; default: the step's name")),
    timeoutSeconds: Optional(
      apiField.number(
        "For wait, invoke and wait_batch: seconds until it times out; default: never",
        seconds,
      ),
    ),
    signalNumber: Optional(integer("For take: the signal that the wait was loaded with", 1)),
    discard: Optional(boolean("For take: whether to drop the signal and keep waiting")),
    task: Optional(
      Type.Object(
        { ...newTaskFields, ...taskOptionFields, runAt, uniqueKey, ...uniqueOptionFields, batchId },
        { additionalProperties: false, description: "For invoke: the child task" },
      ),
    ),
    batchId: Optional(naming("batchMember", apiField.name("For wait_batch: ID of the batch"))),
    rounds: Optional(integer("For checkpoint: the number of finished rounds", 0)),
    done: Optional(boolean("For checkpoint: whether the loop has ended with this result")),
    tentative: Optional(
      boolean("For suspend: whether the task resumes after a minute, unless a stay follows"),
    ),
    coalesce: Optional(
      boolean("For suspend: whether to collect the outcomes of several children before resuming"),
    ),
    outcome: Optional(oneOf(finishOutcomes, "For finish: how the handler has ended")),
    hasBranches: Optional(
      boolean("For finish: whether other branches of the handler need a cleanup if the task fails"),
    ),
    hasRunningSteps: Optional(
      boolean("For finish: whether a step has begun, and its outcome is not stored"),
    ),
  },
  "StepItem",
);

/** Each item is validated with `stepItemBody`, so an invalid one does not fail the others. */
export const changeStepsBody = strictObject({
  items: apiField.items(constants.batchItems, "Operations on the steps of any leased tasks"),
});

export const signalBody = strictObject({
  name: stepNameField("Name of the signal"),
  payload: Optional(apiField.raw("Data for the step that waits")),
  signalId: Optional(stepNameField("A task counts the signals with this ID only once")),
});

export const keyedSignalBody = strictObject({
  idempotencyKey: plain(
    apiField.nonEmpty(constants.idempotencyKeyBytes, "The key with which the task was created"),
  ),
  queue: Optional(queueOfKeyField),
  ...signalBody.properties,
});

export const retryTaskBody = strictObject({
  fromStep: Optional(
    stepNameField(
      "The first step to run again, with all later ones unless it is a failed cleanup step; without it the task must have finished",
    ),
  ),
  discardSignals: Optional(
    boolean("Whether the signals of the dropped steps are deleted, not read again; default: false"),
  ),
  compensated: Optional(
    boolean(
      "Confirms that a failed or canceled task has undone the work that fromStep drops; default: false",
    ),
  ),
  repeat: Optional(
    boolean(
      "Whether steps may take effect a second time: those of a completed task, dropped ones that were not undone, those of a purged child, or a failed cleanup step although later steps may have replaced it or undone the work, which can ship a refunded order; default: false",
    ),
  ),
  force: Optional(
    boolean(
      "Whether the task continues although a compensation may have undone its work, which can ship a refunded order, and a completed task runs again although a successor needs its result",
    ),
  ),
});

const exampleStep = {
  name: "quote",
  kind: "run",
  state: "completed",
  sequence: 1,
  startedAt: exampleTime,
  order: 1,
  finishedAt: exampleTime,
  attempts: 1,
  result: { price: 7 },
};

const omitted = Optional(boolean("True if the value is too large for this response"));

export const stepSchema = namedObject(
  "Step",
  {
    name: string("Name of the step within its task"),
    kind: oneOf(stepKinds, "What the step does"),
    state: oneOf(stepStates, "State of the step"),
    sequence: count("Orders the task's steps by creation; it can have gaps"),
    startedAt: time("When the step started"),
    order: Optional(count("Orders the task's steps by when they finished")),
    finishedAt: Optional(time("When the step finished")),
    until: Optional(
      time("When a sleep ends, a wait or child times out, or the next attempt is due"),
    ),
    leadMs: Optional(
      count("How long the handler worked outside steps before this one; at least 1 beside others"),
    ),
    provisional: Optional(
      boolean("True until a worker has taken this wait's signal, or has acted on this failure"),
    ),
    cleanup: Optional(boolean("True if the step runs even while its task is ending")),
    pinned: Optional(boolean("True if the next attempt of the handler must reach this step")),
    waived: Optional(boolean("True if a retry has allowed the handler to skip this cleanup step")),
    attempts: Optional(count("The attempts of a run step so far")),
    rounds: Optional(count("The finished rounds of a loop")),
    signal: Optional(string("Name of the signal that the step waits for")),
    signalNumber: Optional(count("Identifies the signal that has ended the wait")),
    discardedSignals: Optional(count("The invalid signals that the wait has skipped")),
    childId: Optional(apiField.uuid("ID of the child task")),
    batchId: Optional(string("ID of the batch that the step waits for")),
    childState: Optional(oneOf(finalStates, "The state in which the child finished")),
    childFailureReason: Optional(oneOf(failureReasons, "Why the child failed")),
    result: Optional(
      json(
        "The step's result, the loop's state, the signal's payload, the child's result or the batch",
      ),
    ),
    resultBase64: Optional(string("Replaces a child's result that is not JSON (sent over gRPC)")),
    error: Optional(string("Why the step, or its last attempt, failed")),
    exception: Optional(exceptionSchema),
    errorData: Optional(json("What a worker needs to restore the error")),
    omitted,
  },
  exampleStep,
);

export const signalSchema = namedObject("Signal", {
  name: string("Name of the signal"),
  signalId: Optional(string("The ID that the sender gave it")),
  payload: Optional(json("The payload as it was sent")),
  omitted,
  receivedAt: time("When the signal arrived"),
});

export const taskStepsSchema = namedObject(
  "TaskSteps",
  {
    steps: list(stepSchema, "The task's steps, in order of creation"),
    signals: list(
      signalSchema,
      `The task's unread signals, in order of arrival: the oldest ${constants.signalsListed} of each name`,
    ),
  },
  { steps: [exampleStep], signals: [{ name: "approved", receivedAt: exampleTime }] },
);

const endingSchema = Type.Object(
  {
    state: oneOf(taskEndings, "The state in which the task ends"),
    final: Optional(boolean("True if the task must not complete, even if no step is refused")),
    hasSteps: Optional(boolean("True if an open has said that the handler has called a step")),
    unwound: Optional(boolean("True if the handler has already seen the failure")),
    interruptedBefore: Optional(
      integer("If a step may have been interrupted: the order at which the task was canceled", 1),
    ),
    failureReason: Optional(oneOf(failureReasons, "Why the task fails")),
    error: Optional(string("The error with which it fails")),
    exception: Optional(exceptionSchema),
  },
  { description: "For open and load: present if the task is in its cleanup" },
);

export const stepResultsSchema = namedObject(
  "StepResults",
  {
    results: list(
      Type.Union([
        itemErrorSchema,
        Type.Object({
          step: Optional(stepSchema),
          steps: Optional(
            list(stepSchema, "For open and load: the steps in the order in which they finished"),
          ),
          generation: Optional(string("For open and load: changes when a retry changes steps")),
          restarts: Optional(
            Type.Record(Type.String(), count("The number in an idempotency key"), {
              description: 'For open and load: by the name of a step, or "" for all others',
            }),
          ),
          graceMs: Optional(count("For open and load: how long to wait before a suspension")),
          ending: Optional(endingSchema),
          isEnding: Optional(boolean("For other operations: true if the task is in its cleanup")),
        }),
      ]),
      "One entry per item, in request order",
    ),
  },
  { results: [{}, { steps: [exampleStep] }] },
);

export const signalSentSchema = namedObject(
  "SignalSent",
  {
    taskId: apiField.uuid("ID of the task"),
    duplicate: boolean("True if the task already had a signal with this `signalId`"),
  },
  { taskId: exampleTask.id, duplicate: false },
);
