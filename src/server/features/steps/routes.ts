/** HTTP routes of steps and signals. */

import type Type from "typebox";
import { exampleClaimedTask, exampleTask, taskSchema } from "../../../common/api/schemas/tasks.ts";
import { itemErrorJson } from "../../../common/api/wire-errors.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { contentBytesOf } from "../../../common/base/task/grant.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { fieldTooLarge, pathParameter, pathTaskId, requestedId } from "../../edge/http/fields.ts";
import { audited, heldJson, inSlices } from "../../edge/http/handler-tools.ts";
import { adminWrite, type HttpCall, JsonText, routeFactory } from "../../edge/http/route.ts";
import {
  findByKey,
  readVisibleTask,
  type TaskKey,
  taskParameter,
} from "../../edge/http/routes/read.ts";
import { fieldError } from "../../edge/http/validation.ts";
import { checkStepName, parseStepItems, rawBytesOf } from "./items.ts";
import { loadedJson, signalJson, stepJson } from "./json.ts";
import { encodeStepName } from "./names.ts";
import type { ListedSteps } from "./queries.ts";
import {
  changeStepsBody,
  keyedSignalBody,
  retryTaskBody,
  signalBody,
  signalSentSchema,
  stepItemBody,
  stepNameField,
  stepResultsSchema,
  stepSchema,
  taskStepsSchema,
} from "./schema.ts";
import { childIsPending, type StepItemOutcome, type StepService } from "./service.ts";

type StepCall<Body = unknown> = HttpCall<StepService, Body>;

const tag = { name: "steps", description: "Durable steps, sleeps, signals and child tasks" };
const route = routeFactory<StepService>(tag, {
  ...taskParameter,
  name: stepNameField("Name of the step"),
});

const held = { taskId: exampleTask.id, leaseToken: exampleClaimedTask.leaseToken };
const exampleSignal = { name: "approved", payload: { by: "ada" }, signalId: "click-7" };

export const stepRoutes = [
  route({
    id: "changeSteps",
    endpoint: "POST /tasks/steps",
    summary: "Load and store the steps of leased tasks; each item succeeds or fails individually",
    role: "worker",
    scope: "codeq:result",
    queues: "named",
    body: changeStepsBody,
    item: stepItemBody,
    example: {
      items: [
        { ...held, op: "invoke", name: "receipt", task: { queue: "mail", payload: { order: 7 } } },
        { ...held, op: "save", name: "quote", result: { price: 7 } },
      ],
    },
    bodyBytes: "result",
    response: [200, stepResultsSchema, "One entry per item"],
    async handle(call) {
      const outcomes = new Array<StepItemOutcome>(call.body.items.length).fill(undefined);
      const byShard = await inSlices(call, parseStepItems(call, outcomes));
      await call.service.run(call.identity, byShard, outcomes, call.deps.clock.wallMs());
      const error = sharedError(outcomes);
      if (error) throw error;
      return inSlices(call, resultsJson(call, outcomes));
    },
  }),
  route({
    id: "getTaskSteps",
    endpoint: "GET /tasks/:id/steps",
    summary: "Get a task's steps and its unread signals",
    role: "any",
    response: [200, taskStepsSchema, "The steps and signals, without large values"],
    handle: async (call) => inSlices(call, entriesJson(call, await readEntries(call))),
  }),
  route({
    id: "getTaskStep",
    endpoint: "GET /tasks/:id/steps/:name",
    summary: "Get one step of a task, with its whole value",
    role: "any",
    response: [200, stepSchema, "The step"],
    async handle(call) {
      const [step] = (await readEntries(call, encodeStepName(pathParameter(call, "name")))).steps;
      if (!step) throw new QueueError("not_found", "no such step");
      return heldJson(call, step.valueBytes, () => stepJson(call, step));
    },
  }),
  route({
    id: "signalTask",
    endpoint: "POST /tasks/:id/signals",
    summary: "Send a signal to a task, which keeps it until a step waits for it",
    role: "producer",
    body: signalBody,
    example: exampleSignal,
    bodyBytes: "payload",
    response: [200, signalSentSchema, "The task has the signal"],
    handle: (call) => sendSignal(call, async () => requestedId(call)),
  }),
  route({
    id: "signalByIdempotencyKey",
    endpoint: "POST /signals",
    summary: "Send a signal to the task that was created with an idempotency key",
    role: "producer",
    queues: "allowed",
    body: keyedSignalBody,
    example: { idempotencyKey: "order-7", ...exampleSignal },
    bodyBytes: "payload",
    response: [200, signalSentSchema, "The task has the signal"],
    handle: (call) => sendSignal(call, () => findKeyedTask(call, call.body)),
  }),
  route({
    id: "retryTask",
    endpoint: "POST /tasks/:id/retry",
    summary: "Run a finished task again, or a task from one of its steps",
    ...adminWrite,
    body: retryTaskBody,
    example: { fromStep: "quote" },
    response: [200, taskSchema, "The task"],
    async handle(call) {
      const id = requestedId(call);
      const { fromStep, discardSignals = false, force = false, repeat = false } = call.body;
      const { compensated = false } = call.body;
      if (fromStep === undefined && (discardSignals || compensated)) {
        throw fieldError(compensated ? "compensated" : "discardSignals", "requires fromStep");
      }
      const target = {
        taskId: pathTaskId(call),
        ...(fromStep && { fromStep, discardSignals }),
        ...(force && { force }),
        ...(repeat && { repeat }),
        ...(compensated && { compensated }),
      };
      const name = encodeStepName(fromStep ?? "");
      const options = {
        name,
        discardsSignals: discardSignals,
        isForced: force,
        repeats: repeat,
        isCompensated: compensated,
      };
      await audited(call, "retry task", target, () => call.service.retry(call.tenant, id, options));
      const task = await readVisibleTask(call, id);
      return heldJson(call, contentBytesOf(task), () => call.json.task(task));
    },
  }),
];

