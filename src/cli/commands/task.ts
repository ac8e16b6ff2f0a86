/** `quorumq task`: inspects, updates and cancels tasks. */

import { compactJson } from "../../clients/typescript/http/json-source.ts";
import type {
  TaskDetailsRecord,
  TaskRecord,
  WorkerConnectionRecord,
} from "../../common/api/generated/types.ts";
import { pickTaskFields, taskFieldList } from "../../common/base/task/fields.ts";
import { shortTaskId } from "../../common/base/task/id.ts";
import { applyChunk } from "../../common/base/task/output.ts";
import { stateSummary, stepOfAttempt } from "../../common/base/task/state-summary.ts";
import { usageError } from "../exit-codes.ts";
import { parseChoice, parseCount, parseSeconds } from "../flags.ts";
import { readPayload } from "../inputs.ts";
import type { Cell } from "../output.ts";
import type { Registry } from "../registry.ts";
import { scanPages } from "../scan.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { exceptionLines } from "./exception-view.ts";
import { retryCommand } from "./retry-hint.ts";
import { taskFlags } from "./task-flags.ts";
import { byKey, findTaskId, inQueue, resolveTaskId } from "./task-id.ts";
import { registerSteps, stepLines } from "./task-steps.ts";
import { waitForResult } from "./wait.ts";

interface TaskFlags {
  readonly idempotencyKey?: string;
  readonly queue?: string;
  readonly file?: string;
  readonly order?: string;
  readonly limit?: string;
  readonly all?: boolean;
  readonly wait?: string;
  readonly yes?: boolean;
}

export function registerTask(registry: Registry): void {
  const { program, act } = registry;
  const task = program
    .command("task")
    .description("inspect, update, signal, retry and cancel tasks")
    .addHelpText("after", taskExamples);
  task
    .command("get [id]")
    .description("print a task, its steps, and the error, stack and causes of each attempt")
    .option(...byKey)
    .option(...inQueue)
    .action(act(runTaskGet));
  task
    .command("log [id]")
    .description("print a task's log")
    .option(...byKey)
    .option(...inQueue)
    .action(act(runTaskLog));
  task
    .command("output [id]")
    .description(
      "print a task's output once it has finished; with --json, each chunk as it arrives",
    )
    .option(...byKey)
    .option(...inQueue)
    .action(act(runTaskOutput));
  task
    .command("result [id]")
    .description("print a task's result; exit code 1 if it failed, 75 if it has not finished")
    .option(...byKey)
    .option(...inQueue)
    .option("-w, --wait <duration>", "wait up to this long for the result")
    .action(act(runTaskResult));
  taskFlags.update
    .addTo(task.command("update <id> [payload]"))
    .description("replace a task's payload, or change its attributes")
    .option("-f, --file <path>", "read the payload from a file, - for standard input")
    .action(act(runTaskUpdate));
  taskFlags.cancel
    .addTo(task.command("cancel [id...]"))
    .description("cancel tasks that have not finished")
    .option(...byKey)
    .option(...inQueue)
    .action(act(runTaskCancel));
  taskFlags.list
    .addTo(task.command("list"))
    .description("print tasks, newest first")
    .option("--order <order>", "newest (default) or oldest; by finish time for a finished --state")
    .option("-n, --limit <n>", "maximum number of tasks (default: 100)")
    .option("-a, --all", "print all matching tasks")
    .action(act(runTaskList));
  taskFlags.errors
    .addTo(task.command("errors"))
    .description("print groups of tasks with the same error, newest first")
    .action(act(runTaskErrors));
  taskFlags.cleanup
    .addTo(task.command("cleanup"))
    .description("remove finished tasks whose retention has expired (admin)")
    .option("-y, --yes", "confirm the permanent removal")
    .action(act(runTaskCleanup));
  registerSteps(task, registry);
}

