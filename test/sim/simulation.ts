/**
 * Simulates a standalone node in four phases:
 *   1. Faults: anything may happen to the node, but every response must be correct.
 *   2. Drain: without faults, every task must finish.
 *   3. Restart: the state must survive a graceful restart.
 *   4. Corruption: the node must fail to start on a corrupt store.
 */
import { constants } from "../../src/common/base/constants/index.ts";
import { EntryReader } from "../../src/engine/queue/command-codec.ts";
import { taskState } from "../../src/engine/queue/state/block.ts";
import { prefixes, readU64 } from "../../src/engine/queue/state/keys.ts";
import { moduleRegistry } from "../../src/server/node/features.ts";
import { History } from "./checkers/history.ts";
import { LeaderTimeChecker } from "./checkers/leader-time.ts";
import { nameOf } from "./checkers/log-ops.ts";
import { NodeOracle } from "./checkers/node-oracle.ts";
import { formatName, type LogRow } from "./checkers/shard-oracle.ts";
import { checkState } from "./checkers/state.ts";
import { MachineClock, type ProcessTime, VirtualTime } from "./clock.ts";
import { Nemesis } from "./nemesis.ts";
import { type NodeListener, SimNode, stallFactor } from "./node.ts";
import { NodeEnvironment } from "./node-environment.ts";
import { Operator } from "./operator.ts";
import type { Figures } from "./play.ts";
import { Producer } from "./producer.ts";
import { Stream } from "./random.ts";
import type { Scenario } from "./scenario.ts";
import { TraceHash } from "./trace.ts";
import { must } from "./violation.ts";
import type { VirtualStore } from "./virtual-store.ts";
import { Worker } from "./worker.ts";

export type Report = Figures & { readonly hash: string };

/** Time limit of the drain phase, in virtual ms. */
const drainMs = 90_000;
/** Maximum lateness of a delayed task on a healthy node, in ms. */
const delayLateMs = 50;
const leaseLateMs = 100;
/** Time after startup until a node counts as healthy, in µs. */
const settlingUs = 1_000_000;
/**
 * Time by which an earlier write or a pause may keep an entry in memory beyond the sync interval,
 * in ms.
 */
const heldSlackMs = 10_000;
/** Number of events between full state comparisons. */
const checkEvery = 1_000;
const logHeadBytes = 9;
const startWallMs = 1_800_000_000_000;

/**
 * Runs a scenario.
 * @param log - called with every trace line
 * @throws Violation, or an error from the node's code
 */
export async function simulate(
  scenario: Scenario,
  log: ((line: string) => void) | null,
): Promise<Report> {
  const before = { ...constants };
  // Lower some of the product's constants, so that the run reaches them.
  Object.assign(constants, scenario.limits);
  try {
    return await new Simulation(scenario, log).run();
  } finally {
    Object.assign(constants, before);
  }
}

class Simulation implements NodeListener {
  private readonly scenario: Scenario;
  private readonly time = new VirtualTime();
  private readonly hash = new TraceHash();
  private readonly log: ((line: string) => void) | null;
  private readonly oracle = new NodeOracle();
  private readonly history: History;
  private readonly leaderTime = new LeaderTimeChecker();
  private readonly node: SimNode;
  private readonly env: NodeEnvironment;
  private readonly nemesis: Nemesis;
  private failure: { readonly error: unknown } | null = null;
  private starts = 0;
  private crashes = 0;
  /** Exit time of the last process that opened the store. */
  private exitedUs = 0;
  private hadStore = false;
  private stoppedGracefully = false;
  private healthyFromUs = Number.POSITIVE_INFINITY;
  private isCorrupt = false;
  private nextCheck = 0;
  /** Virtual time at which entries became durable, by index. */
  private readonly durableUs: number[] = [];

  constructor(scenario: Scenario, log: ((line: string) => void) | null) {
    this.scenario = scenario;
    this.log = log;
    const { seed } = scenario;
    const random = { disk: new Stream(seed, "disk"), node: new Stream(seed, "node") };
    const machine = new MachineClock(this.time, startWallMs, scenario.clockRate);
    this.node = new SimNode(scenario, machine, random, this);
    this.history = new History(scenario.actions);
    this.env = new NodeEnvironment({
      scenario,
      time: this.time,
      node: this.node,
      oracle: this.oracle,
      history: this.history,
      trace: (line) => this.trace(line),
    });
    this.nemesis = new Nemesis(this.env);
    this.oracle.beforeExpire = (timeMs) => this.checkLateness(timeMs);
  }

