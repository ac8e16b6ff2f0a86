/** `quorumq workflow`: manages workflows. */
import { constants } from "../../base/constants/index.ts";
import type { WorkflowItem } from "../../client/deprecated/http-types.ts";
import { cliExitCodes, dataError } from "../exit-codes.ts";
import { parseSeconds } from "../flags.ts";
import { jsonBytes, readInput } from "../inputs.ts";
import type { WorkflowRecord, WorkflowSummary } from "../old-records.ts";
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";

export interface CreateFlags {
  readonly key?: string;
  readonly deadline?: string;
  readonly keep?: string;
}

export async function runWorkflowCreate(
  session: CliSession,
  [file = "-"]: readonly string[],
  { key, deadline, keep }: CreateFlags,
): Promise<number> {
  const bytes = jsonBytes(await readInput(session.terminal, file), file);
  const tasks: unknown = JSON.parse(bytes.toString());
  if (!Array.isArray(tasks)) throw dataError(`${file}: must be a JSON array of tasks`);
  const seconds = (flag: string, given: string, min: number) =>
    parseSeconds(flag, given, { min, max: constants.delaySecondsMax });
  const http = await session.http();
  const workflow = await http.createWorkflow(tasks as WorkflowItem[], {
    ...(key !== undefined && { key }),
    ...(deadline !== undefined && { deadlineSeconds: seconds("--deadline", deadline, 0.001) }),
    ...(keep !== undefined && { keepSeconds: seconds("--keep", keep, 1) }),
  });
  show(session, workflow);
  return cliExitCodes.ok;
}

export async function runWorkflowList(session: CliSession): Promise<number> {
  const http = await session.http();
  return session.output.list("workflows", http.allWorkflows(), columns, row);
}

export async function runWorkflow(
  session: CliSession,
  verb: "show" | "cancel" | "redrive",
  key: string,
): Promise<number> {
  const http = await session.http();
  if (verb === "show") show(session, await http.workflow(key));
  else if (verb === "cancel") show(session, await http.cancelWorkflow(key));
  else show(session, await http.redriveWorkflow(key));
  return cliExitCodes.ok;
}

function show({ output }: CliSession, workflow: WorkflowRecord): void {
  output.print(workflow, () => [
    output.table(columns, [row(workflow)]),
    output.table(
      ["TASK", "QUEUE", "STATE", "AFTER", "ID"],
      workflow.tasks.map(({ name, queue, state, after, taskId }) => {
        return [name, queue, state, after.join(" ") || "-", taskId];
      }),
    ),
  ]);
}

const columns = ["WORKFLOW", "STATE", "TASKS", "COMPLETED", "FAILED", "CREATED", "ENDED"];

function row({ key, state, counts, createdAt, endedAt = "-" }: WorkflowSummary): readonly Cell[] {
  return [key, state, counts.tasks, counts.completed, counts.failed, createdAt, endedAt];
}
