/**
 * Steps workload: each round runs one task through a random plan of steps. A stored step never
 * changes, and an old lease stores nothing. A suspended task is delivered only after its wait has
 * ended, and does not stay suspended after that. A signal is kept once, and a child is created once.
 * Attempts and rounds are counted once, and a canceled task runs its cleanup and nothing else.
 * The signal, the cancel and the child's worker run concurrently with the task's worker.
 */
import { isDeepStrictEqual } from "node:util";
import { parseTaskId, shardOfTaskId } from "../../../../src/common/base/task/id.ts";
import { must } from "../../violation.ts";
import type { ScriptClient } from "../script-client.ts";
import { ApiClient, type HeldTask, type Outcome } from "./api-client.ts";

interface ShownStep {
  readonly name: string;
  readonly state: string;
  readonly until?: string;
  readonly result?: unknown;
  readonly omitted?: boolean;
  readonly provisional?: boolean;
  readonly attempts?: number;
  readonly rounds?: number;
  readonly signalNumber?: number;
  readonly childId?: string;
}

interface ShownSteps {
  readonly steps: readonly ShownStep[];
  readonly signals: readonly object[];
}

interface ItemOutcome extends Outcome, Partial<ShownSteps> {
  readonly step?: ShownStep;
  readonly ending?: object;
  readonly isEnding?: boolean;
}

/** Too large to be stored inline. */
const padding = "x".repeat(4200);
/** The attempts of the step `flaky`, and the rounds of `loop`. */
const repeats = 2;

const isUnfinished = ({ state }: ShownStep) =>
  ["waiting", "retrying", "running", "unfinished"].includes(state);
const showsSignal = ({ state, provisional }: ShownStep) => state === "completed" && provisional;

export function runStepsScript(script: ScriptClient): Promise<void> {
  const api = new ApiClient(script);
  return api.script.repeat((round) => new StepsRound(api, round).run());
}

class StepsRound {
  private readonly api: ApiClient;
  private readonly queue: string;
  private readonly childQueue: string;
  /** The names of the steps, in order. */
  private readonly plan: readonly string[];
  /** A unique child is usually in another shard than its parent. */
  private readonly child: object;
  private id = "";
  /** By name: the steps that are known to have finished. */
  private readonly finished = new Map<string, Pick<ShownStep, "state" | "result">>();
  /** By name: the failed attempts or finished rounds that are known to be stored. */
  private readonly counts = new Map<string, number>();
  private previousLease: HeldTask | null = null;
  /** The step that the last suspension named, if that was acknowledged. */
  private awaited: string | null = null;
  /** What has been acknowledged: `open`, `cancel`, `cleanup`, and the events that `waitsFor` names. */
  private readonly events = new Set<string>();
  private childId: string | null = null;
  private readonly background: Promise<void>[] = [];

  constructor(api: ApiClient, round: number) {
    const { random } = api.script;
    this.api = api;
    this.queue = `parents-${round}`;
    this.childQueue = `children-${round}`;
    const uniqueKey = random.pick([undefined, "child"]);
    this.child = { queue: this.childQueue, payload: 1, maxAttempts: 1000, uniqueKey };
    this.plan = ["first", "second", "flaky", "loop", "sleep", "signal", "child"]
      .map((name) => ({ name, rank: random.unit() }))
      .filter(({ rank }) => rank < 0.65)
      .sort((a, b) => a.rank - b.rank)
      .map(({ name }) => name);
  }

  async run(): Promise<void> {
    const { api, queue } = this;
    const body = { queue, payload: 1, maxAttempts: 1000, idempotencyKey: queue };
    this.id = (await api.send<HeldTask>({ route: "POST /tasks", body })).id;
    this.inBackground(100, () => this.sendSignal());
    if (api.script.random.chance(0.35)) this.inBackground(300, () => this.cancel());
    let state = "ready";
    while (state !== "completed" && state !== "canceled") {
      const [lease] = await api.claim(queue);
      if (lease) await this.execute(lease);
      state = await this.checkSuspension();
    }
    await Promise.all(this.background);
    await this.checkOutcome(state);
  }

  private inBackground(afterMs: number, work: () => Promise<void>): void {
    const { sim, random } = this.api.script;
    const done = sim.sleep(random.around(afterMs)).then(work);
    this.background.push(done.catch((error: unknown) => sim.fail(error)));
  }

  private async sendSignal(): Promise<void> {
    const signal = { name: "signal", payload: this.queue, signalId: "once" };
    const body = { idempotencyKey: this.queue, ...signal };
    const first = await this.api.sendFor("POST /tasks/:id/signals", this.id, signal);
    if (first.code) return;
    this.events.add("signal");
    const { duplicate } = await this.api.send<{ duplicate: boolean }>({
      route: "POST /signals",
      body,
    });
    must(duplicate, "a repeated signal is a duplicate", this.id);
  }