  async run(): Promise<Report> {
    const { scenario, env, node } = this;
    node.start();
    for (let i = 0; i < scenario.producers; i++) new Producer(env, i).start();
    for (let i = 0; i < scenario.workers; i++) new Worker(env, i).start();
    new Operator(env).start();
    this.nemesis.start();
    await this.until(() => this.time.nowUs >= scenario.faultMs * 1000, scenario.faultMs + 1_000);
    this.trace("faults end");
    env.draining = true;
    // In-flight operations may still be delayed by the last pause or stall.
    const slowestUs = 10 * node.diskUs * stallFactor;
    const untilUs = Math.max(this.time.nowUs + slowestUs, node.machine.pausedUntilUs);
    this.healthyFromUs = untilUs + settlingUs;
    this.nemesis.end();
    await this.until(() => this.isDrained(), drainMs);
    this.trace("drained");
    env.over = true;
    await this.until(() => env.open.size === 0, 10_000);
    this.checkEnd();
    await this.restart();
    await this.damage();
    this.throwFailure();
    const { events, nowUs } = this.time;
    return {
      hash: this.hash.text(),
      simulatedMs: Math.floor(nowUs / 1000),
      events,
      acknowledged: env.responses,
      faults: this.nemesis.faults,
      crashes: this.crashes,
      partitions: 0,
      snapshots: 0,
      quiescentFaults: 0,
      memberChanges: 0,
      leaders: this.starts,
    };
  }

  /** Runs until the condition holds; stops after `withinMs` of virtual time. */
  private async until(isReached: () => boolean, withinMs: number): Promise<void> {
    const end = this.time.nowUs + withinMs * 1000;
    let reached = false;
    // Virtual time must advance even when no other event is left.
    const tick = () => {
      if (!reached) this.time.after(20_000, tick);
    };
    tick();
    await this.time.run(() => {
      this.step();
      reached = isReached();
      return reached || this.time.nowUs > end;
    });
    this.throwFailure();
    must(
      reached,
      "the phase finishes in time",
      isReached.toString().slice(0, 60),
      this.describePending(),
    );
  }

  private throwFailure(): void {
    if (this.failure) throw this.failure.error;
  }

  private step(): void {
    this.throwFailure();
    this.nemesis.step();
    if (this.time.events >= this.nextCheck) this.checkFullState();
  }

  /** Compares the whole state, if the node has applied exactly the durable entries. */
  private checkFullState(): void {
    const { node, oracle } = this;
    if (node.state !== "up" || !node.shard?.leads) return;
    const { applied, commit } = node.shard.stats();
    if (applied !== oracle.lastIndex || commit !== applied) return;
    this.nextCheck = this.time.events + checkEvery;
    checkState(oracle.model, node.shard.state, node.store.rows);
  }

  private isDrained(): boolean {
    const { node, oracle } = this;
    if (node.state !== "up") return false;
    if (this.env.open.size > this.scenario.workers) return false;
    return oracle.pending().length === 0;
  }

  private describePending(): string {
    const pending = this.oracle.pending();
    const states = pending.map(({ state, due }) => `${state}/${due - this.oracle.model.now}`);
    const open = [...this.env.open].map(({ what }) => what);
    return `node ${this.node.state}; tasks ${states.join(" ")}; open ${open.join(", ")}`;
  }

  /** Checks that a healthy node expires delays and leases on time. */
  private checkLateness(timeMs: number): void {
    // With a tiny read-ahead one expire command needs many reads.
    if (this.time.nowUs < this.healthyFromUs || this.scenario.readAhead.dueRows < 100) return;
    for (const task of this.oracle.pending()) {
      const isLease = task.state === taskState.leased;
      if (!isLease && task.state !== taskState.delayed) continue;
      const late = timeMs - task.due;
      must(late <= (isLease ? leaseLateMs : delayLateMs), "delays and leases expire on time", late);
    }
  }

  private checkEnd(): void {
    const { oracle, history, env } = this;
    const { doneRetentionMs, failedRetentionMs } = this.scenario.settings;
    const kept = Math.min(doneRetentionMs, failedRetentionMs) > 1_000_000_000;
    for (const task of history.tasks.values()) {
      if (!task.created || !kept) continue;
      const name = nameOf(Buffer.from(task.id.replaceAll("-", ""), "hex"), 0);
      const isKept = oracle.task(name) !== undefined || oracle.purged.has(formatName(name));
      must(isKept, "acknowledged tasks are kept", task.id);
    }
    for (const worker of env.rejectedWorkers) {
      const logged = worker.startsWith("settle ")
        ? oracle.settles.has(worker.split(" ")[2] ?? "")
        : oracle.workers.has(worker);
      must(!logged, "rejected requests have no effect", worker);
    }
  }

  /** Restarts the node gracefully and checks that its state is unchanged. */
  private async restart(): Promise<void> {
    const { node } = this;
    node.stop();
    await this.until(() => node.state === "down", 10_000);
    const { starts } = this;
    node.start();
    await this.until(() => node.shard?.leads === true, 10_000);
    must(this.starts === starts + 1, "a restart succeeds on the first attempt", this.starts);
    this.checkFullState();
  }

  private async damage(): Promise<void> {
    const { node, scenario } = this;
    const random = this.env.stream("damage");
    if (scenario.damage === "tail" && random.chance(0.5)) await this.createLastTask();
    if (random.chance(0.5)) {
      node.stop();
      await this.until(() => node.state === "down", 10_000);
    } else node.crash("power");
    const { store } = node;
    this.isCorrupt = true;
    if (scenario.damage === "tail") return this.loseTail(store);
    if (scenario.damage === "table") store.flush();
    const done =
      scenario.damage === "log" ? store.rotLog() : scenario.damage === "table" && store.rotTable();
    if (!done) return;
    this.trace(`damaged: ${scenario.damage}`);
    node.start();
    await this.until(() => node.state !== "starting", 10_000);
    must(node.state === "failed", "a corrupt store is rejected", scenario.damage, node.state);
  }

