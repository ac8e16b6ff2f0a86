/** Commands about batches. */

import {
  type BatchFlags,
  batchFlags,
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
  batchFlags.create
    .addTo(batch.command("create"))
    .description("create an open batch, and print its id")
    .action(act<BatchFlags>(runBatchCreate));
  batchFlags.list
    .addTo(batch.command("list"))
    .description("print batches with their states and counts")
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
  batchFlags.results
    .addTo(batch.command("results <id>"))
    .description("print the result or error of each task")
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
