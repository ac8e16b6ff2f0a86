/**
 * `quorumq enqueue --lines`: sends lines in batches, with a limited number in flight, and counts
 * the outcomes. Transient errors such as a failover or an overloaded server are retried.
 */

import type { Client } from "../../clients/typescript/client.ts";
import { type ClientErrorCode, QuorumQError } from "../../clients/typescript/errors.ts";
import type { NewTaskOptions } from "../../clients/typescript/tasks/definition.ts";
import type { EnqueueResult } from "../../clients/typescript/tasks/enqueue.ts";
import { constants } from "../../common/base/constants/index.ts";
import { CliError, dataError } from "../exit-codes.ts";
import { jsonBytes } from "../inputs.ts";
import type { CliSession } from "../session.ts";

export interface LinesJob {
  readonly queue: string;
  readonly options: NewTaskOptions;
  readonly flags: {
    readonly file?: string;
    readonly raw?: boolean;
    readonly ids?: boolean;
    /**
     * Prefix of each line's idempotency key, so that sending the input again creates no duplicates.
     */
    readonly idempotencyKeyPrefix?: string;
  };
}

type TaskSink = Pick<Client["tasks"], "enqueueMany">;

interface Line {
  readonly number: number;
  readonly payload: Buffer;
}

interface Rejection {
  readonly line: number;
  readonly error: string;
  readonly code: string;
}

const linesPerCall = 500;
/** Maximum calls in flight, each with up to `linesPerCall` lines. */
const callsMax = 16;
/** Maximum rejected lines that are printed individually; the rest are only counted. */
const rejectionsMax = 1000;
/** If no line is accepted for this long, the remaining lines are abandoned. */
const retryTimeoutMs = 600_000;
const retryDelayMs = 1000;

/** Transient errors after which the task was certainly not created. */
const transientCodes: ReadonlySet<ClientErrorCode> = new Set([
  "not_leader",
  "no_leader",
  "overloaded",
  "draining",
  "rate_limited",
  "timeout",
  "insufficient_storage",
  "upgrading",
  "issuer_unavailable",
]);
/** Errors after which the task may exist: a retry without a key could create a duplicate. */
const ambiguousCodes: ReadonlySet<ClientErrorCode> = new Set(["unknown_outcome", "internal"]);

export class LineSender {
  created = 0;
  duplicates = 0;
  rejected = 0;
  /** The error that stopped the import. */
  failure: unknown = null;
  private readonly session: CliSession;
  private readonly tasks: TaskSink;
  private readonly job: LinesJob;
  private readonly signal: AbortSignal;
  private readonly rejections: Rejection[] = [];
  private readonly calls = new Set<Promise<void>>();
  private lines: Line[] = [];
  private bytes = 0;
  private number = 0;
  /** When a line was last accepted. */
  private lastAcceptedMs: number;
  private hasWarned = false;
  /** The first line that was not sent; 0 if none. */
  private firstLeft = 0;
  private left = 0;

  /** @param signal - aborts the retries */
  constructor(session: CliSession, tasks: TaskSink, job: LinesJob, signal: AbortSignal) {
    this.session = session;
    this.tasks = tasks;
    this.job = job;
    this.signal = signal;
    this.lastAcceptedMs = session.effects.clock.monotonicMs();
  }

  /** @param text - one line, decoded as latin1 */
  async add(text: string): Promise<void> {
    const number = ++this.number;
    if (text.trim() === "") return;
    try {
      if (text.length > constants.payloadBytesMax) throw dataError("payload: too large");
      const bytes = Buffer.from(text, "latin1");
      const payload = this.job.flags.raw === true ? bytes : jsonBytes(bytes, "payload");
      this.lines.push({ number, payload });
      this.bytes += text.length;
    } catch (error) {
      if (!(error instanceof CliError)) throw error;
      this.reject({ line: number, error: error.message, code: error.code });
    }
    if (this.lines.length < linesPerCall && this.bytes < constants.payloadBytesMax) return;
    this.send();
    while (this.calls.size >= callsMax) await Promise.race(this.calls);
  }

  async finish(): Promise<void> {
    this.send();
    await Promise.all(this.calls);
  }

