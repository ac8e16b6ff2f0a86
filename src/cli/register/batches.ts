/** Commands about batches. */

import {
  type BatchFlags,
  runBatch,
  runBatchCreate,
  runBatchDelete,
  runBatchList,
  runBatchResults,
} from "../commands/batch.ts";
import type { Registry } from "../registry.ts";

export function registerBatches({ program, act }: Registry): void {
  const batch = program
    .command("batch")
    .description("manage batches: any number of tasks with counts and a follow-up task")
    .addHelpText("after", examples);
  batch
    .command("create")
    .description("create an open batch, and print its id")
    .option("--id <id>", "id of the batch: the same id returns the same batch")
    .option("--on-success <json>", "task to create when all tasks have completed")
    .option("--on-finish <json>", "task to create when all tasks have finished in any way")
    .option("--retention <duration>", "retention of the batch and its tasks after it has finished")
    .option("--close-within <duration>", "cancel it unless it is closed in time (default: 7d)")
    .action(act<BatchFlags>(runBatchCreate));
  batch
    .command("list")
    .description("print batches with their states and counts")
    .option("-s, --state <state>", "open, closed, completed, failed or canceled")
    .action(act<BatchFlags>(runBatchList));
  for (const [verb, description] of [
    ["get", "print a batch with its counts by state"],
    ["close", "declare that all tasks have been added"],
    ["cancel", "close the batch and cancel its unfinished tasks"],
    ["retry", "retry all tasks that did not complete"],
  ] as const) {
    batch
      .command(`${verb} <id>`)
      .description(description)
      .option("-w, --wait <duration>", "wait up to this long until the batch has finished")
      .action(act<BatchFlags>((session, [id = ""], flags) => runBatch(session, verb, id, flags)));
  }
  batch
    .command("results <id>")
    .description("print the result or error of each task")
    .option("-s, --state <state>", "only tasks in this state")
    .action(act<BatchFlags>(runBatchResults));
  batch
    .command("delete <id>")
    .description("delete a finished batch with its tasks")
    .option("-y, --yes", "confirm the permanent removal")
    .action(act<BatchFlags>(runBatchDelete));
}

const examples = `
With --wait, the exit code is 75 if the batch has not finished, and 1 if it did not complete
(for cancel: if it was not canceled).

Examples:
  quorumq batch create --id import-7 --on-success '{"queue": "report", "payload": {"import": 7}}'
  quorumq enqueue rows --lines --file rows.jsonl --batch-id import-7
  quorumq batch close import-7 --wait 1h
  quorumq batch results import-7 --state failed`;
