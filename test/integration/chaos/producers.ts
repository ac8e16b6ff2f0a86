/** The producers of a chaos run, one per feature. Together they create about 12 tasks per second. */
import {
  type Client,
  createClient,
  type QuorumQError,
} from "../../../src/clients/typescript/index.ts";
import { type NewTask, queues } from "./history.ts";
import { Loops } from "./loops.ts";
import type { Dice } from "./plan.ts";
import { type Recorder, requestOf, type TaskJson } from "./recorder.ts";

const retryMs = 400;
/** A diamond: the predecessors of each step. */
const workflowSteps = { a: [], b: ["a"], c: ["a"], d: ["b", "c"] };

export class Producers {
  private readonly recorder: Recorder;
  private readonly dice: Dice;
  private readonly loops: Loops;
  private readonly stream: Client;
  /** The newest task of each key in the ordered queue. */
  private readonly tails = new Map<string, string>();

  /** @param endpoints - the gRPC addresses of the nodes */
  constructor(recorder: Recorder, dice: Dice, endpoints: readonly string[]) {
    this.recorder = recorder;
    this.dice = dice;
    this.stream = createClient({ grpc: endpoints });
    this.stream.on("waiting", () => undefined);
    this.loops = new Loops(recorder);
    this.loops.start(600, (n) => this.plain(n));
    this.loops.start(600, (n) => this.streamed(n));
    this.loops.start(700, (n) => this.original(n));
    this.loops.start(300, (n) => this.unique(n));
    this.loops.start(1_500, (n) => this.workflow(n));
    this.loops.start(5_000, (n) => this.burst(n));
    this.loops.start(500, (n) => this.ordered(n));
  }

  async stop(): Promise<void> {
    await this.loops.stop();
    await this.stream.close();
  }

  /** Creates a task without an idempotency key, and sometimes cancels it. */
  private async plain(n: number): Promise<void> {
    const { recorder, dice } = this;
    const task = { queue: queues.plain, name: `p${n}`, delayMs: dice.pick([0, 0, 3_000]) };
    const { body } = await recorder.create(task, { priority: dice.between(0, 2) });
    if (body === null || !dice.chance(0.4)) return;
    const { body: _, ...attempt } = await recorder.send(`POST /tasks/${body.id}/cancel`);
    recorder.history.cancels.push({ queue: task.queue, name: task.name, ...attempt });
  }

  private async streamed(n: number): Promise<void> {
    const { recorder } = this;
    const task = { queue: queues.streamed, name: `s${n}` };
    const startMs = recorder.now();
    const result = await this.stream.tasks.enqueue(task.queue, task.name).then(
      ({ id }) => ({ outcome: "ok", id }) as const,
      ({ code, message }: QuorumQError) => recorder.failure(`enqueue (${message})`, { code }),
    );
    recorder.history.creates.push({ ...task, startMs, endMs: recorder.now(), ...result });
  }

  /** Repeats a create with its idempotency key while the outcome is unknown. */
  private async original(n: number): Promise<void> {
    const task = { queue: queues.originals, name: `o${n}` };
    while (!this.loops.isStopped) {
      const { outcome } = await this.recorder.create(task, { idempotencyKey: task.name });
      if (outcome !== "unknown") return;
      await this.loops.sleep(retryMs);
    }
  }

  /** Repeats a create until it succeeds, so that the order of each key is known. */
  private async ordered(n: number): Promise<void> {
    const key = `account-${this.dice.between(1, 2)}`;
    const tail = this.tails.get(key);
    const task = { queue: queues.ordered, name: `e${n}`, key, after: tail ? [tail] : [] };
    this.tails.set(key, task.name);
    while (!this.loops.isStopped) {
      const { outcome } = await this.recorder.create(task, { idempotencyKey: task.name });
      if (outcome === "ok") return;
      await this.loops.sleep(retryMs);
    }
  }

  private async unique(n: number): Promise<void> {
    const { recorder } = this;
    const task = { queue: queues.unique, name: `u${n}`, delayMs: 1_000 };
    const key = `unique-${this.dice.between(1, 3)}`;
    const request = { ...requestOf(task), uniqueKey: key };
    const reply = await recorder.send<TaskJson>("POST /tasks/unique", request);
    if (reply.body?.outcome === "kept") {
      recorder.created({ ...task, key }, { ...reply, outcome: "rejected", code: "kept" });
    } else recorder.created({ ...task, key }, reply, reply.body);
  }

  private async workflow(n: number): Promise<void> {
    const key = `w${n}`;
    const tasks = Object.entries(workflowSteps).map(([step, after]) => ({
      queue: queues.workflow,
      name: `${key}.${step}`,
      after: after.map((before) => `${key}.${before}`),
    }));
    const items = tasks.map((task) => ({ ...requestOf(task), name: task.name, after: task.after }));
    const reply = await this.recorder.send("POST /workflows", { id: key, tasks: items });
    for (const task of tasks) this.recorder.created(task, reply);
  }

  /** Creates more tasks at once than the limit's concurrency and rate allow. */
  private async burst(n: number): Promise<void> {
    const { recorder } = this;
    const tasks: NewTask[] = Array.from({ length: 12 }, (_, i) => ({
      queue: queues.limited,
      name: `l${n}.${i}`,
      key: `customer-${this.dice.between(1, 6)}`,
    }));
    const route = "POST /tasks/bulk";
    type Results = { readonly results: readonly { task?: TaskJson; code?: string }[] };
    const reply = await recorder.send<Results>(route, { tasks: tasks.map(requestOf) });
    for (const [i, task] of tasks.entries()) {
      const item = reply.body?.results[i];
      const failure = item && !item.task ? recorder.failure(route, item) : {};
      recorder.created(task, { ...reply, ...failure }, item?.task);
    }
  }
}
