/**
 * HTTP clients of a cluster that record every response. Producers use an idempotency key for every
 * task; workers claim and complete. Each request goes to a random node, follows redirects, and is
 * retried if the response allows it. At the end, the cluster's state must agree with every
 * acknowledgement.
 */
import assert from "node:assert/strict";
import { isNightly } from "../../prerequisites.ts";
import type { Cluster } from "./cluster.ts";
import { Pacer } from "./pacer.ts";
import { isRetryable, type Reply, sendUntilServed } from "./requests.ts";

/** Short, so that a paused node does not hold a client for long; a claim waits for a second. */
const requestMs = 1_500;
/** The time after which a failed request is repeated. */
const retryMs = isNightly ? 10 : 50;

export class Ledger {
  /** Ids of acknowledged tasks, by key. */
  readonly created = new Map<string, string>();
  readonly settled = new Set<string>();
  readonly problems: string[] = [];
  /** Highest known lease token of each task. */
  private readonly tokens = new Map<string, number>();
  /**
   * When the last create and the last claim were acknowledged, and the longest time without an acknowledged
   * create, ms.
   */
  lastCreateMs = performance.now();
  lastClaimMs = performance.now();
  longestGapMs = 0;
  /** Whether a leader with a full disk may reject requests until another node takes over. */
  mayBeFull = false;
  private readonly cluster: Cluster;
  private readonly pacer = new Pacer();
  private readonly running: Promise<void>[] = [];
  /** Number of outstanding creates. Clients retry them until they get a response. */
  private pendingCreates = 0;
  private over = false;
  private producing = true;
  private number = 0;
  private readonly backlogMax: number;

  /** @param backlogMax - maximum backlog; a small one lets the queues drain soon after a fault */
  constructor(cluster: Cluster, backlogMax = 2_000) {
    this.cluster = cluster;
    this.backlogMax = backlogMax;
    cluster.onStop(() => {
      this.over = true;
      this.producing = false;
    });
  }

  start(producers = 4, workers = 4): void {
    for (let i = 0; i < producers; i++) this.running.push(this.produce());
    for (let i = 0; i < workers; i++) this.running.push(this.work(`w${i}`));
  }

  private url(): string {
    const { up } = this.cluster;
    const node = up[Math.floor(Math.random() * up.length)];
    return node?.url ?? "http://127.0.0.1:9";
  }