  /** Creates one last task after a flush, then lets the node idle. */
  private async createLastTask(): Promise<void> {
    const { node, scenario } = this;
    node.store.flush();
    const batch = node.router?.createBatch(scenario.tenants[0] as string);
    const task = { queue: "last", priority: 0, maxAttempts: 1, delayMs: 0, runAtMs: 0 };
    batch?.add({ ...task, metadata: null, idempotencyKey: null }, Buffer.from("last"), 0, 4);
    let isCreated = false;
    batch?.send(null, () => {
      isCreated = true;
    });
    await this.until(() => isCreated, 10_000);
    const endUs = this.time.nowUs + 1_500_000;
    await this.until(() => this.time.nowUs >= endUs, 2_000);
  }

  private async loseTail(store: VirtualStore): Promise<void> {
    const { node } = this;
    store.loseTail();
    store.open();
    store.close();
    const last = lastIndexOf(store);
    // Index 1, the bootstrap entry, is never stored.
    const lostUs = this.durableUs[Math.max(2, last + 1)];
    this.trace(`tail lost behind ${last}`);
    node.start();
    await this.until(() => node.state !== "starting", 10_000);
    if (lostUs === undefined || this.scenario.durability.kind !== "always") return;
    // The fence is at most a second old, and its latest write may have been lost.
    const ageMs = (this.exitedUs - lostUs) / 1000;
    if (ageMs < 1_100) return;
    must(node.state === "failed", "a truncated log is rejected", last, ageMs);
  }

  // NodeListener

  trace(line: string): void {
    this.hash.add(this.time.nowUs, line);
    this.log?.(`${(this.time.nowUs / 1000).toFixed(3).padStart(11)} ms  ${line}`);
  }

  storeOpened(store: VirtualStore): void {
    this.hadStore = true;
    if (this.isCorrupt) return;
    this.oracle.recovered(store.rows);
    this.recordDurable();
    this.env.checkLostEntries(this.exitedUs, this.stoppedGracefully);
    this.trace(`recovered to ${this.oracle.lastIndex}`);
  }

  shardOpened(process: ProcessTime): void {
    this.starts++;
    this.nextCheck = 0;
    const settledUs = this.time.nowUs + settlingUs;
    if (this.env.draining) this.healthyFromUs = Math.max(this.healthyFromUs, settledUs);
    const { lastTimeMs } = this.oracle;
    const offsets = [0, 0, ...this.oracle.model.offsets.map(({ offset }) => offset)].slice(-2);
    this.leaderTime.started(lastTimeMs, process.wallMs(), process.monotonicMs(), offsets);
  }

  adding({ index, row }: LogRow): void {
    if (row.length === logHeadBytes) return;
    const { timeMs, count } = new EntryReader(moduleRegistry, row.subarray(logHeadBytes));
    this.trace(`entry ${index} at ${timeMs} with ${count}`);
    const { durability } = this.scenario;
    const heldMs = durability.kind === "interval" ? durability.ms * 1.1 + heldSlackMs : 0;
    this.leaderTime.sample(this.node.machine.wallMs(), this.node.monotonicMs());
    if (!this.isCorrupt) this.leaderTime.entry(timeMs, this.node.monotonicMs(), heldMs);
  }

  writing(rows: readonly LogRow[]): void {
    this.oracle.writing(rows);
  }

  written(): void {
    if (this.isCorrupt) return;
    this.oracle.written();
    this.recordDurable();
    this.env.confirm();
  }

  private recordDurable(): void {
    for (let i = this.oracle.lastIndex; i > 0 && this.durableUs[i] === undefined; i--) {
      this.durableUs[i] = this.time.nowUs;
    }
  }

  exited(how: string): void {
    if (how !== "stopped") this.crashes++;
    if (this.hadStore) {
      this.exitedUs = this.time.nowUs;
      this.stoppedGracefully = how === "stopped";
    }
    this.hadStore = false;
    this.trace(`node ended: ${how}`);
    this.env.nodeExited();
    if (!this.env.over) this.nemesis.nodeExited();
  }

  failed(error: unknown): void {
    this.failure ??= { error };
  }
}

/** Returns the index of the last stored log entry or, if there is none, the compacted index. */
function lastIndexOf({ rows }: VirtualStore): number {
  const end = rows.lowerBound(`${prefixes.log}\xff\xff`);
  const key = end > 0 ? rows.keyAt(end - 1) : "";
  if (key.startsWith(prefixes.log)) return readU64(key, 1);
  const compacted = rows.get(`${prefixes.meta}log`);
  // Skips the record's version byte.
  return compacted ? readU64(compacted.toString("latin1"), 1) : 0;
}
