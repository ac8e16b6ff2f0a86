/**
 * Keeps `await handle.result()` from hanging while the clock is paused. A wait first drains the
 * server. If the task is then still waiting, and the test moves no time either, the wait fails with
 * the reason.
 */
import { type Client, QuorumQError } from "../clients/typescript/index.ts";
import { realClearTimeout, realSetTimeout } from "../clients/typescript/real-time.ts";

export interface ResultWaitsDeps {
  readonly idleMs: number;
  drain(): Promise<void>;
  /** Whether a `drain` or `advance` is in progress. */
  isRunning(): boolean;
  /** Whether a worker in another process may be connected. */
  hasConnections(): boolean;
  getTask: Client["tasks"]["get"];
  getBatch: Client["batches"]["get"];
}

interface ResultWait {
  readonly id: string;
  readonly kind: "task" | "batch";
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
  add(id: string, abort: ResultWait["abort"], kind: ResultWait["kind"] = "task"): () => void {
    const wait: ResultWait = { id, kind, abort };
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
    const obstacle = await (wait.kind === "task" ? this.checkTask(wait) : this.checkBatch(wait));
    if (obstacle === null || deps.isRunning()) return this.watch(wait);
    wait.abort(new QuorumQError("timeout", `the ${wait.kind} ${wait.id} ${obstacle}`));
  }

  /** Returns why the task cannot finish, or null if it may. */
  private async checkTask({ id }: ResultWait): Promise<string | null> {
    const { state, queue, waitsFor } = await this.deps.getTask(id);
    if (state === "leased" || (state === "ready" && this.deps.hasConnections())) return null;
    if (state === "waiting" && waitsFor === "signal")
      return "waits for a signal: send it first, or call advance() for its timeout";
    return `is ${state}, and ${state === "ready" ? noWorker(queue) : pausedClock}`;
  }

  private async checkBatch({ id }: ResultWait): Promise<string | null> {
    const { state, counts } = await this.deps.getBatch(id);
    if (counts.leased > 0 || (counts.ready > 0 && this.deps.hasConnections())) return null;
    if (state === "open") return "is open: call close() first";
    if (counts.ready > 0) return `has a ready task, and ${noWorker("its queue")}`;
    return `has unfinished tasks, and ${pausedClock}`;
  }
}

const pausedClock = "the clock is paused: call advance() first";

function noWorker(queue: string): string {
  return `no worker takes it: pass the definition of ${queue} in the option tasks, and check for pauses and limits`;
}
