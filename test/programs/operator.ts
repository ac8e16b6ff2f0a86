/** What an operator does to the tasks of a trial, and reads of them. */
import type { Client, TaskRecord } from "../../src/clients/typescript/index.ts";
import { QuorumQError } from "../../src/clients/typescript/index.ts";
import type { FinalTask, TaskEvent } from "./history.ts";
import { type Job, type Program, queueOf } from "./program.ts";

/** A task survives the faults of a trial, each of which can cost it an attempt. */
const taskOptions = {
  maxAttempts: 5,
  backoffPolicy: "fixed",
  backoffSeconds: 0.05,
} as const;

const queues = ["plain", "hooked"];

const isRejection = (error: unknown) =>
  error instanceof QuorumQError && ["precondition_failed", "already_settled"].includes(error.code);

/** Resolves to whether the server has accepted a request. */
async function isAccepted(request: Promise<unknown>): Promise<boolean> {
  try {
    await request;
    return true;
  } catch (error) {
    if (isRejection(error)) return false;
    throw error;
  }
}

export class Operator {
  /** The ids of the programs' tasks. */
  readonly roots: string[] = [];
  private readonly client: Client;
  private readonly events: TaskEvent[];
  private readonly now: () => number;
  private readonly suffix: string;

  /** @param suffix - that of the names of its queues */
  constructor(client: Client, events: TaskEvent[], now: () => number, suffix = "") {
    this.suffix = suffix;
    this.client = client;
    this.events = events;
    this.now = now;
  }

  async enqueue(programs: readonly Program[]): Promise<void> {
    for (const queue of queues) await this.client.queues.set(queue + this.suffix, taskOptions);
    for (const [i, program] of programs.entries()) {
      const job: Job = { path: String(i), program, input: i };
      this.roots.push((await this.client.tasks.enqueue(queueOf(program) + this.suffix, job)).id);
    }
  }

  async cancel(program: number): Promise<void> {
    if (await isAccepted(this.client.tasks.cancel(this.roots[program] as string)))
      this.events.push({ kind: "cancel", task: String(program), ms: this.now() });
  }

  async signal(id: string, task: string, name: string, payload: string): Promise<void> {
    if (await isAccepted(this.client.tasks.signal(id, name, payload)))
      this.events.push({ kind: "signal", task, name, payload, ms: this.now() });
  }

  async listTasks(): Promise<TaskRecord[]> {
    const tasks: TaskRecord[] = [];
    for (const queue of queues)
      for await (const task of this.client.tasks.list({ queue: queue + this.suffix }))
        tasks.push(task);
    return tasks;
  }

  async readTasks(): Promise<FinalTask[]> {
    const tasks: FinalTask[] = [];
    for (const { id, payload, state, error } of await this.listTasks()) {
      const found = state === "completed" ? await this.client.tasks.getResult(id) : undefined;
      const stored = state === "completed" ? undefined : await this.client.tasks.steps(id);
      tasks.push({
        id,
        job: payload as Job,
        state,
        steps: stored?.steps.map(({ name }) => name) ?? null,
        completed:
          stored?.steps.flatMap((one) => (one.state === "completed" ? one.name : [])) ?? [],
        result: found?.result?.result,
        error,
      });
    }
    return tasks;
  }

  /** Retries each program that has not completed, or the child whose failure it has not caught. */
  async retry(tasks: readonly FinalTask[], target: "parent" | "child"): Promise<void> {
    for (const root of tasks.filter(({ id }) => this.roots.includes(id))) {
      if (root.state !== "failed" && root.state !== "canceled") continue;
      const tree = tasks.filter(({ job }) => job.path.split(">")[0] === root.job.path);
      const stored = await Promise.all(tree.map(({ id }) => this.client.tasks.steps(id)));
      const { step } = await this.client.tasks.get(root.id);
      const cause = tree.find(({ job }) => job.path === `${root.job.path}>${step}`);
      const [at, ms] = [this.events.length, this.now()];
      const { id } = (target === "child" && cause) || root;
      const common = {
        kind: "retry",
        ms,
        isAccepted: await isAccepted(this.client.tasks.retry(id)),
      } as const;
      const retries = stored.map(({ steps }, i) => ({
        ...common,
        task: (tree[i] as FinalTask).job.path,
        state: (tree[i] as FinalTask).state,
        steps: steps.map(({ name }) => name),
        provisional: steps
          .filter((one) => one.provisional || (one.kind === "run" && one.state === "unfinished"))
          .map(({ name }) => name),
      }));
      this.events.splice(at, 0, ...retries);
    }
  }
}
