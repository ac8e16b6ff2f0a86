/**
 * Keeps `await handle.result()` from hanging while the clock is paused. A wait first drains the
 * server. If the task is then still waiting, and the test moves no time either, the wait fails with
 * the reason.
 */
import { type Client, QuorumQError } from "../client/index.ts";
import { realClearTimeout, realSetTimeout } from "../client/real-time.ts";

export interface ResultWaitsDeps {
  readonly idleMs: number;
  drain(): Promise<void>;
  /** Whether a `drain` or `advance` is in progress. */
  isRunning(): boolean;
  /** Whether a worker in another process may be connected. */
  hasConnections(): boolean;
  getTask: Client["tasks"]["get"];
}

interface ResultWait {
  readonly taskId: string;
  readonly abort: (reason: unknown) => void;
  timer?: NodeJS.Timeout;
}

export class ResultWaits {
  private readonly deps: ResultWaitsDeps;
  private readonly waits = new Set<ResultWait>();
  private drained: Promise<void> | null = null;

  constructor(deps: ResultWaitsDeps) {
    this.deps = deps;
  }

  /** See `TestServerLink.trackResultWait`. */
  add(taskId: string, abort: ResultWait["abort"]): () => void {
    const wait: ResultWait = { taskId, abort };
    this.waits.add(wait);
    this.drain().then(() => this.watch(wait), abort);
    return () => {
      this.waits.delete(wait);
      realClearTimeout(wait.timer);
    };
  }

  /** Drains once for all the waits that begin before that drain ends. */
  private drain(): Promise<void> {
    this.drained ??= this.deps.drain().finally(() => {
      this.drained = null;
    });
    return this.drained;
  }

  private watch(wait: ResultWait): void {
    if (!this.waits.has(wait)) return;
    wait.timer = realSetTimeout(() => this.check(wait).catch(wait.abort), this.deps.idleMs);
  }

  private async check(wait: ResultWait): Promise<void> {
    const { deps } = this;
    if (deps.isRunning()) return this.watch(wait);
    // The task may have been created, resumed or released since the last drain.
    await this.drain();
    if (!this.waits.has(wait)) return;
    const { state, queue } = await deps.getTask(wait.taskId);
    const mayProceed = state === "leased" || (state === "ready" && deps.hasConnections());
    if (mayProceed || deps.isRunning()) return this.watch(wait);
    const reason =
      state === "ready"
        ? `no worker takes it: pass the definition of ${queue} in the option tasks, and check for pauses and limits`
        : "the clock is paused: call advance() first";
    wait.abort(new QuorumQError("timeout", `the task ${wait.taskId} is ${state}, and ${reason}`));
  }
}