const taskExamples = `
A task id can be abbreviated to the short id that the dashboard shows: its last 8 to 12 characters.

Examples:
  quorumq task list --queue mail --state failed
  quorumq task list --state waiting --step approved
  quorumq task errors --queue mail
  quorumq task get 7b2e5c1f09ab
  quorumq task signal --idempotency-key order-7 approved '{"by": "ada"}'
  quorumq task retry 7b2e5c1f09ab --from-step quote`;

type Args = readonly string[];

/** The number of a log's last lines that `task get` prints. */
const shownLogLines = 25;

async function runTaskGet(session: CliSession, [id]: Args, flags: TaskFlags) {
  const client = await session.client();
  const task = await client.tasks.get(await findTaskId(client, id, flags));
  // Worker details are omitted if the token is not an admin's.
  const worker =
    task.state === "leased" ? await client.tasks.getWorker(task.id).catch(() => null) : null;
  const steps = task.hasSteps ? await client.tasks.steps(task.id) : undefined;
  // The log names the steps that a retry has dropped.
  const log = task.hasSteps ? await client.tasks.getLog(task.id).catch(() => null) : null;
  const logRows = (log?.lines ?? []).slice(-shownLogLines).map(({ at, text }) => [at, text]);
  session.output.print({ ...task, worker: worker ?? undefined, ...steps }, () => [
    ...session.output.fields(taskFields(task, worker)),
    ...(steps === undefined ? [] : stepLines(session.output, steps)),
    ...attemptLines(session, task),
    ...(logRows.length === 0 ? [] : ["", session.output.table(["TIME", "LOG"], logRows)]),
    ...exceptionLines(task),
  ]);
}

async function runTaskLog(session: CliSession, [id]: Args, flags: TaskFlags) {
  const client = await session.client();
  const log = await client.tasks.getLog(await findTaskId(client, id, flags));
  session.output.print(log, () => [
    ...(log.dropped > 0 ? [`(${log.dropped} older lines were dropped)`] : []),
    ...log.lines.map(({ at, text }) => `${at} ${printable(text)}`),
  ]);
}

async function runTaskOutput(session: CliSession, [id]: Args, flags: TaskFlags) {
  const client = await session.client();
  const parts = new Map<string, string>();
  for await (const chunk of client.tasks.output(await findTaskId(client, id, flags))) {
    if (session.output.isJson) session.output.line(chunk);
    else applyChunk(parts, chunk);
  }
  const lines = [...parts.values()].join("").split("\n");
  if (lines.at(-1) === "") lines.pop();
  for (const line of lines) session.terminal.out(printable(line));
}

async function runTaskResult(session: CliSession, [given]: Args, flags: TaskFlags) {
  const id = await findTaskId(await session.client(), given, flags);
  const waitSeconds = parseSeconds("--wait", flags.wait ?? "0", { min: 0, max: 86_400 });
  return waitForResult(session, { id, waitSeconds });
}

async function runTaskUpdate(
  session: CliSession,
  [id = "", text]: Args,
  flags: TaskFlags,
): Promise<void> {
  const payload = await readPayload(session.terminal, text, flags.file);
  const fields = taskFlags.update.read(flags);
  if (payload === undefined && Object.keys(fields).length === 0) {
    throw usageError("specify a payload or --attributes");
  }
  const client = await session.client();
  const task = await client.tasks.update(await resolveTaskId(client, id), { ...fields, payload });
  session.output.print(task, () => [`${task.id} updated`]);
}

/** Cancels the tasks in order, prints each as it is canceled, and stops at the first failure. */
async function runTaskCancel(session: CliSession, ids: Args, flags: TaskFlags): Promise<void> {
  const client = await session.client();
  const canceled: TaskRecord[] = [];
  // A short id that does not resolve must leave all tasks unchanged.
  const fullIds: string[] = [];
  for (const id of ids.length > 0 ? ids : [undefined])
    fullIds.push(await findTaskId(client, id, flags));
  for (const id of fullIds) {
    const task = await client.tasks.cancel(id, taskFlags.cancel.read(flags));
    canceled.push(task);
    if (!session.output.isJson) session.terminal.out(`${task.id} ${stateSummary(task)}`);
  }
  if (!session.output.isJson && canceled.some(({ ending }) => ending !== undefined))
    session.terminal.note("a worker runs the cleanup of a task with steps; --force skips it");
  session.output.print(canceled.length === 1 ? canceled[0] : { tasks: canceled }, () => []);
}

