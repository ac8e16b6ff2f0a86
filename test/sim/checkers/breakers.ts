/**
 * Checks the log against the circuit breaker's contract, independently of its implementation: after
 * the configured number of consecutive failures, at most one newly started task runs at a time
 * until one succeeds.
 */
import { taskState } from "../../../src/engine/queue/state/block.ts";
import type { Model } from "../../unit/engine/queue/model/model.ts";
import type { Outcome, SettleItem, TaskName } from "../../unit/engine/queue/ops.ts";
import { must } from "../violation.ts";

/** Failures older than this are forgotten. */
const failureWindowMs = 3_600_000;

interface BreakerState {
  failures: number;
  /** Queue time of the last counted settle. */
  changedMs: number;
  /** Highest lease token at the time the breaker opened. */
  since: number;
}

export class BreakerChecker {
  private readonly model: Model;
  /** By queue id. */
  private readonly breakers = new Map<number, BreakerState>();
  /** Settles already counted, so that duplicates are ignored. */
  private readonly seen = new Set<string>();
  private lastToken = 0;

  constructor(model: Model) {
    this.model = model;
  }

  /** Resets the checker after a settings change. */
  changed(): void {
    this.breakers.clear();
  }

  settled(items: readonly SettleItem[], outcome: Extract<Outcome, { kind: "settled" }>): void {
    for (const [i, { key, offset, op }] of items.entries()) {
      const task = this.model.task({ key, offset });
      const name = `${key} ${offset} ${task?.token}`;
      if (!task || outcome.items[i]?.code !== 0 || this.seen.has(name)) continue;
      if (op !== "complete" && op !== "fail" && op !== "nack") continue;
      this.seen.add(name);
      const { id, settings } = task.block.queue;
      const known = this.breakers.get(id);
      const isOld = !known || this.model.now - known.changedMs >= failureWindowMs;
      const breaker = isOld ? { failures: 0, changedMs: 0, since: 0 } : known;
      breaker.changedMs = this.model.now;
      breaker.failures = op === "complete" ? 0 : breaker.failures + 1;
      if (breaker.failures === settings?.breakerFailures) breaker.since = this.lastToken;
      this.breakers.set(id, breaker);
    }
  }

  claimed(grants: readonly TaskName[]): void {
    const queues = new Set(grants.map((grant) => this.model.task(grant)?.block.queue));
    for (const queue of queues) {
      const threshold = queue?.settings?.breakerFailures ?? Number.POSITIVE_INFINITY;
      const breaker = this.breakers.get(queue?.id ?? 0);
      if (!breaker || breaker.failures < threshold) continue;
      if (this.model.now - breaker.changedMs >= failureWindowMs) continue;
      const running = this.model
        .tasks()
        .filter((task) => task.block.queue === queue && task.state === taskState.leased)
        .filter(({ token }) => token > breaker.since);
      must(
        running.length <= 1,
        "a tripped breaker allows one probe task at a time",
        queue?.name,
        running.length,
      );
    }
    for (const grant of grants) {
      this.lastToken = Math.max(this.lastToken, this.model.task(grant)?.token ?? 0);
    }
  }
}
