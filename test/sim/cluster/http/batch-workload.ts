/**
 * Batch workload: each round fills a batch in all shards, and closes it while a task is being added.
 * The batch counts exactly the accepted tasks, finishes after the last of them and not before, and
 * creates each follow-up task once, also after a cancel or a retry.
 */
import { must } from "../../violation.ts";
import type { ScriptClient } from "../script-client.ts";
import { ApiClient, type HeldTask } from "./api-client.ts";

interface ShownBatch {
  readonly state: string;
  readonly pending?: string;
  readonly total: number;
  readonly counts: Readonly<Record<string, number>>;
  readonly finishedAt?: string;
  readonly missingShards?: readonly number[];
}

/** Longer than all jumps of wall clocks in a run. */
const longSeconds = 100 * 86_400;

export function runBatchScript(script: ScriptClient): Promise<void> {
  const api = new ApiClient(script);
  return api.script.repeat((round) => new BatchRound(api, `batch-${round}`).run());
}

class BatchRound {
  private readonly api: ApiClient;
  /** Also the name of the members' queue. */
  private readonly id: string;
  /** By id: the state in which each member is made to finish. */
  private readonly members = new Map<string, "completed" | "failed">();

  constructor(api: ApiClient, id: string) {
    this.api = api;
    this.id = id;
  }

  async run(): Promise<void> {
    const { api, id, members } = this;
    const { random } = api.script;
    await this.fill();
    if (random.chance(0.2)) {
      await api.sendFor("POST /batches/:id/cancel", id);
      await this.checkFinish("canceled", { canceled: members.size });
      const { code } = await api.sendFor("POST /batches/:id/close", id);
      must(code === "batch_closed", "a canceled batch cannot be closed", id, code ?? "");
      return;
    }
    const failed = [...members.keys()].filter((one) => members.get(one) === "failed");
    await this.work([...members.keys()]);
    if (failed.length > 0) {
      await this.checkFinish("failed", { failed: failed.length });
      await api.sendFor("POST /batches/:id/retry", id);
      for (const one of failed) members.set(one, "completed");
      await this.work(failed);
    }
    await this.checkFinish("completed", { completed: members.size });
  }

  private async fill(): Promise<void> {
    const { api, id } = this;
    const { random, sim } = api.script;
    const onSuccess = { queue: `${id}-success`, payload: 1 };
    const onFinish = { queue: `${id}-finish`, payload: 1 };
    const times = { retentionSeconds: longSeconds, closeWithinSeconds: longSeconds };
    await api.send({ route: "POST /batches", body: { id, onSuccess, onFinish, ...times } });
    const added = await Promise.all(
      Array.from({ length: random.between(1, 4) }, (_, i) => this.add(`${i}`)),
    );
    must(!added.includes(false), "an open batch accepts tasks", id);
    const closed = sim
      .sleep(random.around(5))
      .then(() => api.sendFor("POST /batches/:id/close", id));
    await Promise.all([this.add("concurrent"), closed]);
    must(!(await this.add("late")), "a closed batch accepts no new task", id);
    must(await this.add("0"), "a closed batch accepts a repeated request", id);
  }

  /** Returns whether the task is a member. */
  private async add(name: string): Promise<boolean> {
    const { api, id, members } = this;
    const idempotencyKey = `${id}-${name}`;
    const body = { queue: id, payload: 1, maxAttempts: 1000, batchId: id, idempotencyKey };
    const task = await api.send<HeldTask>({ route: "POST /tasks", body });
    if (!task.code) members.set(task.id, api.script.random.chance(0.2) ? "failed" : "completed");
    return !task.code;
  }

  private read(): Promise<ShownBatch> {
    return this.api.sendFor<ShownBatch>("GET /batches/:id", this.id);
  }

  private async work(ids: readonly string[]): Promise<void> {
    const { api, id, members } = this;
    for (const left = new Set(ids); left.size > 0;) {
      for (const lease of await api.claim(id)) {
        must(left.has(lease.id), "only an unfinished member is delivered", id, lease.id);
        if (left.size === 1) {
          const { state } = await this.read();
          must(state === "closed", "a batch with an unfinished task has not finished", id, state);
          await this.checkFollowUp("success", 0);
        }
        if (await api.finish(lease, members.get(lease.id) ?? "failed")) left.delete(lease.id);
      }
    }
  }

  /** Waits until the batch has finished, which the drain phase does too, and checks it. */
  private async checkFinish(state: string, counts: Record<string, number>): Promise<void> {
    const { api, id, members } = this;
    const { sim } = api.script;
    const expectation = `${id} is ${state}`;
    sim.expectations.add(expectation);
    let batch = await this.read();
    // A response that names missing shards counts only the others.
    const isWhole = () => batch.finishedAt !== undefined && batch.missingShards === undefined;
    for (; !isWhole(); batch = await this.read()) await sim.sleep(100);
    sim.expectations.delete(expectation);
    must(batch.state === state, "a batch's state follows from its tasks", id, batch.state, state);
    must(batch.pending === undefined, "a finished batch has no pending action", id);
    const isCounted = Object.entries(counts).every(([name, count]) => batch.counts[name] === count);
    must(
      isCounted && batch.total === members.size,
      "a batch counts its tasks",
      JSON.stringify(batch),
    );
    await this.checkFollowUp("finish", 1);
    await this.checkFollowUp("success", state === "completed" ? 1 : 0);
  }

  private async checkFollowUp(name: string, expected: number): Promise<void> {
    const count = await this.api.countUnfinished(`${this.id}-${name}`);
    must(count === expected, "a follow-up task is created once, when due", this.id, name, count);
  }
}