const pageMax = 1000;

async function runTaskList(session: CliSession, _: Args, flags: TaskFlags): Promise<void> {
  if (flags.all === true && flags.limit !== undefined)
    throw usageError("--all: cannot be used with --limit");
  const { output } = session;
  const limit =
    flags.all === true
      ? Number.POSITIVE_INFINITY
      : parseCount("--limit", flags.limit ?? "100", { min: 1, max: 1e9 });
  const client = await session.viewClient();
  const filter = {
    ...taskFlags.list.read(flags),
    order: parseChoice("--order", flags.order ?? "newest", ["newest", "oldest"]),
    // Request one extra task to detect truncation.
    limit: Math.min(limit + 1, pageMax),
  };
  let page: TaskRecord[] = [];
  let shown = 0;
  let isTruncated = false;
  const print = (): void => {
    if (output.isJson) for (const task of page) output.listItem("tasks", task);
    else if (page.length > 0) session.terminal.out(output.table(taskColumns, page.map(taskRow)));
    shown += page.length;
    page = [];
  };
  const tasks = scanPages(session.terminal, (cursor) => client.tasks.list({ ...filter, cursor }));
  for await (const task of tasks) {
    isTruncated = shown + page.length >= limit;
    if (isTruncated) break;
    page.push(task);
    if (page.length === pageMax) print();
  }
  print();
  if (output.isJson) output.endList("tasks");
  else if (shown === 0) session.terminal.note("no tasks");
  if (isTruncated)
    session.terminal.note(`there are more than ${limit} tasks; --limit or --all shows them`);
}

async function runTaskErrors(session: CliSession, _: Args, flags: TaskFlags): Promise<void> {
  const { output, terminal } = session;
  const filter = taskFlags.errors.read(flags);
  const { state } = filter;
  const { tasks } = await session.viewClient();
  const { items: groups, isExact, missingShards } = await tasks.listErrors(filter);
  const rows = groups.map((group) => {
    const { fingerprint, queue, count, firstAt, lastAt, taskId, location = "" } = group;
    const step = group.step && `step "${group.step}"`;
    const error = [step, group.type, group.message.split("\n")[0]].filter(Boolean).join(": ");
    return [fingerprint, queue, count, firstAt, lastAt, shortTaskId(taskId), error, location];
  });
  output.print({ groups, isExact, missingShards }, () =>
    rows.length === 0 ? [] : [output.table(errorColumns, rows)],
  );
  if (output.isJson) return;
  if (rows.length === 0) {
    const hint = state === undefined ? "; --state delayed shows tasks that will be retried" : "";
    terminal.note(`no errors in ${state ?? "failed"} tasks${hint}`);
  } else if (state === undefined) {
    terminal.note("to retry a group: quorumq queue retry <queue> --error-fingerprint <text>");
    terminal.note(
      "a task that has compensated: quorumq task retry <id> --from-step <first step> --compensated",
    );
  }
  if (!isExact) terminal.note("not all tasks were read, so the counts are lower bounds");
}

const errorColumns = [
  "FINGERPRINT",
  "QUEUE",
  "TASKS",
  "FIRST",
  "LAST",
  "TASK",
  "ERROR",
  "LOCATION",
];
const taskColumns = ["ID", "QUEUE", "STATE", "PRIORITY", "ATTEMPTS", "UPDATED", "WORKER", "ERROR"];

