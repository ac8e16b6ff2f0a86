/** Serializes steps and signals by hand, so that their values are copied verbatim. */
import { decodeWith } from "../../../common/base/codec.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { failureReasons, taskStates } from "../../../common/base/task/state.ts";
import { type StepState, stepKinds, stepStates } from "../../../common/base/task/steps.ts";
import { decodeException } from "../../../engine/queue/state/task-exceptions.ts";
import type { HttpCall } from "../../edge/http/route.ts";
import { endingOf, reasonUnit, stepFlags } from "./column.ts";
import { entryFlags, entryKind, entryState, replaceable, type StepEntry } from "./entry.ts";
import { failureCodec } from "./failure.ts";
import { decodeStepName } from "./names.ts";
import type { ListedSignal, LoadedSteps } from "./queries.ts";

const omitted = ',"omitted":true';
const quoted = (stored: string) => JSON.stringify(decodeStepName(stored));

function stateOf({ kind, state }: StepEntry): StepState {
  if (state === entryState.waiting && kind === entryKind.run) return "retrying";
  if (state === entryState.waiting && kind === entryKind.loop) return "running";
  return stepStates[state] as StepState;
}

export function stepJson({ context }: HttpCall, step: StepEntry): string {
  const { kind, value, flags } = step;
  const state = stateOf(step);
  let json = `{"name":${quoted(step.name)},"kind":"${stepKinds[kind]}","state":"${state}"`;
  json += `,"sequence":${step.sequence},"startedAt":"${formatTime(step.startedMs)}"`;
  if (step.finishOrder > 0)
    json += `,"order":${step.finishOrder},"finishedAt":"${formatTime(step.finishedMs)}"`;
  if (step.dueMs > 0) json += `,"until":"${formatTime(step.dueMs)}"`;
  if (step.amount > 0) json += `,"leadMs":${step.amount}`;
  if (flags & entryFlags.isProvisional) json += ',"provisional":true';
  if (flags & entryFlags.isCleanup) json += ',"cleanup":true';
  if (flags & entryFlags.isPinned) json += ',"pinned":true';
  if (flags & entryFlags.isWaived) json += ',"waived":true';
  json += fieldsOfKind(step);
  if (value === null) return `${json}${step.valueBytes > 0 ? omitted : ""}}`;
  const hasResult = state === "completed" || (kind === entryKind.loop && state !== "canceled");
  if (!hasResult) return `${json}${failureJson(value)}}`;
  // Only a child's result can have arrived over gRPC, which does not validate it.
  const isJson = kind !== entryKind.child || context.reader.isJson(value, 0, value.length);
  return isJson
    ? `${json},"result":${value.toString()}}`
    : `${json},"resultBase64":"${value.toString("base64")}"}`;
}

function fieldsOfKind({ kind, subject, count, link, child }: StepEntry): string {
  switch (kind) {
    case entryKind.run:
      return `,"attempts":${count}`;
    case entryKind.loop:
      return `,"rounds":${count}`;
    case entryKind.wait:
      return (
        `,"signal":${quoted(subject)}` +
        (link > 0 ? `,"signalNumber":${link}` : "") +
        (count > 0 ? `,"discardedSignals":${count}` : "")
      );
    case entryKind.child:
      return (
        (subject === "" || child?.isPending ? "" : `,"childId":"${subject}"`) +
        (link > 0 && link !== replaceable ? `,"childState":"${taskStates[link - 1]}"` : "") +
        (count > 0 ? `,"childFailureReason":"${failureReasons[count - 1]}"` : "")
      );
    case entryKind.batch:
      return subject === "" ? "" : `,"batchId":"${subject}"`;
    default:
      return "";
  }
}

/** Returns members with a leading comma. */
function failureJson(value: Buffer): string {
  const { error, exception, data } = decodeWith(failureCodec, value);
  let json = error.length > 0 ? `,"error":${JSON.stringify(error.toString())}` : "";
  if (exception.length > 0) json += `,"exception":${JSON.stringify(decodeException(exception))}`;
  return data.length > 0 ? `${json},"errorData":${data.toString()}` : json;
}

export function loadedJson(call: HttpCall, loaded: LoadedSteps): string {
  const { steps, number, generation, flags, failure } = loaded;
  let json = `{"steps":[${steps.map((step) => stepJson(call, step)).join()}]`;
  json += `,"generation":"${number}-${generation}"`;
  if (loaded.restarts.length > 0)
    json += `,"restarts":{${loaded.restarts.map(({ name, count }) => `${quoted(name)}:${count}`).join()}}`;
  if (loaded.graceMs > 0) json += `,"graceMs":${loaded.graceMs}`;
  const state = endingOf(flags);
  if (state === null) return `${json}}`;
  json += `,"ending":{"state":"${state}"`;
  if (flags & stepFlags.hasSteps) json += ',"hasSteps":true';
  if (flags & stepFlags.isUnwound) json += ',"unwound":true';
  if (loaded.isEndingFinal) json += ',"final":true';
  if (flags & stepFlags.isInterrupted) json += `,"interruptedBefore":${loaded.endingOrder}`;
  if (state === "failed")
    json += `,"failureReason":"${failureReasons[Math.floor(flags / reasonUnit) - 1]}"`;
  return `${json}${failure ? failureJson(failure) : ""}}}`;
}

export function signalJson(signal: ListedSignal): string {
  let json = `{"name":${quoted(signal.name)}`;
  if (signal.id !== "") json += `,"signalId":${quoted(signal.id)}`;
  if (signal.payload !== null) json += `,"payload":${signal.payload.toString()}`;
  else if (signal.payloadBytes > 0) json += omitted;
  return `${json},"receivedAt":"${formatTime(signal.receivedMs)}"}`;
}
