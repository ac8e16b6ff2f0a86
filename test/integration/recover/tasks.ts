/**
 * Tasks in every state on one node, with their acknowledged states, and checks that compare them.
 */
import assert from "node:assert/strict";
import type { Server } from "../process.ts";

interface TaskJson {
  readonly id: string;
  readonly queue: string;
  readonly payload: { readonly n: number; readonly text: string };
  readonly state: string;
  readonly leaseToken: string;
  readonly attempts: number;
}

/** The last acknowledged state of a task. */
interface Acknowledged {
  readonly n: number;
  state: string;
  /** Token of the last claim. */
  token: number;
  result: number | null;
}

/** Number of parallel requests. */
const clientCount = 8;
const queues = ["mail", "images", "reports"];
/** Large enough for several blocks per table. */
export const filler = "x".repeat(120);

/** The tasks with idempotency keys share blocks, as do the others. */
function requestOf(n: number) {
  return {
    queue: queues[n % queues.length],
    payload: { n, text: `${n}-${filler}` },
    maxAttempts: n % 4 === 0 ? 1 : 5,
    priority: n % 3,
    ...(n % 10 === 9 && { delaySeconds: 3600 }),
    ...(n % 5 < 2 && { idempotencyKey: `k${n}` }),
  };
}

export class Tasks {
  readonly acknowledged = new Map<string, Acknowledged>();
  private number = 0;