  private async cancel(): Promise<void> {
    const wasOpened = this.events.has("open");
    if ((await this.api.sendFor("POST /tasks/:id/cancel", this.id)).code) return;
    this.events.add("cancel");
    if (wasOpened) this.events.add("cleanup");
  }

  private async workOnChild(childId: string): Promise<void> {
    const { api } = this;
    while (!this.events.has("child")) {
      const leases = await api.claim(this.childQueue);
      if (leases.length === 0 && (await api.read(childId)).state === "canceled") return;
      for (const lease of leases) {
        must(lease.id === childId, "a step creates one child", lease.id, childId);
        if (await api.finish(lease, "completed")) this.events.add("child");
      }
    }
  }

  private async change({ id, leaseToken }: HeldTask, ...all: object[]): Promise<ItemOutcome> {
    const body = { items: all.map((item) => ({ taskId: id, leaseToken, ...item })) };
    const route = "POST /tasks/steps";
    const { results } = await this.api.send<{ results: ItemOutcome[] }>({ route, body });
    return results.at(-1) as ItemOutcome;
  }

  /** Runs the handler once. */
  private async execute(lease: HeldTask): Promise<void> {
    const { id, previousLease, awaited } = this;
    [this.previousLease, this.awaited] = [lease, null];
    if (previousLease) {
      const { code } = await this.change(previousLease, { op: "save", name: "stale" });
      must(code === "lease_lost", "an old lease stores no step", id, code);
    }
    const wasCanceled = this.events.has("cancel");
    const { steps, ending } = await this.change(lease, { op: "open" });
    if (!steps) return;
    this.events.add("open");
    this.checkSteps(steps);
    if (ending) return this.cleanUp(lease);
    must(!wasCanceled, "a canceled task is delivered only for its cleanup", id);
    const isEarly = steps.some(
      ({ name, state, until }) =>
        name === awaited && (state === "waiting" || (state === "retrying" && until)),
    );
    must(!isEarly, "a suspended task is not delivered before its wait ends", id, awaited);
    for (const name of this.plan) {
      while (!this.finished.has(name)) {
        const { code, isEnding, step } = await this.advance(lease, name);
        if (code) return;
        if (step) this.record(step);
        if (isEnding) return this.cleanUp(lease);
        const waits = step?.state === "waiting" || step?.state === "retrying";
        if (waits) return this.suspend(lease, name);
      }
    }
    await this.api.finish(lease, "completed");
  }

  private async suspend(lease: HeldTask, name: string): Promise<void> {
    const { code } = await this.change(lease, { op: "suspend", names: [name], name });
    if (!code) this.awaited = name;
  }

  /** Sends the next items of a step. The outcome has the step as it is then stored. */
  private async advance(lease: HeldTask, name: string): Promise<ItemOutcome> {
    const { random } = this.api.script;
    const send = (op: string, fields: object = {}) => this.change(lease, { op, name, ...fields });
    const count = (this.counts.get(name) ?? 0) + 1;
    const result = lease.leaseToken + (random.chance(0.1) ? padding : "");
    switch (name) {
      case "sleep":
        return send("sleep", { durationSeconds: random.pick([0.05, 0.3]) });
      case "signal": {
        const outcome = await send("wait", { timeoutSeconds: random.pick([undefined, 0.05]) });
        const { step } = outcome;
        if (!step || !showsSignal(step)) return outcome;
        return send("take", { signalNumber: step.signalNumber });
      }
      case "child":
        return send("invoke", { task: this.child });
      case "loop": {
        const isDone = count === repeats;
        const work = { op: "save", name: `loop/${count - 1}/work`, result };
        const end = { op: "checkpoint", name, rounds: count, result: count, done: isDone };
        const step = {
          name,
          state: isDone ? "completed" : "running",
          rounds: count,
          result: count,
        };
        return { step, ...(await this.change(lease, work, end)) };
      }
      default:
        if (name === "flaky" && random.chance(0.75))
          return send("fail", { attempt: count, maxAttempts: repeats, backoffSeconds: 0.1 });
        return { step: { name, state: "completed", result }, ...(await send("save", { result })) };
    }
  }

  private async cleanUp(lease: HeldTask): Promise<void> {
    const { step } = await this.change(lease, { op: "sleep", name: "refused", durationSeconds: 9 });
    if (!step) return;
    must(step.state === "canceled", "a cleanup refuses other steps", this.id, step.state);
    const undo = { op: "save", name: "undo", cleanup: true };
    await this.change(lease, { op: "confirm" }, undo, { op: "finish", outcome: "cleaned_up" });
  }