  /** @returns null if the outcome is unknown */
  private async post(path: string, body: unknown): Promise<Reply | null> {
    try {
      const response = await fetch(`${this.url()}/v1${path}`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify(body),
        signal: AbortSignal.timeout(requestMs),
      });
      const text = await response.text();
      return {
        status: response.status,
        body: text === "" ? {} : (JSON.parse(text) as Reply["body"]),
      };
    } catch {
      return null;
    }
  }

  private pause(ms: number): Promise<void> {
    return new Promise((resolve) => setTimeout(resolve, ms));
  }

  private async produce(): Promise<void> {
    while (this.producing) {
      const key = `key-${this.number++}`;
      this.pendingCreates++;
      while (!this.over) {
        const response = await this.post("/tasks", {
          queue: "load",
          payload: key,
          idempotencyKey: key,
          maxAttempts: 1000,
        });
        if (response?.status === 202) {
          this.created.set(key, String(response.body["id"]));
          this.noteCreate();
          break;
        }
        if (response && !this.mayRetry(response)) this.problem("create", response);
        await this.pause(retryMs);
      }
      this.pendingCreates--;
      if (this.created.size - this.settled.size > this.backlogMax) await this.pause(20);
      await this.pacer.pause();
    }
  }

  private noteCreate(): void {
    const now = performance.now();
    this.longestGapMs = Math.max(this.longestGapMs, now - this.lastCreateMs);
    this.lastCreateMs = now;
  }

  private async work(workerId: string): Promise<void> {
    while (!this.over) {
      const response = await this.post("/tasks/claim/bulk", {
        count: 20,
        waitSeconds: 1,
        leaseSeconds: 2,
        workerId,
      });
      if (response?.status !== 200) {
        if (response && response.status !== 204 && !this.mayRetry(response))
          this.problem("claim", response);
        if (response?.status !== 204) await this.pause(retryMs);
        continue;
      }
      this.lastClaimMs = performance.now();
      const tasks = response.body["tasks"] as { id: string; leaseToken: string; payload: string }[];
      await Promise.all(tasks.map((task) => this.complete(task, workerId)));
    }
  }

  private async complete(
    task: { id: string; leaseToken: string; payload: string },
    workerId: string,
  ): Promise<void> {
    const token = Number(task.leaseToken);
    if (this.settled.has(task.id)) this.problems.push(`${task.id} came again after it was settled`);
    if ((this.tokens.get(task.id) ?? 0) >= token)
      this.problems.push(`${task.id}: token ${token} did not grow`);
    this.tokens.set(task.id, token);
    while (!this.over) {
      const response = await this.post(`/tasks/${task.id}/result`, {
        state: "completed",
        leaseToken: task.leaseToken,
        workerId,
      });
      if (response?.status === 200) {
        this.settled.add(task.id);
        return;
      }
      // The lease may have expired while there was no leader.
      if (response?.status === 409 && response.body["code"] === "lease_lost") return;
      if (response && !this.mayRetry(response)) {
        this.problem(`result of ${task.id}`, response);
        return;
      }
      await this.pause(retryMs);
    }
  }

  /** Retries are safe, because creates carry an idempotency key and settles a lease token. */
  private mayRetry(response: Reply): boolean {
    return isRetryable(response) || (this.mayBeFull && response.status === 507);
  }

  private problem(what: string, { status, body }: Reply): void {
    this.problems.push(`${what}: ${status} ${JSON.stringify(body)}`);
  }

  /** Waits until `more` further tasks are settled, which shows that the load is running. */
  async progress(more = isNightly ? 200 : 50, withinMs = 20_000): Promise<void> {
    const target = this.settled.size + more;
    const isThere = async () => (this.settled.size >= target ? true : null);
    const progress = this.cluster.until(`${more} more tasks are settled`, isThere, withinMs);
    await this.pacer.hurry(progress).catch(async (error) => {
      throw new Error(`${String(error)}; ${await this.describe()}`);
    });
  }

  /** Stops the load, waits until all acknowledged tasks are settled, and checks every one. */
  async verify(): Promise<void> {
    this.producing = false;
    const drained = async () => {
      // A create acknowledged after this check would not be settled.
      if (this.pendingCreates > 0) return null;
      for (const id of this.created.values()) if (!this.settled.has(id)) return null;
      return true;
    };
    try {
      await this.cluster.until("all acknowledged tasks are settled", drained, 30_000);
    } catch (error) {
      const left = [...this.created.values()].filter((id) => !this.settled.has(id));
      const states = await Promise.all(left.slice(0, 5).map((id) => this.stateOf(id)));
      throw new Error(
        `${String(error)}: ${left.length} are left: ${states.join(" ")}; ${await this.describe()}`,
      );
    } finally {
      this.over = true;
      await Promise.all(this.running);
    }
    assert.deepEqual(this.problems, []);
    const ids = new Set(this.created.values());
    assert.equal(ids.size, this.created.size, "one task per key");
    const wrong: string[] = [];
    const all = [...ids];
    await Promise.all(
      Array.from({ length: 8 }, async (_, lane) => {
        // A shard without a leader would delay each further read.
        for (let i = lane; i < all.length && wrong.length === 0; i += 8) {
          const state = await this.stateOf(all[i] as string);
          if (state !== "completed") wrong.push(`${all[i]} ${state}`);
        }
      }),
    );
    // A settle may have succeeded although its response was lost, but every task must be completed.
    if (wrong.length > 0) assert.fail(`${wrong.join("; ")}; ${await this.describe()}`);
  }

  private async stateOf(id: string): Promise<string> {
    const { status, body } = await sendUntilServed(`${this.url()}/v1/tasks/${id}`);
    return String(body["state"] ?? `${status} ${JSON.stringify(body)}`);
  }

  private async describe(): Promise<string> {
    const problems = JSON.stringify(this.problems.slice(0, 5));
    return `${this.pendingCreates} creates pending; problems: ${problems}\n${await this.cluster.describe()}`;
  }
}
