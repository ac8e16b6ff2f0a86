/** Serializes steps and signals by hand, so that their values are copied verbatim. */
import { formatTime } from "../../../common/base/rfc3339.ts";
import { failureReasons, taskStates } from "../../../common/base/task/state.ts";
import { stepKinds, stepStates } from "../../../common/base/task/steps.ts";
import type { HttpCall } from "../../edge/http/route.ts";
import { entryKind, entryState, type StepEntry } from "./entry.ts";
import { decodeStepName } from "./names.ts";

const omitted = ',"omitted":true';
const quoted = (stored: string) => JSON.stringify(decodeStepName(stored));

export function stepJson({ context }: HttpCall, step: StepEntry): string {
  const { kind, value } = step;
  let json = `{"name":${quoted(step.name)},"kind":"${stepKinds[kind]}"`;
  json += `,"state":"${stepStates[step.state]}","sequence":${step.sequence}`;
  json += `,"attempt":${step.attempt},"startedAt":"${formatTime(step.startedMs)}"`;
  if (step.finishedMs > 0) json += `,"finishedAt":"${formatTime(step.finishedMs)}"`;
  if (step.dueMs > 0) json += `,"until":"${formatTime(step.dueMs)}"`;
  if (kind === entryKind.wait) json += `,"signal":${quoted(step.subject)}`;
  if (step.isProvisional) json += ',"provisional":true';
  if (kind === entryKind.run && step.subject !== "") json += `,"errorName":${quoted(step.subject)}`;
  if (kind === entryKind.child) json += `,"childId":"${step.subject}"`;
  if (kind === entryKind.child && step.link > 0)
    json += `,"childState":"${taskStates[step.link - 1]}"`;
  if (step.childReason > 0)
    json += `,"childFailureReason":"${failureReasons[step.childReason - 1]}"`;
  if (value === null) return `${json}${step.valueBytes > 0 ? omitted : ""}}`;
  if (step.state === entryState.failed)
    return `${json},"error":${JSON.stringify(value.toString())}}`;
  // Only a child's result can have arrived over gRPC, which does not validate it.
  const isJson = kind !== entryKind.child || context.reader.isJson(value, 0, value.length);
  return isJson
    ? `${json},"result":${value.toString()}}`
    : `${json},"resultBase64":"${value.toString("base64")}"}`;
}

/** @param consumedBy - the name of the step that has consumed the signal */
export function signalJson(signal: StepEntry, consumedBy: string | undefined): string {
  let json = `{"name":${quoted(signal.name)}`;
  if (signal.subject !== "") json += `,"signalId":${quoted(signal.subject)}`;
  if (signal.value !== null) json += `,"payload":${signal.value.toString()}`;
  else if (signal.valueBytes > 0) json += omitted;
  json += `,"receivedAt":"${formatTime(signal.startedMs)}"`;
  return consumedBy === undefined ? `${json}}` : `${json},"consumedBy":${quoted(consumedBy)}}`;
}
