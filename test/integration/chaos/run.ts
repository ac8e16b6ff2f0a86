/**
 * One chaos run: all features on three nodes with four shards, under the faults of one seed. It
 * carries out the plan, lets the queues drain, and checks the history. With `replicas`, it runs on
 * more nodes, and shards move instead of being restored.
 */
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { WebhookReceiver } from "../webhook-receiver.ts";
import { checkHistory, idleMs, type Violation } from "./check.ts";
import { Consumers } from "./consumers.ts";
import { Facts } from "./facts.ts";
import {
  type Attempt,
  type Batch,
  type History,
  type ListedTask,
  limit,
  locks,
  queues,
  runTime,
  schedules,
} from "./history.ts";
import { Nemesis } from "./nemesis.ts";
import { calmMs, Dice, planFaults, planMovesAndFaults } from "./plan.ts";
import { Producers } from "./producers.ts";
import { Recorder, storedTask, type TaskJson } from "./recorder.ts";

/** The number of times that two claims race for one task. */
const raceRounds = 6;

export interface RunOptions {
  readonly seed: number;
  /** The approximate duration of the faults. */
  readonly seconds: number;
  /** 1 or 3 for partial placement. By default every node holds every shard. */
  readonly replicas?: number | undefined;
}

export interface RunResult {
  readonly violations: readonly Violation[];
  /** One line, followed after a failure by the first violations and the folder with the evidence. */
  readonly report: string;
}

export async function runChaos(options: RunOptions): Promise<RunResult> {
  const { seed } = options;
  const folder = mkdtempSync(`/var/tmp/quorumq-chaos-${seed}-`);
  const run = new Run(seed);
  const { recorder } = run;
  try {
    await run.execute(folder, options);
  } catch (error) {
    recorder.error(`${error}`.slice(0, 1_000));
  }
  await run.stop();
  const { history } = recorder;
  const violations = checkHistory(history);
  const verdict = violations.length === 0 ? "passed" : "FAILED";
  const lines = [
    `seed ${seed}: ${verdict} in ${Math.round(recorder.now() / 1000)} s; ${summary(history)}`,
  ];
  if (violations.length === 0) rmSync(folder, { recursive: true });
  else {
    const texts = violations.map(({ rule, text }) => `${rule}: ${text}`);
    writeFileSync(join(folder, "history.json"), JSON.stringify(history, null, 1));
    writeFileSync(join(folder, "violations.txt"), `${texts.join("\n")}\n`);
    const firstOfRule = texts.filter((_, i) => violations[i]?.rule !== violations[i - 1]?.rule);
    lines.push(...firstOfRule, `${texts.length} violations, the history and the logs: ${folder}`);
  }
  return { violations, report: lines.join("\n  ") };
}

function summary(history: History): string {
  const { faults, listed, deliveries, creates, terms, changes, steps, batches } = history;
  const count = (action: string) =>
    changes.filter((change) => change.action === action && change.outcome === "ok").length;
  const stops = faults.filter(({ text }) => text.startsWith("permitted stop")).length;
  const failed = creates.filter(({ outcome, code }) => outcome !== "ok" && code !== "kept");
  return [
    `${faults.length - stops} faults and operations`,
    `${stops} permitted stops`,
    `${listed?.length ?? 0} tasks`,
    `${deliveries.length} deliveries`,
    `${failed.length} failed creates`,
    `${terms.length} terms`,
    `${steps.filter(({ kind }) => kind === "ran").length} steps`,
    `${batches.length} batches`,
    `${count("edit")} edits, ${count("retry")} retries, ${count("purge")} purges`,
  ].join(", ");
}

class Run {
  readonly recorder: Recorder;
  private readonly seed: number;
  /** For the clients, whose order of calls is not reproducible. The plan has its own. */
  private readonly dice: Dice;
  private readonly parts: { stop(): Promise<void> }[] = [];

  constructor(seed: number) {
    this.seed = seed;
    this.dice = new Dice(~seed);
    this.recorder = new Recorder(this.dice);
  }

