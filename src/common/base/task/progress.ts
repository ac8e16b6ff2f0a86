/**
 * A worker's report about a running task: progress and log lines. Reports are truncated on entry,
 * so that no log entry or row grows beyond what is retained.
 */
import { ByteReader, ByteWriter } from "../bytes.ts";
import { constants } from "../constants/index.ts";

export interface ProgressReport {
  /** Completed fraction, 0..1. Absent if unchanged. */
  readonly progress?: number | undefined;
  /** Description of the current activity; accompanies `progress`. */
  readonly progressText?: string | undefined;
  readonly log?: readonly string[] | undefined;
  /** Number of lines before `log` that were dropped instead of sent. */
  readonly logDropped?: number | undefined;
}

/** Log lines in their stored format: length-prefixed UTF-8. */
export interface LogLines {
  readonly count: number;
  readonly bytes: Buffer;
  /** Number of earlier lines that were dropped. */
  readonly dropped: number;
}

export interface DecodedProgress {
  readonly progress: { readonly share: number; readonly text: string } | null;
  readonly lines: LogLines;
}

/** Collects log lines and keeps the most recent ones. */
export class LineCollector {
  private lines: string[] = [];
  private dropped = 0;

  add(line: string): void {
    this.lines.push(line);
    if (this.lines.length === 2 * constants.taskLogLines) this.trim();
  }

  private trim(): void {
    this.dropped += this.lines.splice(0, this.lines.length - constants.taskLogLines).length;
  }

  /** Returns at most `constants.taskLogLines` lines and resets the collector. */
  take(): Pick<ProgressReport, "log" | "logDropped"> {
    this.trim();
    const taken = { log: this.lines, logDropped: this.dropped };
    this.lines = [];
    this.dropped = 0;
    return taken;
  }

  get isEmpty(): boolean {
    return this.lines.length === 0;
  }
}

export function isEmptyReport({ progress, log = [] }: ProgressReport): boolean {
  return progress === undefined && log.length === 0;
}

/** flags u8 (1 progress), [share f64, text], dropped varint, count varint, lines. */
export function encodeProgressReport(report: ProgressReport): Buffer {
  const { progress, progressText = "", log = [], logDropped = 0 } = report;
  const out = new ByteWriter(64);
  out.u8(progress === undefined ? 0 : 1);
  if (progress !== undefined) {
    out.f64(progress > 0 ? Math.min(progress, 1) : 0);
    out.utf8(progressText.slice(0, constants.progressTextChars));
  }
  const lines = lastLines(log);
  out.varint(logDropped + log.length - lines.length);
  out.varint(lines.length);
  for (const line of lines) out.sized(line);
  return out.finish();
}

/** Returns the trailing lines that fit in a task's log. */
function lastLines(log: readonly string[]): Buffer[] {
  const lines: Buffer[] = [];
  let bytes = 0;
  for (let i = log.length - 1; i >= 0 && lines.length < constants.taskLogLines; i--) {
    const line = Buffer.from((log[i] ?? "").slice(0, constants.taskLogLineChars));
    bytes += line.length;
    if (bytes > constants.taskLogBytes) break;
    lines.push(line);
  }
  return lines.reverse();
}

/** @throws DecodeError */
export function decodeProgressReport(bytes: Buffer): DecodedProgress {
  const input = new ByteReader(bytes);
  const progress = input.u8() === 1 ? { share: input.f64(), text: input.utf8() } : null;
  const [dropped, count] = [input.varint(), input.varint()];
  return { progress, lines: { dropped, count, bytes: input.bytes(input.left) } };
}
