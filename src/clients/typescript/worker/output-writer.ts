/**
 * Stores what a handler writes to its task's output.
 *
 * The writer keeps the text that the handler has written to each part, compares it with the text that the
 * server has, and sends the difference. An append names the position at which the output must end. After any
 * doubt the writer reads the output again, so neither a repeated request nor a replay stores text twice.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { applyChunk, type OutputChunk } from "../../../common/base/task/output.ts";
import { asQuorumQError } from "../error-text.ts";
import { FailTask, RetryTask } from "../errors.ts";
import { backoffMs, decideRetry } from "../retry.ts";
import type { StepBatcher } from "../steps/batcher.ts";
import type { HandlerOutcome } from "../steps/conclusion.ts";
import type { ExecutionSource } from "../steps/handler-steps.ts";
import { hasOutputText, type OutputSink } from "../steps/link.ts";
import { encodeStored, type ValueCodec } from "../values/codec.ts";
import { decodeOutput } from "../values/records.ts";
import type { TimeLimit } from "./time-limit.ts";
import type { Claim } from "./transport.ts";

/** The lease under which a handler runs now. */
interface OutputLease {
  readonly claim: Claim;
  readonly task: { readonly queue: string };
  readonly state: string;
  readonly timeLimit: TimeLimit | null;
}

interface StoredOutput {
  /** The lease under which it was read. Another worker may have written since an earlier one. */
  readonly leaseToken: number;
  readonly parts: Map<string, string>;
  position: number;
}

const ignore = () => undefined;

/** Implements `context.output`. */
export function writeOutput(
  steps: Pick<ExecutionSource, "currentExecution">,
  sink: OutputSink,
  text: string,
): void {
  const execution = steps.currentExecution();
  if (execution !== null) execution.writeOutput(text);
  else if (hasOutputText(text)) sink.write("", text);
}

export class OutputWriter implements OutputSink {
  private readonly batcher: StepBatcher;
  private readonly codec: ValueCodec | undefined;
  private readonly lease: () => OutputLease;
  /** The text of the handler and of its running steps, by part, and its total length. */
  private readonly written = new Map<string, string>();
  private chars = 0;
  /** The parts whose stored text may differ, and those to which nothing will be added. */
  private readonly unsent = new Set<string>();
  private readonly complete = new Set<string>();
  private stored: StoredOutput | null = null;
  /** Settles when the last `send` has. */
  private sending: Promise<unknown> = Promise.resolve();
  private timer: TimerHandle | null = null;
  private overflow: FailTask | null = null;

  constructor(batcher: StepBatcher, codec: ValueCodec | undefined, lease: () => OutputLease) {
    this.batcher = batcher;
    this.codec = codec;
    this.lease = lease;
  }

  write(part: string, text: string): void {
    if (this.chars + text.length > constants.taskOutputBytes) this.overflow ??= overflowError();
    if (this.overflow !== null) throw this.overflow;
    this.chars += text.length;
    this.written.set(part, (this.written.get(part) ?? "") + text);
    this.unsent.add(part);
    const { timers } = this.batcher.http.effects;
    this.timer ??= timers.after(constants.clientOutputMs, () => this.sendDue());
  }

  /** An error recurs in a later flush, whose caller reports it. */
  private sendDue(): void {
    const send = () => {
      // Only now, so that sends do not pile up behind a slow one.
      this.timer = null;
      return this.send();
    };
    this.sending = this.sending.then(send).catch(ignore);
  }

  flush(): Promise<void> | undefined {
    if (this.written.size === 0) return undefined;
    const sent = this.sending.then(() => this.send());
    this.sending = sent.catch(ignore);
    this.lease().timeLimit?.pauseFor(this.sending);
    return sent;
  }

  async end(part: string, hasSucceeded: boolean): Promise<void> {
    if (hasSucceeded) this.complete.add(part);
    try {
      await this.flush();
    } finally {
      this.chars -= this.written.get(part)?.length ?? 0;
      for (const parts of [this.written, this.unsent, this.complete]) parts.delete(part);
    }
  }

