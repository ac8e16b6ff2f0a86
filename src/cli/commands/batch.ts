/** `quorumq batch`: manages batches. */

import { QuorumQError } from "../../clients/typescript/errors.ts";
import { compactJson } from "../../clients/typescript/http/json-source.ts";
import type { BatchConfig, BatchHandle } from "../../clients/typescript/namespaces/batches.ts";
import type { BatchRecord, BatchResultRecord } from "../../common/api/generated/types.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseSeconds } from "../flags.ts";
import { type Cell, valueCell } from "../output.ts";
import { requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";

export const batchFlags = {
  create: requestFlags("createBatch"),
  list: requestFlags("listBatches", "limit", "cursor"),
  results: requestFlags("listBatchResults", "limit", "cursor"),
};

export interface BatchFlags {
  readonly wait?: string;
  readonly yes?: boolean;
}

const pageItems = 1000;

export async function runBatchCreate(session: CliSession, _: unknown, flags: BatchFlags) {
  const config = batchFlags.create.read(flags) as BatchConfig;
  const handle = await (await session.client()).batches.create(config);
  const { id, duplicate } = handle;
  if (duplicate && !session.output.isJson) session.terminal.note("already exists");
  session.output.print({ id, duplicate }, () => [id]);
  return cliExitCodes.ok;
}

export async function runBatchList(session: CliSession, _: unknown, flags: BatchFlags) {
  const filter = batchFlags.list.read(flags);
  const found = (await session.client()).batches.list({ ...filter, limit: pageItems });
  return session.output.list("batches", found, columns, row);
}

/** @returns with `--wait`, 1 unless the batch has completed, or 75 if it has not finished */
export async function runBatch(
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

export async function runBatchResults(
  session: CliSession,
  [id = ""]: readonly string[],
  flags: BatchFlags,
): Promise<number> {
  const filter = batchFlags.results.read(flags);
  const found = (await session.client()).batches.results(id, { ...filter, limit: pageItems });
  return session.output.list("results", found, resultColumns, resultRow);
}

export async function runBatchDelete(
  session: CliSession,
  [id = ""]: readonly string[],
  { yes }: BatchFlags,
): Promise<number> {
  if (yes !== true) throw usageError("delete removes the batch's tasks; confirm with --yes");
  await (await session.client()).batches.delete(id);
  session.output.print({ id, deleted: true }, () => [`${id} deleted`]);
  return cliExitCodes.ok;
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
  const unfinished = counts.delayed + counts.ready + counts.leased;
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
