/** Drives one shard's state machine through a scripted scenario. */
import { ok } from "node:assert/strict";
import type { QueueSettings } from "../../../../src/common/base/task/queue-settings.ts";
import { col } from "../../../../src/engine/queue/state/block.ts";
import { Engine, stateNames } from "./engine.ts";
import type { Grant, Op, Outcome, SettleOp } from "./ops.ts";

export const tenant = "acme";

export class Driver {
  readonly engine: Engine;
  now = 1_000_000;

  constructor({ evictBytes = 0 } = {}) {
    this.engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes });
  }

  /** Applies a command, and checks the invariants. */
  async run(op: Op): Promise<Outcome> {
    const [outcome] = await this.engine.run(this.now, [op]);
    this.engine.check();
    return outcome as Outcome;
  }

  async advance(ms: number): Promise<void> {
    this.now += ms;
    await this.run({ kind: "expire", limit: 1_000 });
    await this.run({ kind: "endPauses" });
  }

  async restart(): Promise<void> {
    this.engine.checkpoint();
    await this.engine.crash(true);
  }

  setQueue(queue: string, settings: QueueSettings | null): Promise<Outcome> {
    return this.run({ kind: "setQueue", tenant, queue, settings });
  }

  async claim(queue: string, count = 1): Promise<readonly Grant[]> {
    const how = { count, bytesMax: 1e6, leaseMs: 10_000, worker: "w" };
    const outcome = await this.run({ kind: "claim", tenant, queues: [queue], ...how });
    ok(outcome.kind === "claimed");
    return outcome.grants;
  }

  /** Settles a lease without a delay. */
  async settle(grant: Grant | undefined, op: SettleOp): Promise<void> {
    ok(grant, "a task was claimed");
    const items = [{ ...grant, op, ms: 0, result: null, error: op === "fail" ? "no" : "" }];
    await this.run({ kind: "settle", tenant, worker: "w", items });
  }

  /** Returns the state of a block's first task, or of a keyed task. */
  stateOf(key: string): string | undefined {
    const task = this.engine.find({ key, offset: 0 });
    return stateNames[task?.block.get(col.STATE, task.offset) ?? 0];
  }
}