  async execute(folder: string, { seconds, replicas }: RunOptions): Promise<void> {
    const { recorder, dice, seed } = this;
    const { history } = recorder;
    const routing = seed % 2 === 0 ? "redirect" : "forward";
    const nemesis = this.own(await Nemesis.start({ recorder, folder, routing, replicas }));
    const { cluster } = nemesis;
    recorder.urls = cluster.nodes.map(({ url }) => url);
    await this.configure();
    const endpoints = cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
    const consumers = this.own(new Consumers(recorder, dice, endpoints));
    const producers = this.own(new Producers(recorder, dice, endpoints));

    const plan = replicas ? planMovesAndFaults(seed, seconds, replicas) : planFaults(seed, seconds);
    for (const step of plan) {
      await sleep(calmMs);
      await nemesis.perform(step);
    }
    await nemesis.untilSettled();
    history.healedMs = recorder.now();
    for (const action of ["edit", "retry", "purge"]) {
      await recorder.eventually(`one ${action} succeeds`, () =>
        history.changes.some((change) => change.action === action && change.outcome === "ok"),
      );
    }

    await producers.stop();
    await this.finishInterrupted(producers);
    await this.drain();
    await consumers.stop();
    await this.claimQuietly();
    history.listed = await this.listTasks();
  }

  /** Stops the clients and the cluster together, because either may be waiting for the other. */
  async stop(): Promise<void> {
    await Promise.all(this.parts.map((part) => part.stop()));
  }

  private own<Part extends { stop(): Promise<void> }>(part: Part): Part {
    this.parts.push(part);
    return part;
  }

  /** Repeats an idempotent request until it succeeds. */
  private async request<Body>(route: string, body?: object): Promise<Body> {
    let response: Body | null = null;
    await this.recorder.eventually(route, async () => {
      response = (await this.recorder.send<Body>(route, body)).body;
      if ("missingShards" in Object(response)) response = null;
      return response !== null;
    });
    if (response === null) throw new Error(`${route} keeps failing`);
    return response;
  }

  private async configure(): Promise<void> {
    const { recorder } = this;
    const receiver = this.own(await WebhookReceiver.start((call) => (call % 7 === 6 ? 500 : 200)));
    receiver.onDelivered = (id) => recorder.history.webhooks.push({ id, atMs: recorder.now() });
    const settings: Readonly<Record<string, object>> = {
      [queues.ordered]: { ordered: true },
      [queues.limited]: { limits: ["shared"] },
      [queues.originals]: { copyTo: [queues.copies], webhook: receiver.url },
      $webhook: { backoffPolicy: "fixed", backoffSeconds: 1 },
    };
    await this.request("PUT /limits/shared", limit);
    await this.request("PUT /limits/wide", { concurrency: 4 });
    for (const queue of [...Object.values(queues), "$webhook"]) {
      await this.request(`PUT /queues/${queue}`, { maxAttempts: 1_000, ...settings[queue] });
    }
    // `maxRuns` bounds the damage if a cluster believes a clock that is a day ahead.
    const rule = { everySeconds: 1, missed: "all", maxRuns: 2_000, maxAttempts: 1_000 };
    for (const name of schedules) {
      const task = { queue: queues.scheduled, payload: name };
      await this.request(`PUT /schedules/${name}`, { ...task, ...rule });
    }
  }

  /**
   * Repeats the approvals and closes that were interrupted, or that a restore may have undone, and
   * waits for the batches. If an acknowledged approval, cancel or close was lost, something never finishes.
   */
  private async finishInterrupted(producers: Producers): Promise<void> {
    const { recorder } = this;
    const facts = new Facts(recorder.history);
    const holds = (attempt?: Attempt | null) => !!attempt && facts.holds(attempt);
    const isFinal = ({ outcome, code = "" }: Attempt) =>
      outcome === "ok" || ["not_found", "already_settled"].includes(code);
    for (const [name, approval] of producers.approvals) {
      if (holds(approval)) continue;
      await recorder.eventually(`${name} is approved`, () => producers.approve(name).then(isFinal));
    }
    type Batches = { readonly batches: readonly (Batch & { readonly finishedAt?: string })[] };
    await recorder.eventually("the batches finish", async () => {
      const { batches } = await this.request<Batches>("GET /batches?limit=1000");
      recorder.history.batches = batches.map(({ id, state, total }) => {
        return { id, state, total, startMs: producers.batches.get(id)?.startMs ?? 0 };
      });
      for (const { id, state } of batches) {
        const isClosed = holds(producers.batches.get(id)?.close);
        if (state === "open" && !isClosed) await recorder.send(`POST /batches/${id}/close`);
      }
      return batches.every(({ finishedAt }) => finishedAt);
    });
    for (const [id, { create }] of producers.batches) {
      const isListed = recorder.history.batches.some((batch) => batch.id === id);
      if (holds(create) && !isListed) recorder.error(`${id} was created, and is not listed`);
    }
  }