function taskRow(task: TaskRecord): readonly Cell[] {
  const { id, queue, state, priority, updatedAt, workerId = "", error = "" } = task;
  // A suspension does not count as an attempt, so the number would say that the task never ran.
  const attempts = state === "waiting" ? "" : `${task.attempts}/${task.maxAttempts}`;
  return [id, queue, stateSummary(task), priority, attempts, updatedAt, workerId, error];
}

function taskFields(
  task: TaskDetailsRecord,
  worker: WorkerConnectionRecord | null = null,
): readonly (readonly [string, Cell | undefined])[] {
  const payload = task.payloadBase64 ?? compactJson(task.payloadText ?? "null");
  const fields = pickTaskFields(task) ?? {};
  return [
    ["id", task.id],
    ["queue", task.queue],
    ["state", task.state],
    ["failure reason", task.failureReason],
    [task.payloadBase64 === undefined ? "payload" : "payload, base64", payload],
    ["priority", task.priority],
    ["rank", task.rank],
    ["attempts", `${task.attempts} of ${task.maxAttempts}`],
    ["expired leases", task.expiredLeases],
    ["worker", task.workerId],
    ["worker's address", worker ? `${worker.address}, at node ${worker.node}` : undefined],
    ["worker's client", worker?.client ? printable(worker.client) : undefined],
    ["lease until", task.leaseUntil],
    ["waits for", task.waitsFor],
    ["step", task.step],
    ["step attempts", task.stepAttempts],
    ["unread signals", task.unreadSignals],
    ["ends after cleanup as", task.ending],
    ["to skip the cleanup", task.ending && `quorumq task cancel ${task.id} --force`],
    [task.state === "waiting" ? "waits at most until" : "run at", task.runAt],
    ["progress", progressOf(task)],
    ["error", task.error],
    // A retry of a task with steps is refused after a compensation.
    ["to retry it", task.hasSteps ? undefined : retryCommand(task)],
    ...taskFieldList.map(
      ({ name }) =>
        [
          name === "defaults" ? "defaults from its definition" : wordsOf(name),
          cellOf(fields[name]),
        ] as const,
    ),
    ["tenant", task.tenant],
    ["created", task.createdAt],
    ["started", task.startedAt],
    ["updated", task.updatedAt],
  ];
}

function progressOf({ progress, progressText = "" }: TaskDetailsRecord): string | undefined {
  if (progress === undefined) return undefined;
  return `${Math.round(progress * 100)} % ${printable(progressText)}`.trimEnd();
}

function attemptLines(
  { output }: CliSession,
  { attemptHistory }: TaskDetailsRecord,
): readonly string[] {
  if (attemptHistory.length === 0) return [];
  const hasSteps = attemptHistory.some(({ stepAttempt }) => stepAttempt);
  const rows = attemptHistory.map((attempt) => {
    const { number, workerId = "", startedAt, finishedAt, outcome, error = "" } = attempt;
    const step = hasSteps ? [stepOfAttempt(attempt)] : [];
    return [number, startedAt, finishedAt, outcome, workerId, ...step, error];
  });
  const columns = ["ATTEMPT", "STARTED", "FINISHED", "OUTCOME", "WORKER"];
  return ["", output.table([...columns, ...(hasSteps ? ["STEP"] : []), "ERROR"], rows)];
}

/** Converts `traceParent` to `trace parent`. */
function wordsOf(name: string): string {
  return name.replace(/[A-Z]/gu, (letter) => ` ${letter.toLowerCase()}`);
}

function cellOf(value: string | number | readonly string[] | undefined): Cell | undefined {
  return typeof value === "object" ? value.join(" ") : value;
}

async function runTaskCleanup(session: CliSession, _: Args, flags: TaskFlags): Promise<void> {
  const options = taskFlags.cleanup.read(flags);
  if (flags.yes !== true)
    throw usageError("cleanup removes results permanently; confirm with --yes");
  const client = await session.client();
  const done = await client.tasks.cleanup(options);
  session.output.print({ deleted: done.deleted, more: done.more, before: done.before }, () => [
    `${done.deleted} removed${done.more ? ", more are left" : ""}`,
  ]);
}
