/**
 * Runs a shell command for one task. The payload is its standard input, and its exit code
 * determines the outcome:
 *
 *   0      completed; standard output is the result, as JSON if valid, otherwise as a string
 *   100    failed permanently (--fail-code selects another code)
 *   75     postponed (EX_TEMPFAIL) by the seconds on the last line of standard output, or by 60;
 *          the attempt is not counted
 *   other  retried according to the backoff policy while attempts remain
 *
 * Standard error is also appended to the task's log. The exception of a failed attempt has the exit
 * code and the end of standard error in place of a stack.
 */

import type { ChildProcess } from "node:child_process";
import { StringDecoder } from "node:string_decoder";
import { FailTask, PostponeTask, type QuorumQError } from "../../clients/typescript/errors.ts";
import type { TaskContext, WorkerTask } from "../../clients/typescript/worker/worker-task.ts";
import { constants } from "../../common/base/constants/index.ts";
import { explainError } from "../../common/base/system-errors.ts";
import { inheritedEnvironment } from "../child-environment.ts";
import type { CliSession } from "../session.ts";
import { ShellCommand, type ShellExit } from "./shell-command.ts";

export interface ExecOptions {
  readonly command: string;
  readonly failCode: number;
  /** Whether standard output is the task's result. */
  readonly keepsResult: boolean;
  /** Whether the command gets the secrets of this process's environment. */
  readonly keepsSecrets: boolean;
}

/**
 * Time between SIGTERM and SIGKILL. After a time limit or a shutdown it is shorter, because the
 * command must be gone before the worker gives up its task.
 */
const killAfterMs = 5000;
const killSoonAfterMs = constants.clientAbortGraceMs / 2;
/** Delay of a task for which this machine could not create a process. */
const spawnRetrySeconds = 5;
/** The exit code that postpones the task, and the default delay. */
const postponeCode = 75;
const postponeSeconds = 60;
/** More than any node accepts. The worker applies the node's own limit. */
const resultBytesMax = constants.payloadBytesMax + constants.clientInputSlackBytes;
/** Characters of standard error that are kept as the reason for a failed attempt. */
const reasonChars = 500;
/** Characters of standard error that are kept as the attempt's stack. */
const stackChars = 4000;

/** The command was ended by a signal that a shutdown sends, and that this process did not send. */
export class CommandTerminated extends Error {}

/** Shells and the JVM report a signal as 128 + its number. */
const terminatedExits: readonly ShellExit[] = ["SIGTERM", "SIGINT", 143, 130];

/**
 * Runs the command until it exits.
 * @returns the result, if any
 * @throws FailTask, PostponeTask, or for a failed attempt CommandTerminated or Error
 */
export async function execTask(
  session: CliSession,
  options: ExecOptions,
  { task, signal }: { readonly task: WorkerTask; readonly signal: TaskContext["abortSignal"] },
): Promise<Uint8Array | undefined> {
  const env = { ...inheritedEnvironment(session.terminal.env, options), ...environmentOf(task) };
  const command = await ShellCommand.start(session, options.command, env).catch((error) => {
    const reason = `cannot start the command: ${explainError(error)}`;
    throw new PostponeTask(reason, { delaySeconds: spawnRetrySeconds });
  });
  let stopReason: string | null = null;
  const onAbort = (): void => {
    const { code, message } = signal.reason as QuorumQError;
    stopReason = code === "timeout" ? message : "stopped";
    command.stop(code === "timeout" || code === "closed" ? killSoonAfterMs : killAfterMs);
  };
  signal.addEventListener("abort", onAbort);
  if (signal.aborted) onAbort();
  command.child.stdin.end(task.payload);
  const lines = new LineReader((line) => task.log(line));
  const output = collect(command.child, session, { ...options, lines });
  const exit = await command.exited();
  // A shell that was killed leaves its programs running, and they must not overlap with the retry.
  if (typeof exit === "string") command.stop(killAfterMs);
  else signal.removeEventListener("abort", onAbort);
  await command.finish();
  signal.removeEventListener("abort", onAbort);
  lines.end();
  if (stopReason !== null) throw new Error(`command ${stopReason}`);
  if (exit === 0) return output.result();
  const reason = output.lastError() || `exit ${exit}`;
  if (exit === options.failCode) throw withOutput(new FailTask(reason), exit, output);
  if (exit === postponeCode) {
    throw new PostponeTask(reason, { delaySeconds: output.lastNumber() ?? postponeSeconds });
  }
  const Failure = terminatedExits.includes(exit) ? CommandTerminated : Error;
  throw withOutput(new Failure(`exit ${exit}: ${reason}`), exit, output);
}

