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
import { exampleTask, newTaskFields, taskOptionFields } from "../../../common/api/schemas/tasks.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { failureReasons } from "../../../common/base/task/state.ts";
import { stepKinds, stepStates } from "../../../common/base/task/steps.ts";
import { finalStates } from "../../../common/base/webhooks.ts";

const { boolean, count, json, list, oneOf, string, time } = apiField;

/** A name of a step or signal: text without control characters. `checkStepName` bounds its bytes. */
export function stepNameField(description: string) {
  const lengths = { minLength: 1, maxLength: constants.stepNameBytes };
  return plain(Type.String({ ...lengths, pattern: "^[^\\x00-\\x1f\\x7f-\\x9f]+$", description }));
}

const seconds = { minimum: 0, maximum: constants.delaySecondsMax };

export const stepOps = ["load", "save", "variable", "sleep", "wait", "invoke", "suspend"] as const;

export const stepItemBody = strictObject(
  {
    taskId: naming("leasedTask", string("ID of the task")),
    leaseToken: apiField.token("The lease token that the claim returned"),
    op: oneOf(stepOps, "The operation"),
    name: Optional(stepNameField("Name of the step; required except for load and suspend")),
    result: Optional(apiField.raw("For save and variable: the step's result")),
    error: Optional(
      plain(
        Type.String({ minLength: 1, description: "For save: why the step failed permanently" }),
      ),
    ),
    errorName: Optional(stepNameField("For save with an error: the name of the error's class")),
    skip: Optional(
      plain(
        Type.Integer({
          minimum: 0,
          maximum: constants.stepsPerTask,
          description: "For load: how many finished steps to leave out, from the first; default: 0",
        }),
      ),
    ),
    durationMs: Optional(
      apiField.number("For save: how long the step ran, in milliseconds", {
        minimum: 0,
        maximum: constants.delaySecondsMax * 1000,
      }),
    ),
    durationSeconds: Optional(apiField.number("For sleep: seconds until it ends", seconds)),
    until: Optional(apiField.timeInput("For sleep: when it ends")),
    signal: Optional(stepNameField("For wait: name of the signal; default: the step's name")),
    timeoutSeconds: Optional(
      apiField.number("For wait: seconds until it times out; default: never", seconds),
    ),
    replaces: Optional(
      apiField.batch(
        stepNameField("Name of a wait for the same signal"),
        constants.stepsPerTask,
        "For wait: abandoned waits, whose provisional signals the new one may take over",
      ),
    ),
    confirm: Optional(boolean("For wait: whether to make its signal final; default: false")),
    task: Optional(
      Type.Object(
        { ...newTaskFields, ...taskOptionFields },
        { additionalProperties: false, description: "For invoke: the child task" },
      ),
    ),
    names: Optional(
      apiField.batch(
        stepNameField("Name of a sleep, wait or child step"),
        constants.stepsPerTask,
        "For suspend: the steps of which the first to finish resumes the task",
      ),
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
  ...signalBody.properties,
});

export const retryTaskBody = strictObject({
  fromStep: Optional(
    stepNameField(
      "The first step to run again, with all later ones; without it the task must have finished",
    ),
  ),
  discardSignals: Optional(
    boolean("Whether to delete the confirmed signals of the dropped steps; default: false"),
  ),
});

const exampleStep = {
  name: "quote",
  kind: "run",
  state: "completed",
  sequence: 1,
  attempt: 1,
  startedAt: exampleTime,
  finishedAt: exampleTime,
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
    attempt: count("The attempt of the task that stored the step"),
    startedAt: time("When the step started"),
    finishedAt: Optional(time("When the step finished")),
    until: Optional(time("When a sleep ends, or a wait times out")),
    signal: Optional(string("Name of the signal that the step waits for")),
    provisional: Optional(boolean("True until a worker has confirmed the signal of this wait")),
    childId: Optional(apiField.uuid("ID of the child task")),
    childState: Optional(oneOf(finalStates, "The state in which the child finished")),
    childFailureReason: Optional(oneOf(failureReasons, "Why the child failed")),
    result: Optional(json("The step's result, the signal's payload or the child's result")),
    resultBase64: Optional(string("Replaces a child's result that is not JSON (sent over gRPC)")),
    error: Optional(string("Why the step failed")),
    errorName: Optional(string("The class of an error that the handler has caught")),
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
  consumedBy: Optional(string("Name of the step that received it")),
});

export const taskStepsSchema = namedObject(
  "TaskSteps",
  {
    steps: list(stepSchema, "The task's steps, in order of creation"),
    signals: list(signalSchema, "The task's signals, in order of arrival"),
  },
  { steps: [exampleStep], signals: [{ name: "approved", receivedAt: exampleTime }] },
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
            list(stepSchema, "For load: the steps in the order in which they finished"),
          ),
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
