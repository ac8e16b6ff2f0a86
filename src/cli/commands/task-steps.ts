/** `quorumq task steps`, `task signal` and `task retry`. */

import { compactJson } from "../../clients/typescript/http/json-source.ts";
import type {
  SignalRecord,
  StepRecord,
  TaskStepsRecord,
} from "../../common/api/generated/types.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { jsonBytes, readInput } from "../inputs.ts";
import { type Cell, type Output, valueCell } from "../output.ts";
import type { CliSession } from "../session.ts";
import { taskFlags } from "./task-flags.ts";
import { findTaskId, resolveTaskId } from "./task-id.ts";

export interface StepFlags {
  readonly idempotencyKey?: string;
  readonly step?: string;
  readonly file?: string;
}

export async function runTaskSteps(
  session: CliSession,
  [given]: readonly string[],
  { idempotencyKey, step: name }: StepFlags,
): Promise<number> {
  const { output, terminal } = session;
  const client = await session.client();
  const id = await findTaskId(client, given, idempotencyKey);
  if (name !== undefined) {
    const step = await client.tasks.getStep(id, name);
    output.print(step, () => output.fields(stepFields(step)));
    return cliExitCodes.ok;
  }
  const found = await client.tasks.steps(id);
  const lines = stepLines(output, found).slice(1);
  output.print(found, () => lines);
  if (lines.length === 0 && !output.isJson) terminal.note("no steps or signals");
  return cliExitCodes.ok;
}

export async function runTaskSignal(
  session: CliSession,
  args: readonly string[],
  flags: StepFlags,
): Promise<number> {
  const { idempotencyKey, file } = flags;
  const [name, text, extra] = idempotencyKey === undefined ? args.slice(1) : args;
  if (name === undefined || extra !== undefined) {
    throw usageError("specify a task id or --idempotency-key, and then the name of the signal");
  }
  if (text !== undefined && file !== undefined) {
    throw usageError("payload: give it once, as an argument or by --file");
  }
  const given = file === undefined ? text : await readInput(session.terminal, file);
  const payload = given === undefined ? undefined : jsonBytes(Buffer.from(given), "payload", false);
  const client = await session.client();
  const task =
    idempotencyKey === undefined ? await resolveTaskId(client, args[0] ?? "") : { idempotencyKey };
  const sent = await client.tasks.signal(task, name, payload, taskFlags.signal.read(flags));
  session.output.print(sent, () => [
    `${sent.taskId} ${sent.duplicate ? "had already received" : "received"} ${name}`,
  ]);
  return cliExitCodes.ok;
}

export async function runTaskRetry(
  session: CliSession,
  [given]: readonly string[],
  flags: StepFlags,
): Promise<number> {
  const client = await session.client();
  const id = await findTaskId(client, given, flags.idempotencyKey);
  const task = await client.tasks.retry(id, taskFlags.retry.read(flags));
  session.output.print(task, () => [`${task.id} ${task.state}`]);
  return cliExitCodes.ok;
}

/** Returns the tables of steps and signals that have rows, each after an empty line. */
export function stepLines(output: Output, { steps, signals }: TaskStepsRecord): readonly string[] {
  return [
    ...(steps.length > 0 ? ["", output.table(stepColumns, steps.map(stepRow))] : []),
    ...(signals.length > 0 ? ["", output.table(signalColumns, signals.map(signalRow))] : []),
  ];
}

const stepColumns = ["STEP", "KIND", "STATE", "ATTEMPT", "STARTED", "FINISHED", "DETAILS"];
const signalColumns = ["SIGNAL", "ID", "RECEIVED", "CONSUMED BY", "PAYLOAD"];

function stepRow(step: StepRecord): readonly Cell[] {
  const { name, kind, state, attempt, startedAt, finishedAt = "-", signal, until } = step;
  const isWaiting = state === "waiting";
  const details = [
    step.childId && `task ${step.childId}`,
    isWaiting && signal && `for ${signal}`,
    isWaiting && until && `until ${until}`,
    step.error ?? valueCell(resultOf(step), step.omitted),
  ];
  return [name, kind, state, attempt, startedAt, finishedAt, details.filter(Boolean).join(" ")];
}

function signalRow(signal: SignalRecord): readonly Cell[] {
  const { name, signalId = "-", receivedAt, consumedBy = "-", payloadText, omitted } = signal;
  const payload = valueCell(payloadText && compactJson(payloadText), omitted);
  return [name, signalId, receivedAt, consumedBy, payload];
}

function stepFields(step: StepRecord): readonly (readonly [string, Cell | undefined])[] {
  return [
    ["step", step.name],
    ["kind", step.kind],
    ["state", step.state],
    ["attempt", step.attempt],
    ["started", step.startedAt],
    ["finished", step.finishedAt],
    ["until", step.until],
    ["signal", step.signal],
    ["child", step.childId],
    ["child's state", step.childState],
    ["child's failure reason", step.childFailureReason],
    ["error", step.error],
    [step.resultBase64 === undefined ? "result" : "result, base64", resultOf(step)],
  ];
}

function resultOf({ resultText, resultBase64 }: StepRecord): string | undefined {
  return resultBase64 ?? (resultText && compactJson(resultText));
}
