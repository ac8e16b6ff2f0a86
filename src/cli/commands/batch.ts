/** `quorumq batch`: manages batches. */

import { QuorumQError } from "../../clients/typescript/errors.ts";
import { compactJson } from "../../clients/typescript/http/json-source.ts";
import type { BatchConfig, BatchHandle } from "../../clients/typescript/namespaces/batches.ts";
import type { BatchRecord, BatchResultRecord } from "../../common/api/generated/types.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseSeconds } from "../flags.ts";
import { type Cell, valueCell } from "../output.ts";
import type { Registry } from "../registry.ts";
import { requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";

interface BatchFlags {
  readonly wait?: string;
}

const pageItems = 1000;

export function registerBatches({ program, act }: Registry): void {
  const batch = program
    .command("batch")
    .description("manage batches: any number of tasks with counts and a follow-up task")
    .addHelpText("after", examples);
  const createFlags = requestFlags("createBatch");
  createFlags
    .addTo(batch.command("create"))
    .description("create an open batch, and print its id")
    .action(
      act(async (session, _, flags) => {
        const config = createFlags.read(flags) as BatchConfig;
        const { id, duplicate } = await (await session.client()).batches.create(config);
        if (duplicate && !session.output.isJson) session.terminal.note("already exists");
        session.output.print({ id, duplicate }, () => [id]);
      }),
    );
  const listFlags = requestFlags("listBatches", "limit", "cursor");
  listFlags
    .addTo(batch.command("list"))
    .description("print batches with their states and counts")
    .action(
      act(async (session, _, flags) => {
        const filter = { ...listFlags.read(flags), limit: pageItems };
        const found = (await session.viewClient()).batches.list(filter);
        await session.output.list("batches", found, columns, row);
      }),
    );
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
  const resultFlags = requestFlags("listBatchResults", "limit", "cursor");
  resultFlags
    .addTo(batch.command("results <id>"))
    .description("print the result or error of each task")
    .action(
      act(async (session, [id = ""], flags) => {
        const filter = { ...resultFlags.read(flags), limit: pageItems };
        const found = (await session.client()).batches.results(id, filter);
        await session.output.list("results", found, resultColumns, resultRow);
      }),
    );
  batch
    .command("delete <id>")
    .description("delete a finished batch with its tasks")
    .option("-y, --yes", "confirm the permanent removal")
    .action(
      act(async (session, [id = ""], { yes }) => {
        if (yes !== true) throw usageError("delete removes the batch's tasks; confirm with --yes");
        await (await session.client()).batches.delete(id);
        session.output.print({ id, deleted: true }, () => [`${id} deleted`]);
      }),
    );
}

const examples = `
With --wait, the exit code is 75 if the batch has not finished, and 1 if it did not complete
(for cancel: if it was not canceled).

Examples:
  quorumq batch create --id import-7 --on-success '{"queue": "report", "payload": {"import": 7}}'
  quorumq enqueue rows --lines --file rows.jsonl --batch-id import-7
  quorumq batch close import-7 --wait 1h
  quorumq batch results import-7 --state failed`;

/** @returns with `--wait`, 1 unless the batch has completed, or 75 if it has not finished */
async function runBatch(
  session: CliSession,
  verb: "get" | "close" | "cancel" | "retry",
  id: string,
  flags: BatchFlags,
): Promise<number> {
  const { output } = session;
  const waitSeconds = parseSeconds("--wait", flags.wait, { min: 0, max: 86_400 });
  const handle = (await session.client()).batches.handle(id);
  const changed = await handle[verb]();
  const batch = waitSeconds ? await waitForBatch(handle, waitSeconds) : changed;
  output.print(batch, () => output.fields(batchFields(batch)));
  if (waitSeconds === undefined) return cliExitCodes.ok;
  if (batch.finishedAt === undefined) return cliExitCodes.tempFail;
  const goal = verb === "cancel" ? "canceled" : "completed";
  return batch.state === goal ? cliExitCodes.ok : cliExitCodes.failed;
}

/** Returns the batch when it has finished, or as it is when the time is up. */
async function waitForBatch(handle: BatchHandle, seconds: number): Promise<BatchRecord> {
  try {
    return await handle.wait({ timeoutMs: Math.ceil(seconds * 1000) });
  } catch (error) {
    if (error instanceof QuorumQError && error.code === "timeout") return handle.get();
    throw error;
  }
}

const columns = [
  "BATCH",
  "STATE",
  "TASKS",
  "UNFINISHED",
  "COMPLETED",
  "FAILED",
  "CREATED",
  "FINISHED",
];
const resultColumns = ["ID", "QUEUE", "STATE", "RESULT", "ERROR"];

function row({ id, state, total, counts, createdAt, finishedAt }: BatchRecord): readonly Cell[] {
  const unfinished = counts.delayed + counts.waiting + counts.ready + counts.leased;
  return [
    id,
    state,
    total,
    unfinished,
    counts.completed,
    counts.failed,
    createdAt,
    finishedAt ?? "-",
  ];
}

function resultRow(task: BatchResultRecord): readonly Cell[] {
  const { taskId, queue, state, resultText, omitted, error = "" } = task;
  return [taskId, queue, state, valueCell(resultText && compactJson(resultText), omitted), error];
}

function batchFields(batch: BatchRecord): readonly (readonly [string, Cell | undefined])[] {
  return [
    ["id", batch.id],
    ["state", batch.state],
    ["pending", batch.pending],
    ["tasks", batch.total],
    ...Object.entries(batch.counts).filter(([, count]) => count > 0),
    ["created", batch.createdAt],
    ["closed", batch.closedAt],
    ["finished", batch.finishedAt],
    ["on success task", batch.onSuccessTaskId],
    ["on finish task", batch.onFinishTaskId],
  ];
}