  report(): void {
    const { created, duplicates, rejected, rejections, left, firstLeft } = this;
    const { output, terminal } = this.session;
    const rest = left > 0 && { notSent: left, firstNotSent: firstLeft };
    output.print({ created, duplicates, rejected, rejections, ...rest }, () => []);
    if (output.isJson) return;
    const parts = [`${created - duplicates} created`];
    if (duplicates > 0) parts.push(`${duplicates} already existed`);
    if (rejected > 0) parts.push(`${rejected} rejected`);
    if (left > 0) parts.push(`${left} of the lines read not sent, the first is line ${firstLeft}`);
    terminal.note(parts.join(", "));
    if (left > 0 && this.job.flags.idempotencyKeyPrefix === undefined) {
      terminal.note(
        "with --idempotency-key-prefix, the command can be repeated without duplicates",
      );
    }
  }

  private send(): void {
    const { lines } = this;
    if (lines.length === 0) return;
    this.lines = [];
    this.bytes = 0;
    const call = this.sendAll(lines)
      .catch((error: unknown) => {
        this.failure ??= error;
      })
      .finally(() => this.calls.delete(call));
    this.calls.add(call);
  }

  /** Retries until every line is created or rejected, or the rest is abandoned. */
  private async sendAll(lines: readonly Line[]): Promise<void> {
    for (let rest = lines; rest.length > 0;) {
      const outcomes = this.failure === null && !this.signal.aborted ? await this.call(rest) : [];
      const again = rest.filter((line, i) => !this.record(line, outcomes[i]));
      if (again.length === 0) return;
      const failed = outcomes.find((one) => one.kind === "rejected")?.error;
      if (!failed || this.shouldGiveUp(failed)) {
        this.giveUp(again, failed);
        return;
      }
      this.warnOnce(failed);
      await this.session.sleep(retryDelayMs, this.signal);
      rest = again;
    }
  }

  /** Returns one outcome per line, even if the whole call failed. */
  private async call(lines: readonly Line[]): Promise<readonly EnqueueResult[]> {
    const { queue, options, flags } = this.job;
    const { idempotencyKeyPrefix: prefix } = flags;
    try {
      return await this.tasks.enqueueMany(
        lines.map(({ payload, number }) => {
          const idempotencyKey = prefix === undefined ? undefined : `${prefix}:${number}`;
          return { ...options, queue, payload, idempotencyKey };
        }),
      );
    } catch (thrown) {
      const error = thrown instanceof QuorumQError ? thrown : null;
      if (error === null) throw thrown;
      return lines.map(() => ({ kind: "rejected", error }));
    }
  }

  /** Records a line's outcome. @returns false if the line must be retried */
  private record({ number }: Line, outcome: EnqueueResult | undefined): boolean {
    if (outcome === undefined) return false;
    if (outcome.kind === "created") {
      this.created++;
      if (outcome.handle.duplicate) this.duplicates++;
      this.lastAcceptedMs = this.session.effects.clock.monotonicMs();
      this.hasWarned = false;
      if (this.job.flags.ids === true && !this.session.output.isJson) {
        this.session.terminal.out(outcome.handle.id);
      }
      return true;
    }
    const { code, message } = outcome.error;
    const isKeyed = this.job.flags.idempotencyKeyPrefix !== undefined;
    if (transientCodes.has(code) || (isKeyed && ambiguousCodes.has(code)) || isFatal(code))
      return false;
    this.reject({ line: number, error: message, code });
    return true;
  }

  private shouldGiveUp({ code }: QuorumQError): boolean {
    if (isFatal(code)) return true;
    // No line was ever accepted: a wrong address is more likely than a failover.
    if (code === "timeout" && this.created === 0) return true;
    return this.session.effects.clock.monotonicMs() - this.lastAcceptedMs > retryTimeoutMs;
  }

  private giveUp(lines: readonly Line[], failed: QuorumQError | undefined): void {
    this.failure ??= failed ?? null;
    this.left += lines.length;
    const first = Math.min(...lines.map(({ number }) => number));
    this.firstLeft = this.firstLeft === 0 ? first : Math.min(this.firstLeft, first);
  }

  /** Prints the reason for waiting, once until lines are accepted again. */
  private warnOnce({ code, message }: QuorumQError): void {
    if (this.hasWarned || this.session.output.isJson) return;
    this.hasWarned = true;
    this.session.terminal.note(`quorumq: waiting for the server: ${message} (${code})`);
  }

  private reject(rejection: Rejection): void {
    this.rejected++;
    if (this.rejections.length >= rejectionsMax) return;
    this.rejections.push(rejection);
    if (this.session.output.isJson) return;
    this.session.terminal.note(`line ${rejection.line}: ${rejection.error} (${rejection.code})`);
  }
}

/** Whether no line at all can be sent with this token or client. */
function isFatal(code: ClientErrorCode): boolean {
  return code === "unauthenticated" || code === "permission_denied" || code === "closed";
}
