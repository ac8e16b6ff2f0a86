/** `quorumq workflow`: manages workflows. */

import type { WorkflowTasks } from "../../clients/typescript/namespaces/workflows.ts";
import type {
  WorkflowMemberRecord,
  WorkflowRecord,
  WorkflowSummaryRecord,
} from "../../common/api/generated/types.ts";
import { formatAge } from "../../common/base/age.ts";
import { dataError } from "../exit-codes.ts";
import { parseChoice } from "../flags.ts";
import { jsonBytes, readInput } from "../inputs.ts";
import type { Cell } from "../output.ts";
import type { Registry } from "../registry.ts";
import { requestFlags } from "../request-flags.ts";
import { scanPages } from "../scan.ts";
import type { CliSession } from "../session.ts";

const createFlags = requestFlags("createWorkflow", "tasks");
const listFlags = requestFlags("listWorkflows", "order", "limit", "cursor");

export function registerWorkflows({ program, act }: Registry): void {
  const workflow = program
    .command("workflow")
    .description("manage workflows: tasks with dependencies")
    .addHelpText("after", examples);
  createFlags
    .addTo(workflow.command("create <file>"))
    .description("atomically create the tasks of a JSON array; - is standard input")
    .action(act(runWorkflowCreate));
  listFlags
    .addTo(workflow.command("list"))
    .description("print workflows with their states, newest first")
    .option("--order <order>", "newest (default) or oldest")
    .action(act(runWorkflowList));
  for (const [verb, description] of [
    ["get", "print one workflow with the duration and error of each task"],
    ["cancel", "cancel all unfinished tasks"],
    ["retry", "retry all tasks that did not complete"],
  ] as const) {
    workflow
      .command(`${verb} <id>`)
      .description(description)
      .action(
        act(async (session, [id = ""]) => {
          show(session, await (await session.client()).workflows[verb](id));
        }),
      );
  }
}

const examples = `
Each task has the fields name, queue, payload and after (the names of its dependencies).

Examples:
  echo '[{"name":"cut","queue":"cut","payload":{}},
    {"name":"join","queue":"join","payload":{},"after":["cut"]}]' | quorumq workflow create - --id video-7
  quorumq workflow get video-7`;

/** One element of the JSON array. */
type FileTask = Readonly<Record<string, unknown>>;

async function runWorkflowCreate(
  session: CliSession,
  [file = "-"]: readonly string[],
  flags: object,
): Promise<void> {
  const bytes = jsonBytes(await readInput(session.terminal, file), file, false);
  const items: unknown = JSON.parse(bytes.toString());
  if (!Array.isArray(items)) throw dataError(`${file}: must be a JSON array of tasks`);
  const tasks = new Map<string, unknown>();
  for (const [i, item] of items.entries()) {
    const { name, ...task } = (item ?? {}) as FileTask;
    if (typeof name !== "string" || tasks.has(name)) {
      throw dataError(`${file}: tasks[${i}].name: must be a string that no other task has`);
    }
    // As bytes, the payload is stored as it was written, also with a member `$type`.
    const { payload = null } = task;
    tasks.set(
      name,
      payload === null ? task : { ...task, payload: Buffer.from(JSON.stringify(payload)) },
    );
  }
  const fields = createFlags.read(flags);
  const { workflows } = await session.client();
  const workflow = await workflows.create({
    ...fields,
    tasks: Object.fromEntries(tasks) as WorkflowTasks,
  });
  show(session, { ...(await workflow.get()), duplicate: workflow.duplicate });
}

async function runWorkflowList(
  session: CliSession,
  _: unknown,
  flags: { readonly order?: string },
): Promise<void> {
  const filter = {
    ...listFlags.read(flags),
    order: parseChoice("--order", flags.order ?? "newest", ["newest", "oldest"]),
  };
  const { workflows } = await session.viewClient();
  const found = scanPages(session.terminal, (cursor) => workflows.list({ ...filter, cursor }));
  return session.output.list("workflows", found, columns, row);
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

function row(workflow: WorkflowSummaryRecord): readonly Cell[] {
  const { id, ending, counts, createdAt, finishedAt } = workflow;
  const state = ending ? `${workflow.state} · cleans up, then ${ending}` : workflow.state;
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
