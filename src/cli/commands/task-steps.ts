/** `quorumq task steps`, `task signal` and `task retry`. */

import { compactJson } from "../../clients/typescript/http/json-source.ts";
import type {
  SignalRecord,
  StepRecord,
  TaskStepsRecord,
} from "../../common/api/generated/types.ts";
import { usageError } from "../exit-codes.ts";
import { readPayload } from "../inputs.ts";
import { type Cell, type Output, valueCell } from "../output.ts";
import type { Registry } from "../registry.ts";
import type { CliSession } from "../session.ts";
import { chainLines } from "./exception-view.ts";
import { taskFlags } from "./task-flags.ts";
import { byKey, findTaskId, inQueue, resolveTaskId } from "./task-id.ts";

interface StepFlags {
  readonly idempotencyKey?: string;
  readonly queue?: string;
  readonly step?: string;
  readonly file?: string;
}

export function registerSteps(task: Registry["program"], { act }: Registry): void {
  task
    .command("steps [id]")
    .description("print a task's steps and unread signals")
    .option(...byKey)
    .option(...inQueue)
    .option("--step <name>", "print this step with its whole value")
    .action(act(runTaskSteps));
  taskFlags.signal
    .addTo(task.command("signal"))
    .description("send a signal, which is kept until the task waits for it")
    .argument("[id]", "task id; omit it with --idempotency-key")
    .argument("[name]", "name of the signal (required)")
    .argument("[payload]", "JSON (default: none)")
    .option(...byKey)
    .option(...inQueue)
    .option("-f, --file <path>", "read the payload from a file, - for standard input")
    .action(act(runTaskSignal));
  taskFlags.retry
    .addTo(task.command("retry [id]"))
    .description("run a finished task again, or a task from one of its steps (admin)")
    .option(...byKey)
    .option(...inQueue)
    .action(act(runTaskRetry));
}

async function runTaskSteps(
  session: CliSession,
  [given]: readonly string[],
  { step: name, ...key }: StepFlags,
): Promise<void> {
  const { output, terminal } = session;
  const client = await session.client();
  const id = await findTaskId(client, given, key);
  if (name !== undefined) {
    const step = await client.tasks.getStep(id, name);
    const stack = step.exception ? ["", ...chainLines("exception", step.exception)] : [];
    output.print(step, () => [...output.fields(stepFields(step)), ...stack]);
    return;
  }
  const found = await client.tasks.steps(id);
  const lines = stepLines(output, found).slice(1);
  output.print(found, () => lines);
  if (lines.length === 0 && !output.isJson) terminal.note("no steps or signals");
}

async function runTaskSignal(
  session: CliSession,
  args: readonly string[],
  flags: StepFlags,
): Promise<void> {
  const { idempotencyKey, queue } = flags;
  const [name, text, extra] = idempotencyKey === undefined ? args.slice(1) : args;
  if (name === undefined || extra !== undefined) {
    throw usageError("specify a task id or --idempotency-key, and then the name of the signal");
  }
  const payload = await readPayload(session.terminal, text, flags.file);
  const client = await session.client();
  const task =
    idempotencyKey === undefined
      ? await resolveTaskId(client, args[0] ?? "", queue)
      : { idempotencyKey, queue };
  const sent = await client.tasks.signal(task, name, payload, taskFlags.signal.read(flags));
  session.output.print(sent, () => [
    `${sent.taskId} ${sent.duplicate ? "had already received" : "received"} ${name}`,
  ]);
}

async function runTaskRetry(
  session: CliSession,
  [given]: readonly string[],
  flags: StepFlags,
): Promise<void> {
  const client = await session.client();
  const id = await findTaskId(client, given, flags);
  const task = await client.tasks.retry(id, taskFlags.retry.read(flags));
  session.output.print(task, () => [`${task.id} ${task.state}`]);
}

/** Returns the tables of steps and signals that have rows, each after an empty line. */
export function stepLines(output: Output, { steps, signals }: TaskStepsRecord): readonly string[] {
  return [
    ...(steps.length > 0 ? ["", output.table(stepColumns, steps.map(stepRow))] : []),
    ...(signals.length > 0 ? ["", output.table(signalColumns, signals.map(signalRow))] : []),
  ];
}

const stepColumns = ["STEP", "KIND", "STATE", "ATTEMPTS", "STARTED", "FINISHED", "DETAILS"];
const signalColumns = ["UNREAD SIGNAL", "ID", "RECEIVED", "PAYLOAD"];

function stepRow(step: StepRecord): readonly Cell[] {
  const { name, kind, state, attempts = "-", startedAt, finishedAt = "-", signal, until } = step;
  const isWaiting = state === "waiting" || state === "retrying" || state === "unfinished";
  const details = [
    step.cleanup && "(cleanup)",
    step.rounds !== undefined && `after ${step.rounds} rounds`,
    step.childId && `task ${step.childId}`,
    step.batchId && `batch ${step.batchId}`,
    isWaiting && signal && `for ${signal}`,
    isWaiting && until && `until ${until}`,
    step.discardedSignals && `(invalid signals skipped: ${step.discardedSignals})`,
    step.error ?? valueCell(resultOf(step), step.omitted),
  ];
  return [name, kind, state, attempts, startedAt, finishedAt, details.filter(Boolean).join(" ")];
}

function signalRow(signal: SignalRecord): readonly Cell[] {
  const { name, signalId = "-", receivedAt, payloadText, omitted } = signal;
  const payload = valueCell(payloadText && compactJson(payloadText), omitted);
  return [name, signalId, receivedAt, payload];
}

function stepFields(step: StepRecord): readonly (readonly [string, Cell | undefined])[] {
  return [
    ["step", step.name],
    ["kind", step.kind],
    ["state", step.state],
    ["part of the cleanup", step.cleanup ? "yes" : undefined],
    ["attempts", step.attempts],
    ["rounds", step.rounds],
    ["started", step.startedAt],
    ["finished", step.finishedAt],
    ["until", step.until],
    ["signal", step.signal],
    ["invalid signals skipped", step.discardedSignals],
    ["batch", step.batchId],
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