  private async call<T>(server: Server, path: string, body: unknown, status = 200): Promise<T> {
    const response = await fetch(`${server.url}/v1${path}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(body),
    });
    const text = await response.text();
    assert.equal(response.status, status, text);
    return JSON.parse(text) as T;
  }

  /** Adds `count` tasks, some of them in each state. */
  async fill(server: Server, count: number): Promise<void> {
    for (let made = 0; made < count; made += 100) await this.create(server, 100);
    for (const queue of queues) await this.work(server, queue, Math.floor(count / 6));
    await this.checkpoint(server);
  }

  /** Waits until a checkpoint has saved the rows, so that the store has more than the log. */
  private async checkpoint(server: Server): Promise<void> {
    for (;;) {
      const response = await fetch(`${server.url}/metrics`);
      const unsaved = /^quorumq_overlay_rows\{.*\} (\d+)$/m.exec(await response.text())?.[1];
      assert.ok(unsaved);
      if (unsaved === "0") return;
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
  }

  private async create(server: Server, count: number): Promise<void> {
    const tasks = Array.from({ length: count }, () => requestOf(this.number++));
    const { results } = await this.call<{ results: { task: TaskJson }[] }>(server, "/tasks/bulk", {
      tasks,
    });
    for (const [i, { task }] of results.entries()) {
      const n = tasks[i]?.payload.n ?? -1;
      this.acknowledged.set(task.id, { n, state: task.state, token: 0, result: null });
    }
  }

  /** Claims tasks, and completes, fails, returns or keeps them. */
  private async work(server: Server, queue: string, count: number): Promise<void> {
    const { tasks } = await this.call<{ tasks: TaskJson[] }>(server, "/tasks/claim/bulk", {
      queues: [queue],
      count: Math.max(1, Math.min(1000, count)),
      leaseSeconds: 3600,
    });
    const results: unknown[] = [];
    for (const [i, task] of tasks.entries()) {
      const acknowledged = this.acknowledged.get(task.id);
      assert.ok(acknowledged);
      const token = Number(task.leaseToken);
      assert.ok(token > acknowledged.token, "tokens grow");
      acknowledged.token = token;
      acknowledged.state = "leased";
      const common = { taskId: task.id, leaseToken: task.leaseToken };
      if (i % 3 === 0) {
        results.push({ ...common, state: "completed", result: acknowledged.n });
        acknowledged.state = "completed";
        acknowledged.result = acknowledged.n;
      } else if (i % 3 === 1) {
        results.push({ ...common, state: "failed", error: `failed ${acknowledged.n}` });
        acknowledged.state = "failed";
      } else if (i % 6 === 2) {
        const { state } = await this.call<{ state: "failed" | "ready" }>(
          server,
          `/tasks/${task.id}/nack`,
          {
            leaseToken: task.leaseToken,
            delaySeconds: 0,
          },
        );
        acknowledged.state = state;
      }
    }
    if (results.length > 0) await this.call(server, "/tasks/bulk/results", { results });
  }

  /** Compares the tasks with their acknowledged states. @returns the number of tasks by outcome */
  async compareAll(server: Server): Promise<Map<string, number>> {
    const found = new Map<string, number>();
    const all = [...this.acknowledged];
    const lane = async (from: number) => {
      for (const [id, acknowledged] of all.filter((_, i) => i % clientCount === from)) {
        const response = await fetch(`${server.url}/v1/tasks/${id}`);
        const what =
          response.status === 404 ? "gone" : await this.compare(server, response, acknowledged);
        found.set(what, (found.get(what) ?? 0) + 1);
      }
    };
    await Promise.all(Array.from({ length: clientCount }, (_, i) => lane(i)));
    return found;
  }

  private async compare(
    server: Server,
    response: Response,
    acknowledged: Acknowledged,
  ): Promise<string> {
    const task = (await response.json()) as TaskJson;
    assert.equal(response.status, 200, JSON.stringify(task));
    const { n } = acknowledged;
    // A recovered payload must be the right one; another task's payload is worse than a loss.
    assert.deepEqual(task.payload, { n, text: `${n}-${filler}` });
    assert.equal(task.queue, queues[n % queues.length]);
    const request = requestOf(n);
    if (request.idempotencyKey) {
      const repeat = await this.call<TaskJson & { duplicate?: true }>(
        server,
        "/tasks",
        request,
        202,
      );
      assert.deepEqual([repeat.id, repeat.duplicate], [task.id, true], "its key is recognized");
    }
    if (task.state !== acknowledged.state) return `${acknowledged.state} is ${task.state}`;
    if (acknowledged.result === null) return "same";
    const result = await fetch(`${server.url}/v1/tasks/${task.id}/result`);
    const { result: record } = (await result.json()) as { result: { result?: number } };
    if (record.result === undefined) return "result is gone";
    assert.equal(record.result, acknowledged.result);
    return "same";
  }

  /** Claims all ready tasks: each is delivered once, with a new token. @returns their number */
  async drain(server: Server): Promise<number> {
    const seen = new Set<string>();
    const highest = Math.max(...[...this.acknowledged.values()].map(({ token }) => token));
    for (;;) {
      const response = await fetch(`${server.url}/v1/tasks/claim/bulk`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ count: 1000, leaseSeconds: 3600 }),
      });
      if (response.status === 204) return seen.size;
      const { tasks } = (await response.json()) as { tasks: TaskJson[] };
      for (const { id, leaseToken } of tasks) {
        assert.ok(!seen.has(id), `${id} was delivered twice`);
        seen.add(id);
        assert.ok(Number(leaseToken) > highest, `token ${leaseToken} after ${highest}`);
      }
    }
  }

  /** Checks that the counts of all queues agree with their tasks. */
  async counts(server: Server): Promise<void> {
    for (const queue of queues) {
      const response = await fetch(`${server.url}/v1/queues/${queue}/stats`);
      const stats = (await response.json()) as Record<string, number>;
      const states = { ready: 0, delayed: 0, leased: 0, failed: 0 };
      for (const state of Object.keys(states) as (keyof typeof states)[]) {
        states[state] = await this.listed(server, queue, state);
        assert.equal(stats[state], states[state], `${queue}: ${state}`);
      }
    }
  }

  private async listed(server: Server, queue: string, state: string): Promise<number> {
    let count = 0;
    let cursor = "";
    do {
      const from = cursor === "" ? "" : `&cursor=${cursor}`;
      const query = `queue=${queue}&state=${state}&limit=1000${from}`;
      const response = await fetch(`${server.url}/v1/tasks?${query}`);
      const page = (await response.json()) as { tasks: unknown[]; cursor?: string };
      count += page.tasks.length;
      cursor = page.cursor ?? "";
    } while (cursor !== "");
    return count;
  }
}
