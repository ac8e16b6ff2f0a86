/** `quorumq task`: inspects, updates and cancels tasks. */

import type { Client } from "../../clients/typescript/client.ts";
import { compactJson } from "../../clients/typescript/http/json-source.ts";
import type {
  TaskDetailsRecord,
  TaskRecord,
  WorkerConnectionRecord,
} from "../../common/api/generated/types.ts";
import { pickTaskFields, taskFieldList } from "../../common/base/task/fields.ts";
import { shortTaskId } from "../../common/base/task/id.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseChoice, parseCount, parseSeconds } from "../flags.ts";
import { jsonBytes, readInput } from "../inputs.ts";
import type { Cell } from "../output.ts";
import { scanPages } from "../scan.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { exceptionLines } from "./exception-view.ts";
import { retryCommand } from "./retry-hint.ts";
import { taskFlags } from "./task-flags.ts";
import { findTaskId, resolveTaskId } from "./task-id.ts";
import { stepLines } from "./task-steps.ts";
import { waitForResult } from "./wait.ts";

export interface TaskFlags {
  readonly idempotencyKey?: string;
  readonly order?: string;
  readonly limit?: string;
  readonly all?: boolean;
  readonly wait?: string;
  readonly yes?: boolean;
}

export async function runTask(
  session: CliSession,
  verb: "get" | "result" | "cancel" | "log",
  ids: readonly string[],
  flags: TaskFlags = {},
): Promise<number> {
  const client = await session.client();
  if (verb === "cancel") return cancelAll(session, client, ids);
  const id = await findTaskId(client, ids[0], flags.idempotencyKey);
  switch (verb) {
    case "get": {
      const task = await client.tasks.get(id);
      // Worker details are omitted if the token is not an admin's.
      const worker =
        task.state === "leased" ? await client.tasks.getWorker(task.id).catch(() => null) : null;
      const steps = task.hasSteps ? await client.tasks.steps(task.id) : undefined;
      session.output.print({ ...task, worker: worker ?? undefined, ...steps }, () => [
        ...session.output.fields(taskFields(task, worker)),
        ...(steps === undefined ? [] : stepLines(session.output, steps)),
        ...attemptLines(session, task),
        ...exceptionLines(task),
      ]);
      return cliExitCodes.ok;
    }
    case "log": {
      const log = await client.tasks.getLog(id);
      session.output.print(log, () => [
        ...(log.dropped > 0 ? [`(${log.dropped} older lines were dropped)`] : []),
        ...log.lines.map(({ at, text }) => `${at} ${printable(text)}`),
      ]);
      return cliExitCodes.ok;
    }
    case "result": {
      const waitSeconds = parseSeconds("--wait", flags.wait ?? "0", { min: 0, max: 86_400 });
      return waitForResult(session, { id, waitSeconds });
    }
  }
}

export interface UpdateFlags {
  readonly file?: string;
}

export async function runTaskUpdate(
  session: CliSession,
  [id = "", text]: readonly string[],
  flags: UpdateFlags,
): Promise<number> {
  const { file } = flags;
  if (text !== undefined && file !== undefined) {
    throw usageError("payload: give it once, as an argument or by --file");
  }
  const given = file === undefined ? text : await readInput(session.terminal, file);
  const payload = given === undefined ? undefined : jsonBytes(Buffer.from(given), "payload", false);
  const fields = taskFlags.update.read(flags);
  if (payload === undefined && Object.keys(fields).length === 0) {
    throw usageError("specify a payload or --attributes");
  }
  const client = await session.client();
  const task = await client.tasks.update(await resolveTaskId(client, id), { ...fields, payload });
  session.output.print(task, () => [`${task.id} updated`]);
  return cliExitCodes.ok;
}

