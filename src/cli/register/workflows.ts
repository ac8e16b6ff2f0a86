/** Commands about workflows. */

import {
  type CreateFlags,
  runWorkflow,
  runWorkflowCreate,
  runWorkflowList,
  type WorkflowListFlags,
} from "../commands/workflow.ts";
import type { Registry } from "../registry.ts";

export function registerWorkflows({ program, act }: Registry): void {
  const workflow = program
    .command("workflow")
    .description("manage workflows: tasks with dependencies")
    .addHelpText("after", examples);
  workflow
    .command("create <file>")
    .description("atomically create the tasks of a JSON array; - is standard input")
    .option("--id <id>", "id of the workflow: the same id returns the same workflow")
    .option("--deadline <duration>", "cancel the tasks that are unfinished after this time")
    .option("--retention <duration>", "retention after the workflow has finished")
    .action(act<CreateFlags>(runWorkflowCreate));
  workflow
    .command("list")
    .description("print workflows with their states, newest first")
    .option("-s, --state <state>", "active, completed, failed, canceled or expired")
    .option("--text <text>", "only workflows with this text in the id")
    .option("--order <order>", "newest (default) or oldest")
    .action(act<WorkflowListFlags>((session, _args, flags) => runWorkflowList(session, flags)));
  for (const [verb, description] of [
    ["get", "print one workflow with the duration and error of each task"],
    ["cancel", "cancel all unfinished tasks"],
    ["retry", "retry all tasks that did not complete"],
  ] as const) {
    workflow
      .command(`${verb} <id>`)
      .description(description)
      .action(act<CreateFlags>((session, [id = ""]) => runWorkflow(session, verb, id)));
  }
}

const examples = `
Each task has the fields name, queue, payload and after (the names of its dependencies).

Examples:
  echo '[{"name":"cut","queue":"cut","payload":{}},
    {"name":"join","queue":"join","payload":{},"after":["cut"]}]' | quorumq workflow create - --id video-7
  quorumq workflow get video-7`;
