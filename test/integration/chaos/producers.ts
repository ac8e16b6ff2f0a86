/** The producers of a chaos run, one per feature. Together they create about 20 tasks per second. */
import {
  type Client,
  createClient,
  type QuorumQError,
} from "../../../src/clients/typescript/index.ts";
import {
  type Attempt,
  type Change,
  limit,
  type NewTask,
  queues,
  type TaskName,
} from "./history.ts";
import { Loops } from "./loops.ts";
import type { Dice } from "./plan.ts";
import { type Recorder, type Reply, requestOf, type TaskJson } from "./recorder.ts";

const retryMs = 400;
/** A diamond: the predecessors of each step. */
const workflowSteps = { a: [], b: ["a"], c: ["a"], d: ["b", "c"] };

interface BatchRequests {
  readonly startMs: number;
  create?: Attempt | null;
  close?: Attempt | null;
}

export class Producers {
  private readonly recorder: Recorder;
  private readonly dice: Dice;
  private readonly loops: Loops;
  private readonly stream: Client;
  /** The newest task of each key in the ordered queue. */
  private readonly tails = new Map<string, string>();
  /** The request that ends the wait of each saga, by its name: an approval or a cancel. */
  readonly approvals = new Map<string, Attempt | null>();
  /** The requests for each batch, by its id. */
  readonly batches = new Map<string, BatchRequests>();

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
    this.loops.start(500, (n) => this.saga(n));
    this.loops.start(1_500, (n) => this.batch(n));
    for (const lane of ["x", "y", "z"]) this.loops.start(0, (n) => this.revise(`${lane}${n}`));
    this.loops.start(1_000, () => this.editSettings());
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
    if (body !== null && dice.chance(0.4)) await this.cancel(task, body.id);
  }

  private async cancel({ queue, name }: TaskName, id: string): Promise<Attempt> {
    const { body: _, ...attempt } = await this.recorder.send(`POST /tasks/${id}/cancel`);
    this.recorder.history.cancels.push({ queue, name, ...attempt });
    return attempt;
  }

  /** Repeats an idempotent request until it succeeds, or a restore has removed its subject. */
  private async insist<Body>(send: () => Promise<Reply<Body>>): Promise<Reply<Body> | null> {
    while (!this.loops.isStopped) {
      const reply = await send();
      if (reply.outcome === "ok" || reply.code === "not_found") return reply;
      await this.loops.sleep(retryMs);
    }
    return null;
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
    await this.insist(() => this.recorder.create(task, { idempotencyKey: task.name }));
  }

  private async saga(n: number): Promise<void> {
    const { recorder, dice } = this;
    const task = { queue: queues.sagas, name: `g${n}` };
    this.approvals.set(task.name, null);
    const reply = await this.insist(() => recorder.create(task, { idempotencyKey: task.name }));
    await this.loops.sleep(dice.between(0, 600));
    if (reply?.body && dice.chance(0.15)) {
      this.approvals.set(task.name, await this.cancel(task, reply.body.id));
      return;
    }
    this.approvals.set(task.name, await this.insist(() => this.approve(task.name)));
    if (reply?.body && dice.chance(0.2)) await this.cancel(task, reply.body.id);
  }

  approve(saga: string): Promise<Reply<object>> {
    const signal = { idempotencyKey: saga, name: "approved", signalId: "once" };
    return this.recorder.send("POST /signals", signal);
  }

  private async batch(n: number): Promise<void> {
    const { recorder } = this;
    const id = `batch${n}`;
    const followUp = (end: string) => requestOf({ queue: queues.followUps, name: `${id}.${end}` });
    const batch = { id, onSuccess: followUp("success"), onFinish: followUp("finish") };
    const requests: BatchRequests = { startMs: recorder.now() };
    this.batches.set(id, requests);
    requests.create = await this.insist(() => recorder.send("POST /batches", batch));
    const add = (name: string) =>
      this.insist(() =>
        recorder.create({ queue: queues.batched, name }, { batchId: id, idempotencyKey: name }),
      );
    await Promise.all([0, 1, 2, 3].map((i) => add(`${id}.${i}`)));
    requests.close = await this.insist(() => recorder.send(`POST /batches/${id}/close`));
  }

  /** Creates a task, and edits, retries and purges it, whatever state it has reached by then. */
  private async revise(name: string): Promise<void> {
    const { recorder, dice } = this;
    const task = { queue: queues.revised, name };
    const { body } = await recorder.create({ ...task, delayMs: dice.pick([0, 0, 1_000]) });
    if (body === null) return this.loops.sleep(retryMs);
    const change = async (
      action: Change["action"],
      route: string,
      request: object,
      version = 0,
    ) => {
      type Counts = { readonly retried?: number; readonly purged?: number };
      await this.loops.sleep(dice.between(0, action === "retry" ? 2_000 : 400));
      const { body: counts, ...attempt } = await recorder.send<Counts>(`POST ${route}`, request);
      const outcome = (counts?.retried ?? counts?.purged) === 0 ? "rejected" : attempt.outcome;
      recorder.history.changes.push({ ...task, ...attempt, outcome, action, version });
    };
    const [path, ids] = [`/tasks/${body.id}`, [body.id]];
    const edit = (n: number) => change("edit", `${path}/update`, { payload: `${name}#${n}` }, n);
    const finished = { ids, states: ["failed", "completed"] };
    await edit(1);
    await Promise.all([
      edit(2),
      dice.chance(0.5)
        ? change("retry", `${path}/retry`, {})
        : change("retry", `/queues/${task.queue}/retry`, finished),
      dice.chance(0.3) && change("purge", `/queues/${task.queue}/purge`, { ids }),
    ]);
  }

  /** Changes settings while tasks wait under them, but never beyond what the checker allows. */
  private async editSettings(): Promise<void> {
    const { recorder, dice } = this;
    const concurrency = dice.between(2, limit.concurrency);
    await recorder.send("PUT /limits/shared", { ...limit, concurrency });
    const queue = dice.pick([queues.plain, queues.revised, queues.batched, queues.children]);
    const limits = dice.pick([[], ["wide"]]);
    await recorder.send(`PUT /queues/${queue}`, { maxAttempts: 1_000, limits });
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