/** Cancels the tasks in order, prints each as it is canceled, and stops at the first failure. */
async function cancelAll(
  session: CliSession,
  client: Client,
  ids: readonly string[],
): Promise<number> {
  const canceled: TaskRecord[] = [];
  // A short id that does not resolve must leave all tasks unchanged.
  const fullIds: string[] = [];
  for (const id of ids) fullIds.push(await resolveTaskId(client, id));
  for (const id of fullIds) {
    const task = await client.tasks.cancel(id);
    canceled.push(task);
    if (!session.output.isJson) session.terminal.out(`${task.id} ${task.state}`);
  }
  session.output.print(ids.length === 1 ? canceled[0] : { tasks: canceled }, () => []);
  return cliExitCodes.ok;
}

const pageMax = 1000;

export async function runTaskList(session: CliSession, flags: TaskFlags): Promise<number> {
  if (flags.all === true && flags.limit !== undefined)
    throw usageError("--all: cannot be used with --limit");
  const { output } = session;
  const limit =
    flags.all === true
      ? Number.POSITIVE_INFINITY
      : parseCount("--limit", flags.limit ?? "100", { min: 1, max: 1e9 });
  const client = await session.client();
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
  return cliExitCodes.ok;
}

export async function runTaskErrors(session: CliSession, flags: TaskFlags): Promise<number> {
  const { output, terminal } = session;
  const filter = taskFlags.errors.read(flags);
  const { state } = filter;
  const { items: groups, isExact } = await (await session.client()).tasks.listErrors(filter);
  const rows = groups.map((group) => {
    const { fingerprint, queue, count, firstAt, lastAt, taskId, location = "" } = group;
    const error = [group.type, group.message].filter(Boolean).join(": ");
    return [fingerprint, queue, count, firstAt, lastAt, shortTaskId(taskId), error, location];
  });
  output.print({ groups, isExact }, () =>
    rows.length === 0 ? [] : [output.table(errorColumns, rows)],
  );
  if (output.isJson) return cliExitCodes.ok;
  if (rows.length === 0) {
    const hint = state === undefined ? "; --state delayed shows tasks that will be retried" : "";
    terminal.note(`no errors in ${state ?? "failed"} tasks${hint}`);
  } else if (state === undefined) {
    terminal.note("to retry a group: quorumq queue retry <queue> --error-fingerprint <text>");
  }
  if (!isExact) terminal.note("not all tasks were read, so the counts are lower bounds");
  return cliExitCodes.ok;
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
  const attempts = `${task.attempts}/${task.maxAttempts}`;
  return [id, queue, state, priority, attempts, updatedAt, workerId, error];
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
    ["run at", task.runAt],
    ["progress", progressOf(task)],
    ["error", task.error],
    ["to retry it", retryCommand(task)],
    ...taskFieldList.map(({ name }) => [wordsOf(name), cellOf(fields[name])] as const),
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
  const rows = attemptHistory.map(
    ({ number, workerId = "", startedAt, finishedAt, outcome, error }) => {
      return [number, startedAt, finishedAt, outcome, workerId, error ?? ""];
    },
  );
  return ["", output.table(["ATTEMPT", "STARTED", "FINISHED", "OUTCOME", "WORKER", "ERROR"], rows)];
}

/** Converts `traceParent` to `trace parent`. */
function wordsOf(name: string): string {
  return name.replace(/[A-Z]/gu, (letter) => ` ${letter.toLowerCase()}`);
}

function cellOf(value: string | number | readonly string[] | undefined): Cell | undefined {
  return typeof value === "object" ? value.join(" ") : value;
}

export async function runTaskCleanup(session: CliSession, flags: TaskFlags): Promise<number> {
  const options = taskFlags.cleanup.read(flags);
  if (flags.yes !== true)
    throw usageError("cleanup removes results permanently; confirm with --yes");
  const client = await session.client();
  const done = await client.tasks.cleanup(options);
  session.output.print({ deleted: done.deleted, more: done.more, before: done.before }, () => [
    `${done.deleted} removed${done.more ? ", more are left" : ""}`,
  ]);
  return cliExitCodes.ok;
}
