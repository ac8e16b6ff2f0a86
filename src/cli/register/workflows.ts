/** Commands about workflows. */

import {
  runWorkflow,
  runWorkflowCreate,
  runWorkflowList,
  workflowFlags,
} from "../commands/workflow.ts";
import type { Registry } from "../registry.ts";

export function registerWorkflows({ program, act }: Registry): void {
  const workflow = program
    .command("workflow")
    .description("manage workflows: tasks with dependencies")
    .addHelpText("after", examples);
  workflowFlags.create
    .addTo(workflow.command("create <file>"))
    .description("atomically create the tasks of a JSON array; - is standard input")
    .action(act(runWorkflowCreate));
  workflowFlags.list
    .addTo(workflow.command("list"))
    .description("print workflows with their states, newest first")
    .option("--order <order>", "newest (default) or oldest")
    .action(
      act<{ readonly order?: string }>((session, _args, flags) => runWorkflowList(session, flags)),
    );
  for (const [verb, description] of [
    ["get", "print one workflow with the duration and error of each task"],
    ["cancel", "cancel all unfinished tasks"],
    ["retry", "retry all tasks that did not complete"],
  ] as const) {
    workflow
      .command(`${verb} <id>`)
      .description(description)
      .action(act((session, [id = ""]) => runWorkflow(session, verb, id)));
  }
}

const examples = `
Each task has the fields name, queue, payload and after (the names of its dependencies).

Examples:
  echo '[{"name":"cut","queue":"cut","payload":{}},
    {"name":"join","queue":"join","payload":{},"after":["cut"]}]' | quorumq workflow create - --id video-7
  quorumq workflow get video-7`;