  private record(step: ShownStep): void {
    const { name, state, result, omitted, childId } = step;
    if (childId) this.recordChild(childId);
    const known = this.finished.get(name);
    const shown = { state, result: omitted ? known?.result : result };
    const isSame =
      isDeepStrictEqual(known ?? shown, shown) ||
      (known?.result === undefined && name !== "signal" && known?.state === state);
    must(isSame, "a finished step never changes", this.id, name, state);
    if (!isUnfinished(step) && !showsSignal(step)) this.finished.set(name, shown);
    const count =
      step.rounds ?? (state === "retrying" || state === "failed" ? step.attempts : null);
    if (count === null || count === undefined) return;
    const isCounted =
      count >= (this.counts.get(name) ?? 0) && isUnfinished(step) === count < repeats;
    must(isCounted, "attempts and rounds are counted once", this.id, name, count);
    must(!step.rounds || result === count, "a loop has the state of its last round", this.id);
    this.counts.set(name, count);
  }

  private recordChild(childId: string): void {
    must((this.childId ?? childId) === childId, "a step keeps its child", this.id, childId);
    if (this.childId === null) this.inBackground(100, () => this.workOnChild(childId));
    this.childId = childId;
  }

  private checkSteps(steps: readonly ShownStep[]): void {
    const rounds = steps.find(({ name }) => name === "loop")?.rounds ?? 0;
    const inRound = `loop/${rounds}/work`;
    const names = steps.map(({ name }) => name);
    const own = names.filter((name) => !["refused", "undo", inRound].includes(name));
    const isPlanned = isDeepStrictEqual(own.sort(), this.plan.slice(0, own.length).sort());
    must(isPlanned, "each step is stored once, and a round's not after it", this.id, names.join());
    const isKept = [...this.finished.keys()].every((name) => names.includes(name));
    must(isKept, "no stored step is lost", this.id, names.join());
    for (const step of steps) if (step.name !== inRound) this.record(step);
  }

  /** Returns the task's state. */
  private async checkSuspension(): Promise<string> {
    const before = [...this.events];
    const { state, waitsFor = "", runAt } = await this.api.read(this.id);
    // The report of a child in another shard can be held up by a fault, but not lost.
    const isUnderWay =
      waitsFor === "child" && this.shardOf(this.childId ?? this.id) !== this.shardOf(this.id);
    must(
      isUnderWay || !before.includes(waitsFor),
      "a task is resumed when its wait ends",
      this.id,
      waitsFor,
    );
    const { expectations } = this.api.script.sim;
    const expectation = `${this.id} learns of its child`;
    if (isUnderWay && before.includes("child")) expectations.add(expectation);
    else expectations.delete(expectation);
    must(waitsFor !== "sleep" || runAt !== undefined, "a sleep has an end", this.id);
    return state;
  }

  private shardOf(id: string): number {
    const bytes = Buffer.alloc(16);
    parseTaskId(id, bytes);
    return shardOfTaskId(bytes, 0, this.api.script.sim.shardIds.length);
  }

  /**
   * A fault can hold up the cancel and the reports of a child in another shard, but only while it lasts.
   * Until its first report, the step does not show the child's id.
   */
  private async checkChildEnds(shown: readonly ShownStep[]): Promise<void> {
    const { api, id } = this;
    const { sim } = api.script;
    const expectation = `${id} learns of its canceled child`;
    let steps = shown;
    while (steps.some((step) => step.name === "child" && isUnfinished(step))) {
      const isRemote = this.childId === null || this.shardOf(this.childId) !== this.shardOf(id);
      must(isRemote, "a cancel reaches the child", id);
      sim.expectations.add(expectation);
      await sim.sleep(100);
      ({ steps } = await api.sendFor<ShownSteps>("GET /tasks/:id/steps", id));
    }
    sim.expectations.delete(expectation);
  }

  private async checkOutcome(taskState: string): Promise<void> {
    const { api, id, finished, events } = this;
    const { steps, signals } = await api.sendFor<ShownSteps>("GET /tasks/:id/steps", id);
    this.checkSteps(steps);
    await Promise.all(this.background);
    const { state, result } = finished.get("signal") ?? {};
    const count = signals.length + (state === "completed" ? 1 : 0);
    must(count === (events.has("signal") ? 1 : 0), "a signal is kept once", id, count);
    const isReceived = state !== "completed" || result === this.queue;
    must(isReceived, "a wait receives the signal that it takes", id);
    const needsCleanup = taskState === "canceled" && events.has("cleanup");
    must(!needsCleanup || finished.has("undo"), "an opened task gets its cleanup", id);
    const child = finished.get("child");
    const hasResult = child?.state !== "completed" || child.result === this.childId;
    must(hasResult, "a step has the result of its child", id);
    await this.checkChildEnds(steps);
    const left = await api.countUnfinished(this.childQueue);
    must(left === 0, "a step creates one child", id, left);
  }
}
