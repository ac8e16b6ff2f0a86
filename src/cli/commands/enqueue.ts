/**
 * `quorumq enqueue`: creates one task from an argument, a file or standard input, or one per line.
 */

import { createReadStream } from "node:fs";
import { stat } from "node:fs/promises";
import { createInterface } from "node:readline";
import type { NewTaskOptions } from "../../clients/typescript/tasks/definition.ts";
import { cliExitCodes, inputError, usageError } from "../exit-codes.ts";
import { parseQueue, parseSeconds } from "../flags.ts";
import { jsonBytes, readInput } from "../inputs.ts";
import { createProgress } from "../progress.ts";
import type { CliSession } from "../session.ts";
import { LineSender, type LinesJob } from "./enqueue-lines.ts";
import { describeDuplicate } from "./retry-hint.ts";
import { taskFlags } from "./task-flags.ts";
import { waitForResult } from "./wait.ts";

export interface EnqueueFlags {
  readonly file?: string;
  readonly lines?: boolean;
  readonly raw?: boolean;
  readonly ids?: boolean;
  readonly idempotencyKey?: string;
  readonly idempotencyKeyPrefix?: string;
  readonly uniqueKey?: string;
  readonly wait?: string;
}

export async function runEnqueue(
  session: CliSession,
  args: { readonly queue: string; readonly payload: string | undefined },
  flags: EnqueueFlags,
): Promise<number> {
  const queue = parseQueue(args.queue);
  const options = optionsOf(flags);
  if (flags.lines === true) {
    if (args.payload !== undefined) throw usageError("payload: cannot be used with --lines");
    if (flags.idempotencyKey !== undefined) {
      throw usageError(
        "--idempotency-key: cannot be used with --lines; use --idempotency-key-prefix",
      );
    }
    if (flags.uniqueKey !== undefined)
      throw usageError("--unique-key: cannot be used with --lines");
    if (flags.wait !== undefined) throw usageError("--wait: cannot be used with --lines");
    return enqueueLines(session, { queue, options, flags });
  }
  if (flags.idempotencyKeyPrefix !== undefined) {
    throw usageError("--idempotency-key-prefix: only with --lines");
  }
  const payload = await payloadOf(session, args.payload, flags);
  return enqueueOne(session, { queue, payload, options, flags });
}

function optionsOf(flags: EnqueueFlags): NewTaskOptions {
  const options = taskFlags.create.read(flags);
  const { uniqueKey, uniqueFor, uniqueSeconds, onDuplicate, maxDelaySeconds } = options;
  const uniqueOption = uniqueFor ?? uniqueSeconds ?? onDuplicate ?? maxDelaySeconds;
  if (uniqueKey === undefined && uniqueOption !== undefined) {
    throw usageError("--unique-for, --unique, --on-duplicate, --max-delay: only with --unique-key");
  }
  return options;
}

async function payloadOf(
  session: CliSession,
  given: string | undefined,
  flags: EnqueueFlags,
): Promise<Buffer> {
  const { terminal } = session;
  if (given !== undefined && flags.file !== undefined) {
    throw usageError("payload: give it once, as an argument or by --file");
  }
  if (given === undefined && flags.file === undefined && terminal.stdin.isTTY === true) {
    throw usageError("payload: missing; give JSON, --file <path>, or pipe it in");
  }
  if (given !== undefined)
    return flags.raw === true ? Buffer.from(given) : jsonBytes(Buffer.from(given), "payload");
  const bytes = await readInput(terminal, flags.file ?? "-");
  return flags.raw === true ? bytes : jsonBytes(bytes, "payload");
}

async function enqueueOne(
  session: CliSession,
  task: { queue: string; payload: Buffer; options: NewTaskOptions; flags: EnqueueFlags },
): Promise<number> {
  const waitSeconds = parseSeconds("--wait", task.flags.wait, { min: 0, max: 86_400 });
  const client = await session.streamClient();
  try {
    const created = await client.tasks.enqueue(task.queue, task.payload, task.options);
    const { id, duplicate, outcome, cluster } = created;
    const clusterSession = session.at(cluster);
    const isUnchanged = duplicate && (outcome === undefined || outcome === "kept");
    const found = isUnchanged
      ? await describeDuplicate(await clusterSession.client(), id)
      : undefined;
    const change =
      outcome === "replaced" || outcome === "postponed"
        ? `${outcome} the existing task`
        : undefined;
    const note = change ?? found?.text;
    if (cluster !== undefined && !session.output.isJson) session.terminal.note(`in ${cluster}`);
    if (note !== undefined && !session.output.isJson) session.terminal.note(note);
    if (waitSeconds === undefined) {
      const { queue } = task;
      session.output.print({ id, queue, duplicate, outcome, cluster, state: found?.state }, () => [
        id,
      ]);
      return cliExitCodes.ok;
    }
    return await waitForResult(clusterSession, { id, duplicate, waitSeconds });
  } finally {
    await client.close();
  }
}

async function enqueueLines(session: CliSession, job: LinesJob): Promise<number> {
  const source = await openLines(session, job.flags.file ?? "-");
  const client = await session.streamClient();
  const end = new AbortController();
  const lines = new LineSender(session, client.tasks, job, end.signal);
  const progress = createProgress(session, { label: "enqueue", total: source.bytes });
  session.terminal.onSignal(() => {
    end.abort();
    source.stream.destroy();
  });
  // latin1 preserves every byte. UTF-8 would replace invalid bytes and split lines at U+2028.
  source.stream.setEncoding("latin1");
  try {
    const reader = createInterface({ input: source.stream, crlfDelay: Number.POSITIVE_INFINITY });
    let bytes = 0;
    for await (const line of reader) {
      if (end.signal.aborted || lines.failure !== null) break;
      bytes += line.length + 1;
      await lines.add(line);
      progress.update(bytes, { tasks: lines.created });
    }
    await lines.finish();
  } finally {
    progress.stop();
    await client.close();
  }
  lines.report();
  if (lines.failure !== null) throw lines.failure;
  if (end.signal.aborted) return cliExitCodes.interrupted;
  return lines.rejected === 0 ? cliExitCodes.ok : cliExitCodes.data;
}

async function openLines(
  session: CliSession,
  path: string,
): Promise<{
  readonly stream: NodeJS.ReadableStream & { destroy(): void };
  readonly bytes: number;
}> {
  if (path === "-") return { stream: session.terminal.stdin, bytes: 0 };
  try {
    const stats = await stat(path);
    if (stats.isDirectory()) throw new Error("is a directory; name a file");
    return { stream: createReadStream(path), bytes: stats.isFile() ? stats.size : 0 };
  } catch (error) {
    throw inputError(path, error);
  }
}