/** Replaces an error's class and stack, which describe this program, with the command's. */
function withOutput(error: Error, exit: ShellExit, output: Collected): Error {
  const name = "CommandError";
  const end = typeof exit === "number" ? `exit code ${exit}` : `signal ${exit}`;
  return Object.assign(error, { name, stack: `${output.errorTail()}\n[${end}]`.trimStart() });
}

function environmentOf(task: WorkerTask): Record<string, string> {
  return {
    QUORUMQ_TASK_ID: task.id,
    QUORUMQ_TASK_QUEUE: task.queue,
    QUORUMQ_TASK_ATTEMPT: String(task.attempt),
    QUORUMQ_TASK_MAX_ATTEMPTS: String(task.maxAttempts),
    QUORUMQ_TASK_LEASE_TOKEN: String(task.leaseToken),
    ...(task.traceParent !== undefined && { TRACEPARENT: task.traceParent }),
    ...(task.traceState !== undefined && { TRACESTATE: task.traceState }),
  };
}

interface Collected {
  result(): Uint8Array | undefined;
  /** The last line of standard output, if it is a number above 0. */
  lastNumber(): number | undefined;
  /** The last line of standard error; "" if there is none. */
  lastError(): string;
  /** The end of standard error. */
  errorTail(): string;
}

/** Splits a byte stream into lines. */
class LineReader {
  private readonly onLine: (line: string) => void;
  private readonly decoder = new StringDecoder("utf8");
  private rest = "";

  constructor(onLine: (line: string) => void) {
    this.onLine = onLine;
  }

  add(chunk: Buffer): void {
    const lines = (this.rest + this.decoder.write(chunk)).split(/\r?\n|\r/u);
    // Limit the length of an unterminated line.
    this.rest = (lines.pop() ?? "").slice(-constants.taskLogLineChars);
    for (const line of lines) if (line !== "") this.onLine(line);
  }

  end(): void {
    if (this.rest !== "") this.onLine(this.rest);
    this.rest = "";
  }
}

function collect(
  child: ChildProcess,
  session: CliSession,
  options: ExecOptions & { readonly lines: LineReader },
): Collected {
  const { terminal } = session;
  const chunks: Buffer[] = [];
  const decoder = new StringDecoder("utf8");
  let size = 0;
  let tail = "";
  let outTail = "";
  child.stdout?.on("data", (chunk: Buffer) => {
    size += chunk.length;
    outTail = (outTail + chunk.toString("latin1")).slice(-reasonChars);
    if (options.keepsResult && size <= resultBytesMax) chunks.push(chunk);
  });
  child.stderr?.on("data", (chunk: Buffer) => {
    terminal.stderr.write(chunk);
    options.lines.add(chunk);
    tail = (tail + decoder.write(chunk)).slice(-stackChars);
  });
  return {
    result: () => {
      if (!options.keepsResult || size === 0) return undefined;
      if (size > resultBytesMax) {
        throw new FailTask(`the result has ${size} bytes, more than limits.payloadBytes allows`);
      }
      return resultOf(Buffer.concat(chunks));
    },
    lastNumber: () => {
      const last = lastLine(outTail);
      return /^\d+(\.\d+)?$/u.test(last) && Number(last) > 0 ? Number(last) : undefined;
    },
    lastError: () => lastLine(tail).slice(-reasonChars),
    errorTail: () => tail.trimEnd(),
  };
}

function lastLine(text: string): string {
  return text.trimEnd().split("\n").at(-1)?.trim() ?? "";
}

/** Keeps valid JSON and binary data unchanged, and encodes other text as a JSON string. */
function resultOf(bytes: Buffer): Uint8Array | undefined {
  const text = bytes.toString("utf8").trim();
  if (text === "") return undefined;
  try {
    JSON.parse(text);
    return Buffer.from(text);
  } catch {
    const isText = Buffer.from(text).equals(Buffer.from(bytes.toString("utf8").trim()));
    return isText && !text.includes("\ufffd") ? Buffer.from(JSON.stringify(text)) : bytes;
  }
}