  /** Waits until schedules and locks have resumed, and then until no task is left unfinished. */
  private async drain(): Promise<void> {
    const { deliveries, terms, originMs, healedMs } = this.recorder.history;
    const hasRun = (schedule: string) =>
      deliveries.some(
        ({ name }) => name.startsWith(`${schedule}@`) && runTime(name) > originMs + healedMs,
      );
    await this.recorder.eventually("the schedules resume", () => schedules.every(hasRun));
    for (const name of schedules) await this.request(`POST /schedules/${name}/pause`);
    const isHeld = (lock: string) =>
      terms.some((term) => term.lock === lock && term.endMs > healedMs);
    await this.recorder.eventually("the locks are held", () =>
      [locks.election, ...locks.resources].every(isHeld),
    );
    type Counts = Readonly<Record<"ready" | "delayed" | "waiting" | "leased", number>>;
    const isEmpty = async (queue: string) => {
      const { ready, delayed, waiting, leased } = await this.request<Counts>(
        `GET /queues/${queue}/stats`,
      );
      return ready + delayed + waiting + leased === 0;
    };
    for (const queue of Object.values(queues)) {
      if (!(await this.recorder.eventually(`${queue} drains`, () => isEmpty(queue)))) return;
    }
    const route = `GET /tasks?queue=${queues.originals}&limit=1000`;
    const { tasks } = await this.request<{ tasks: TaskJson[] }>(route);
    await this.recorder.eventually("the webhooks are called", () => {
      const facts = new Facts(this.recorder.history);
      return tasks.every((task) => facts.hasWebhookCall(storedTask(task)));
    });
  }

  /**
   * Lets claims wait while no other request could wake them by accident: one while the leaders move,
   * and then pairs that race for an urgent task while another shard has a backlog.
   */
  private async claimQuietly(): Promise<void> {
    const { recorder } = this;
    const { history } = recorder;
    const queue = queues.quiet;
    const take = async (waitSeconds = idleMs / 1000 + 5) => {
      const { body, outcome, startMs, endMs } = await recorder.claim([queue], waitSeconds);
      if (body) await recorder.settle(body, "complete");
      else if (outcome === "ok") history.emptyClaims.push({ queue, startMs, endMs });
    };
    const waiting = take();
    await recorder.send("POST /admin/leader/transfer", { to: `n${this.dice.between(1, 3)}` });
    await recorder.create({ queue, name: "awaited" });
    await waiting;
    for (let n = 0; n < raceRounds; n++)
      await recorder.create({ queue, name: `b${n}`, key: "bulk" });
    for (let n = 0; n < raceRounds && history.emptyClaims.length === 0; n++) {
      await recorder.create({ queue, name: `r${n}` }, { priority: 9, idempotencyKey: `r${n}` });
      await sleep(100);
      await Promise.all([take(), take()]);
    }
    await this.recorder.eventually(`${queue} drains`, async () => {
      const { tasks } = await this.request<{ tasks: TaskJson[] }>(`GET /tasks?queue=${queue}`);
      const unfinished = tasks.filter(({ state }) => state !== "completed");
      await Promise.all(unfinished.map(() => take(1)));
      return unfinished.length === 0;
    });
  }

  private async listTasks(): Promise<ListedTask[]> {
    const listed: ListedTask[] = [];
    const read = async (task: TaskJson) => {
      const route = `GET /tasks/${task.id}`;
      const { body, code } = await this.recorder.send<TaskJson>(route);
      const found = code === "not_found" ? null : (body ?? (await this.request<TaskJson>(route)));
      listed.push({ ...storedTask(task), read: found && storedTask(found) });
    };
    for (let query = ""; ;) {
      const page = await this.request<{ tasks: TaskJson[]; cursor?: string }>(
        `GET /tasks?limit=25${query}`,
      );
      await Promise.all(page.tasks.filter(({ queue }) => queue !== "$webhook").map(read));
      if (!page.cursor) return listed;
      query = `&cursor=${encodeURIComponent(page.cursor)}`;
    }
  }
}