  /** Stores the rest when the handler has ended. Returns its outcome, or the error that replaces a result. */
  async finish(outcome: HandlerOutcome): Promise<HandlerOutcome> {
    this.timer?.cancel();
    if (!outcome.hasThrown) for (const part of this.written.keys()) this.complete.add(part);
    try {
      await this.flush();
      return outcome;
    } catch (value) {
      return outcome.hasThrown ? outcome : { hasThrown: true, value };
    }
  }

  /** Retries for as long as the lease lasts. */
  private async send(): Promise<void> {
    const { http } = this.batcher;
    for (let attempts = 1; ; attempts++) {
      try {
        return await this.sendDifference();
      } catch (thrown) {
        if (thrown instanceof RetryTask) throw thrown;
        const { code } = asQuorumQError(thrown);
        if (code === "payload_too_large") {
          this.overflow ??= overflowError();
          throw this.overflow;
        }
        this.stored = null;
        const isFinal = decideRetry({ code, attempts, isRepeatable: true }) === "give up";
        // Giving up for lack of space would repeat work that is done.
        const isPassing = code === "precondition_failed" || code === "insufficient_storage";
        if ((isFinal && !isPassing) || this.lease().state !== "running") throw thrown;
        if (attempts > 1) await http.pause(backoffMs(attempts - 2, http.effects.random), undefined);
      }
    }
  }

  private async sendDifference(): Promise<void> {
    const { id, leaseToken } = this.lease().claim;
    if (this.stored?.leaseToken !== leaseToken) {
      this.stored = await this.read(id, leaseToken);
      for (const part of this.written.keys()) this.unsent.add(part);
    }
    const { stored, batcher } = this;
    // What the handler writes from now on is left to the next call.
    const texts = [...this.unsent].map((part) => [part, this.written.get(part) ?? ""] as const);
    for (const [part, text] of texts) {
      const next = () =>
        nextChunk(part, stored.parts.get(part) ?? "", text, this.complete.has(part));
      for (let chunk = next(); chunk !== null; chunk = next()) {
        const fields = {
          ...chunk,
          text: this.encode(chunk.text),
          leaseToken: String(leaseToken),
          position: stored.position,
        };
        const appended = await batcher.call("appendOutput", [id], { fields }, { changes: false });
        stored.position = appended.position;
        applyChunk(stored.parts, chunk);
      }
      if (stored.parts.get(part) === this.written.get(part)) this.unsent.delete(part);
    }
  }

  private encode(text: string): unknown {
    const { codec } = this;
    return codec
      ? JSON.parse(encodeStored(codec, text, "output", this.lease().task.queue).json)
      : text;
  }

  /** Reading again would not help, but a worker with another key may. */
  private decode(chunk: OutputChunk): OutputChunk {
    try {
      return decodeOutput(this.codec, chunk, this.lease().task.queue);
    } catch (error) {
      throw new RetryTask(asQuorumQError(error).message);
    }
  }

  private async read(id: string, leaseToken: number): Promise<StoredOutput> {
    const parts = new Map<string, string>();
    for (let position = 0; ;) {
      const page = await this.batcher.call("getOutput", [id], { fields: { position } });
      for (const chunk of page.chunks) applyChunk(parts, this.decode(chunk as OutputChunk));
      position = page.position;
      if (!page.hasMore) return { leaseToken, parts, position };
    }
  }
}

/** Returns the chunk that brings a part's stored text closer to the written one, or null for none. */
function nextChunk(part: string, stored: string, text: string, isComplete: boolean) {
  if (isComplete ? stored === text : stored.startsWith(text)) return null;
  const replaces = !text.startsWith(stored);
  const from = replaces ? 0 : stored.length;
  const to = from + constants.clientOutputChars;
  const splitsPair = (text.codePointAt(to - 1) ?? 0) > 0xffff;
  return { part, replaces, text: text.slice(from, splitsPair ? to - 1 : to) };
}

function overflowError(): FailTask {
  return new FailTask(`the output of a task holds at most ${constants.taskOutputBytes} bytes`);
}
