/** `quorumq task`: inspects and cancels tasks. */

import { taskFieldList } from "../../base/task/fields.ts";
import { type TaskState, taskStates } from "../../base/task/state.ts";
import type { HttpClient } from "../../client/deprecated/http-client.ts";
import { compactJson } from "../../client/http/json-source.ts";
import type { TaskWorker } from "../../client/http/types/records.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseChoice, parseCount, parseQueue, parseSeconds, parseTimeFlag } from "../flags.ts";
import type { TaskRecord } from "../old-records.ts";
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { redriveCommand } from "./redrive-hint.ts";
import { waitForResult } from "./wait.ts";

export interface TaskFlags {
  readonly key?: string;
  readonly queue?: string;
  readonly state?: string;
  readonly tag?: string;
  readonly text?: string;
  readonly limit?: string;
  readonly all?: boolean;
  readonly wait?: string;
  readonly before?: string;
  readonly yes?: boolean;
}

/** @throws CliError usage */
export function parseState(text: string): TaskState {
  return parseChoice("--state", text, taskStates);
}

export async function runTask(
  session: CliSession,
  verb: "get" | "result" | "cancel" | "log",
  ids: readonly string[],
  flags: TaskFlags = {},
): Promise<number> {
  const http = await session.http();
  if (verb !== "cancel" && (flags.key === undefined) === (ids[0] === undefined)) {
    throw usageError("specify either a task id or --key");
  }
  switch (verb) {
    case "get": {
      const task = await taskOf(http, ids[0], flags.key);
      // Worker details are omitted if the token is not an admin's, or the node is too old.
      const worker =
        task.state === "leased" ? await http.getTaskWorker(task.id).catch(() => null) : null;
      session.output.print(worker ? { ...task, worker } : task, () => [
        ...session.output.fields(taskFields(task, worker)),
        ...attemptLines(session, task),
      ]);
      return cliExitCodes.ok;
    }
    case "log": {
      const log = await http.getTaskLog(ids[0] ?? (await taskOf(http, undefined, flags.key)).id);
      session.output.print(log, () => [
        ...(log.dropped > 0 ? [`(${log.dropped} older lines were dropped)`] : []),
        ...log.lines.map(({ at, text }) => `${at} ${printable(text)}`),
      ]);
      return cliExitCodes.ok;
    }
    case "result": {
      const waitSeconds = parseSeconds("--wait", flags.wait ?? "0", { min: 0, max: 86_400 });
      const id = ids[0] ?? (await taskOf(http, undefined, flags.key)).id;
      return waitForResult(session, { id, waitSeconds });
    }
    case "cancel":
      return cancelAll(session, http, ids);
  }
}

function taskOf(http: HttpClient, id = "", key: string | undefined): Promise<TaskRecord> {
  return key === undefined ? http.getTask(id) : http.getTaskByKey(key);
}

/** Cancels the tasks in order, prints each as it is canceled, and stops at the first failure. */
async function cancelAll(
  session: CliSession,
  http: HttpClient,
  ids: readonly string[],
): Promise<number> {
  const canceled: TaskRecord[] = [];
  for (const id of ids) {
    const task = await http.cancel(id);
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
  const http = await session.http();
  const filter = {
    ...(flags.queue !== undefined && { queue: parseQueue(flags.queue) }),
    ...(flags.state !== undefined && { state: parseState(flags.state) }),
    ...(flags.tag !== undefined && { tag: flags.tag }),
    ...(flags.text !== undefined && { text: flags.text }),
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
  for await (const task of http.allTasks(filter)) {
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

const taskColumns = ["ID", "QUEUE", "STATE", "PRIORITY", "ATTEMPTS", "UPDATED", "WORKER", "ERROR"];

function taskRow(task: TaskRecord): readonly Cell[] {
  const { id, queue, state, priority, updatedAt, workerId = "", error = "" } = task;
  const attempts = `${task.attempts}/${task.maxAttempts}`;
  return [id, queue, state, priority, attempts, updatedAt, workerId, error];
}

function taskFields(
  task: TaskRecord,
  worker: TaskWorker | null = null,
): readonly (readonly [string, Cell | undefined])[] {
  const payload = task.payloadBase64 ?? compactJson(task.payloadText ?? "null");
  return [
    ["id", task.id],
    ["queue", task.queue],
    ["state", task.state],
    [task.payloadBase64 === undefined ? "payload" : "payload, base64", payload],
    ["priority", task.priority],
    ["attempts", `${task.attempts} of ${task.maxAttempts}`],
    ["worker", task.workerId],
    ["worker's address", worker ? `${worker.address}, at node ${worker.node}` : undefined],
    ["worker's client", worker?.client ? printable(worker.client) : undefined],
    ["lease until", task.leaseUntil],
    ["run at", task.runAt],
    ["progress", progressOf(task)],
    ["error", task.error],
    ["to run it again", redriveCommand(task)],
    ...taskFieldList.map(({ name }) => [wordsOf(name), cellOf(task[name])] as const),
    ["tenant", task.tenant],
    ["created", task.createdAt],
    ["updated", task.updatedAt],
  ];
}

function progressOf({ progress, progressText = "" }: TaskRecord): string | undefined {
  if (progress === undefined) return undefined;
  return `${Math.round(progress * 100)} % ${printable(progressText)}`.trimEnd();
}

function attemptLines({ output }: CliSession, { attemptList }: TaskRecord): readonly string[] {
  if (attemptList.length === 0) return [];
  const rows = attemptList.map(({ number, workerId = "", startedAt, endedAt, outcome, error }) => {
    return [number, startedAt, endedAt, outcome, workerId, error ?? ""];
  });
  return ["", output.table(["ATTEMPT", "STARTED", "ENDED", "OUTCOME", "WORKER", "ERROR"], rows)];
}

/** Converts `traceParent` to `trace parent`. */
function wordsOf(name: string): string {
  return name.replace(/[A-Z]/gu, (letter) => ` ${letter.toLowerCase()}`);
}

function cellOf(value: string | number | readonly string[] | undefined): Cell | undefined {
  return typeof value === "object" ? value.join(" ") : value;
}

export async function runTaskCleanup(session: CliSession, flags: TaskFlags): Promise<number> {
  const before = flags.before === undefined ? undefined : parseTimeFlag("--before", flags.before);
  const limit = parseCount("--limit", flags.limit ?? "1000", { min: 1, max: 1e9 });
  if (flags.yes !== true)
    throw usageError("cleanup removes results permanently; confirm with --yes");
  const http = await session.http();
  const done = await http.cleanup({ limit, ...(before !== undefined && { before }) });
  session.output.print({ deleted: done.count, more: done.more, before: done.before }, () => [
    `${done.count} removed${done.more ? ", more are left" : ""}`,
  ]);
  return cliExitCodes.ok;
}
