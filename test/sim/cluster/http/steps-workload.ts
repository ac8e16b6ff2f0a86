/**
 * Steps workload: each round runs one task through a random plan of steps. A stored step never
 * changes, and an old lease stores nothing. A suspended task is delivered only after its wait has
 * ended, and does not stay suspended after that. A signal is kept once, and a child is created once.
 * The signal and the child's worker run concurrently with the task's worker.
 */
import { isDeepStrictEqual } from "node:util";
import { must } from "../../violation.ts";
import type { ScriptClient } from "../script-client.ts";
import { ApiClient, type HeldTask, type Outcome } from "./api-client.ts";

interface ShownStep {
  readonly name: string;
  readonly state: string;
  readonly result?: unknown;
  readonly omitted?: boolean;
  readonly provisional?: boolean;
  readonly childId?: string;
}

interface ShownSteps {
  readonly steps: readonly ShownStep[];
  readonly signals: readonly { readonly consumedBy?: string }[];
}

type ItemOutcome = Outcome & Partial<ShownSteps> & { readonly step?: ShownStep };

/** Too large to be stored inline. */
const padding = "x".repeat(4200);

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
  private id = "";
  /** By name: the steps that are known to have finished. */
  private readonly finished = new Map<string, Pick<ShownStep, "state" | "result">>();
  private previousLease: HeldTask | null = null;
  /** The step that the last suspension named, if that was acknowledged. */
  private awaited: string | null = null;
  /** The values of `waitsFor` whose event has been acknowledged. */
  private readonly events = new Set<string>();
  private childId: string | null = null;
  private readonly background: Promise<void>[] = [];

  constructor(api: ApiClient, round: number) {
    const { random } = api.script;
    this.api = api;
    this.queue = `parents-${round}`;
    this.childQueue = `children-${round}`;
    this.plan = ["first", "second", "sleep", "signal", "child"]
      .map((name) => ({ name, rank: random.unit() }))
      .filter(({ rank }) => rank < 0.8)
      .sort((a, b) => a.rank - b.rank)
      .map(({ name }) => name);
  }

  async run(): Promise<void> {
    const { api, queue } = this;
    const body = { queue, payload: 1, maxAttempts: 1000, idempotencyKey: queue };
    this.id = (await api.send<HeldTask>({ route: "POST /tasks", body })).id;
    this.inBackground(() => this.sendSignal());
    for (let isOver = false; !isOver; ) {
      const [lease] = await api.claim(queue);
      if (lease) isOver = await this.execute(lease);
      else await this.checkSuspension();
    }
    await Promise.all(this.background);
    await this.checkOutcome();
  }

  private inBackground(work: () => Promise<void>): void {
    const { sim, random } = this.api.script;
    const done = sim.sleep(random.around(100)).then(work);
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

  private async workOnChild(): Promise<void> {
    while (!this.events.has("child")) {
      for (const lease of await this.api.claim(this.childQueue)) {
        must(lease.id === this.childId, "a step creates one child", lease.id, this.childId);
        if (await this.api.finish(lease, "completed")) this.events.add("child");
      }
    }
  }

  private async change({ id, leaseToken }: HeldTask, item: object): Promise<ItemOutcome> {
    const body = { items: [{ taskId: id, leaseToken, ...item }] };
    const route = "POST /tasks/steps";
    return (await this.api.send<{ results: [ItemOutcome] }>({ route, body })).results[0];
  }

  /** Runs the handler once. Returns whether the task has finished. */
  private async execute(lease: HeldTask): Promise<boolean> {
    const { previousLease, awaited } = this;
    [this.previousLease, this.awaited] = [lease, null];
    if (previousLease) {
      const { code } = await this.change(previousLease, { op: "save", name: "stale" });
      must(code === "lease_lost", "an old lease stores no step", this.id, code);
    }
    const { steps } = await this.change(lease, { op: "load" });
    if (!steps) return false;
    this.checkSteps(steps);
    const isEarly = awaited !== null && !this.finished.has(awaited);
    must(!isEarly, "a suspended task is not delivered before its wait ends", this.id, awaited);
    for (const name of this.plan) {
      if (this.finished.has(name)) continue;
      const item = this.itemOf(name, lease);
      const { code, step } = await this.change(lease, { name, ...item });
      if (code) return false;
      this.record(step ?? { name, state: "completed", result: item.result });
      if (step?.childId && (await this.startChild(step.childId))) return true;
      if (this.finished.has(name)) continue;
      const suspension = await this.change(lease, { op: "suspend", names: [name] });
      if (!suspension.code) this.awaited = name;
      await this.checkSuspension();
      return false;
    }
    return this.api.finish(lease, "completed");
  }

  private itemOf(
    name: string,
    { leaseToken }: HeldTask,
  ): { op: string; result?: string } & Record<string, unknown> {
    const { random } = this.api.script;
    if (name === "sleep") return { op: "sleep", durationSeconds: random.pick([0.05, 0.3]) };
    if (name === "signal") return { op: "wait", timeoutSeconds: random.pick([undefined, 0.05]) };
    if (name === "child") {
      return { op: "invoke", task: { queue: this.childQueue, payload: 1, maxAttempts: 1000 } };
    }
    return { op: "save", result: leaseToken + (random.chance(0.1) ? padding : "") };
  }

  /** Starts the child's worker, or cancels the parent instead. Returns whether it has canceled. */
  private async startChild(childId: string): Promise<boolean> {
    const { api, id } = this;
    const isKnown = this.childId !== null;
    must(!isKnown || this.childId === childId, "a step keeps its child", id, childId);
    this.childId = childId;
    if (isKnown) return false;
    if (api.script.random.chance(0.8)) {
      this.inBackground(() => this.workOnChild());
      return false;
    }
    await api.sendFor("POST /tasks/:id/cancel", id);
    const { state } = await api.read(childId);
    must(state === "canceled", "a cancel reaches the children", id, state);
    return true;
  }

  private record({ name, state, result, omitted, provisional }: ShownStep): void {
    const isConfirmed = name === "signal" && state === "completed" && !provisional;
    must(!isConfirmed, "a repeated wait does not confirm its signal", this.id);
    const known = this.finished.get(name);
    const shown = { state, result: omitted ? known?.result : result };
    const isSame =
      isDeepStrictEqual(known ?? shown, shown) ||
      (known?.result === undefined && name !== "signal" && known?.state === state);
    must(isSame, "a finished step never changes", this.id, name, state);
    if (state !== "waiting") this.finished.set(name, shown);
  }

  private checkSteps(steps: readonly ShownStep[]): void {
    const names = steps.map(({ name }) => name);
    const isPlanned = names.every((name, i) => name === this.plan[i]);
    must(isPlanned, "each step is stored once", this.id, names.join());
    must(names.length >= this.finished.size, "no stored step is lost", this.id, names.join());
    for (const step of steps) this.record(step);
  }

  private async checkSuspension(): Promise<void> {
    const before = [...this.events];
    const { waitsFor = "", runAt } = await this.api.read(this.id);
    must(!before.includes(waitsFor), "a task is resumed when its wait ends", this.id, waitsFor);
    must(waitsFor !== "sleep" || runAt !== undefined, "a sleep has an end", this.id);
  }

  private async checkOutcome(): Promise<void> {
    const { api, id, finished } = this;
    const { steps, signals } = await api.sendFor<ShownSteps>("GET /tasks/:id/steps", id);
    this.checkSteps(steps);
    const count = this.events.has("signal") ? 1 : 0;
    must(signals.length === count, "a signal is kept once", id, signals.length);
    const { state, result } = finished.get("signal") ?? {};
    const isConsumed = signals[0]?.consumedBy === "signal";
    const isReceived = state === "completed" && result === this.queue;
    must(isConsumed === isReceived, "a wait receives the signal that it consumes", id, state);
    const child = finished.get("child");
    const hasResult = child?.state !== "completed" || child.result === this.childId;
    must(hasResult, "a step has the result of its child", id);
    const left = await api.countUnfinished(this.childQueue);
    must(left === 0, "a step creates one child", id, left);
  }
}
