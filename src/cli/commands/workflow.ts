/** `quorumq workflow`: manages workflows. */

import type { WorkflowTasks } from "../../clients/typescript/namespaces/workflows.ts";
import type {
  WorkflowMemberRecord,
  WorkflowRecord,
  WorkflowSummaryRecord,
} from "../../common/api/generated/types.ts";
import { formatAge } from "../../common/base/age.ts";
import { cliExitCodes, dataError } from "../exit-codes.ts";
import { parseChoice } from "../flags.ts";
import { jsonBytes, readInput } from "../inputs.ts";
import type { Cell } from "../output.ts";
import { requestFlags } from "../request-flags.ts";
import { scanPages } from "../scan.ts";
import type { CliSession } from "../session.ts";

export const workflowFlags = {
  create: requestFlags("createWorkflow", "tasks"),
  list: requestFlags("listWorkflows", "order", "limit", "cursor"),
};

/** One element of the JSON array. */
type FileTask = Readonly<Record<string, unknown>>;

export async function runWorkflowCreate(
  session: CliSession,
  [file = "-"]: readonly string[],
  flags: object,
): Promise<number> {
  const bytes = jsonBytes(await readInput(session.terminal, file), file, false);
  const items: unknown = JSON.parse(bytes.toString());
  if (!Array.isArray(items)) throw dataError(`${file}: must be a JSON array of tasks`);
  const tasks = new Map<string, unknown>();
  for (const [i, item] of items.entries()) {
    const { name, ...task } = (item ?? {}) as FileTask;
    if (typeof name !== "string" || tasks.has(name)) {
      throw dataError(`${file}: tasks[${i}].name: must be a string that no other task has`);
    }
    tasks.set(name, task);
  }
  const fields = workflowFlags.create.read(flags);
  const { workflows } = await session.client();
  const workflow = await workflows.create({
    ...fields,
    tasks: Object.fromEntries(tasks) as WorkflowTasks,
  });
  show(session, { ...(await workflow.get()), duplicate: workflow.duplicate });
  return cliExitCodes.ok;
}

export async function runWorkflowList(
  session: CliSession,
  flags: { readonly order?: string },
): Promise<number> {
  const filter = {
    ...workflowFlags.list.read(flags),
    order: parseChoice("--order", flags.order ?? "newest", ["newest", "oldest"]),
  };
  const { workflows } = await session.client();
  const found = scanPages(session.terminal, (cursor) => workflows.list({ ...filter, cursor }));
  return session.output.list("workflows", found, columns, row);
}

export async function runWorkflow(
  session: CliSession,
  verb: "get" | "cancel" | "retry",
  id: string,
): Promise<number> {
  const { workflows } = await session.client();
  show(session, await workflows[verb](id));
  return cliExitCodes.ok;
}

function show({ output }: CliSession, workflow: WorkflowRecord): void {
  output.print(workflow, () => [
    output.table(columns, [row(workflow)]),
    "",
    output.table(taskColumns, workflow.tasks.map(taskRow)),
  ]);
}

const columns = [
  "WORKFLOW",
  "STATE",
  "TASKS",
  "COMPLETED",
  "FAILED",
  "CREATED",
  "FINISHED",
  "DURATION",
];
const taskColumns = ["TASK", "QUEUE", "STATE", "AFTER", "ID", "DURATION", "ERROR"];

function row({ id, state, counts, createdAt, finishedAt }: WorkflowSummaryRecord): readonly Cell[] {
  const times = [createdAt, finishedAt ?? "-", durationText(createdAt, finishedAt)];
  return [id, state, counts.tasks, counts.completed, counts.failed, ...times];
}

function taskRow(task: WorkflowMemberRecord): readonly Cell[] {
  const { name, queue, state, after, taskId, startedAt, finishedAt, error = "" } = task;
  const duration = durationText(startedAt, finishedAt);
  return [name, queue, state, after.join(" ") || "-", taskId, duration, error];
}

function durationText(from: string | undefined, to: string | undefined): string {
  if (from === undefined || to === undefined) return "-";
  return formatAge(Math.max(0, Date.parse(to) - Date.parse(from)));
}