async function readEntries(call: StepCall, name?: string): Promise<ListedSteps> {
  return call.service.read(call.identity, requestedId(call), name);
}

async function sendSignal(
  call: StepCall<Type.Static<typeof signalBody>>,
  findTask: () => Promise<Buffer>,
) {
  const name = checkStepName(call.body.name, "", "name");
  const signalId = encodeStepName(call.body.signalId ?? "");
  if (signalId.length > constants.stepNameBytes) {
    throw fieldError("signalId", `must have at most ${constants.stepNameBytes} bytes`);
  }
  const payload = rawBytesOf(call, call.body.payload, "", "payload");
  const id = await findTask();
  const duplicate = await call.service.signal(call.tenant, id, { name, signalId, payload });
  return { taskId: formatTaskId(id), duplicate };
}

async function findKeyedTask(call: StepCall, key: TaskKey): Promise<Buffer> {
  if (Buffer.byteLength(key.idempotencyKey) > constants.idempotencyKeyBytes) {
    const { message } = fieldTooLarge("idempotencyKey", constants.idempotencyKeyBytes);
    throw new QueueError("invalid_argument", message, { field: "idempotencyKey" });
  }
  return (await findByKey(call, key)).id;
}

/** Errors with which a node rejects items before it has done anything. */
const sharedCodes = ["not_leader", "no_leader", "overloaded", "draining", "insufficient_storage"];

/** Returns the error that all items share, if it is one for which a client repeats the request. */
function sharedError(outcomes: readonly StepItemOutcome[]): QueueError | null {
  const [first] = outcomes;
  if (!(first instanceof QueueError) || !sharedCodes.includes(first.code)) return null;
  if (outcomes.includes(childIsPending)) return null;
  const isShared = outcomes.every((one) => one instanceof QueueError && one.code === first.code);
  return isShared ? first : null;
}

function* resultsJson(call: HttpCall, outcomes: readonly StepItemOutcome[]): Slices<JsonText> {
  const parts = new Array<string>(outcomes.length).fill("{}");
  for (let i = 0; i < outcomes.length; i++) {
    const outcome = outcomes[i];
    if (outcome === undefined) continue;
    if (outcome instanceof QueueError) parts[i] = itemErrorJson(outcome, {});
    else if ("steps" in outcome) parts[i] = loadedJson(call, outcome);
    else {
      const step = outcome.step ? [`"step":${stepJson(call, outcome.step)}`] : [];
      parts[i] = `{${[...step, ...(outcome.isEnding ? ['"isEnding":true'] : [])].join()}}`;
    }
    yield;
  }
  return new JsonText(`{"results":[${parts.join()}]}`);
}

function* entriesJson(call: HttpCall, listed: ListedSteps): Slices<JsonText> {
  const steps: string[] = [];
  for (const step of listed.steps) {
    steps.push(stepJson(call, step));
    yield;
  }
  const signals = listed.signals.map(signalJson);
  return new JsonText(`{"steps":[${steps.join()}],"signals":[${signals.join()}]}`);
}
