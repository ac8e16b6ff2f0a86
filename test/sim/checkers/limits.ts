/**
 * Checks the log against the contract of limits, independently of their implementation: a claim
 * never exceeds a limit's concurrency, and no period has more starts than the rate plus one smaller
 * burst.
 */
import { taskState } from "../../../src/engine/queue/state/block.ts";
import type { Model, ModelTask } from "../../unit/engine/queue/model/model.ts";
import type { TaskName } from "../../unit/engine/queue/ops.ts";
import { must } from "../violation.ts";

interface Start {
  readonly atMs: number;
  readonly name: string;
  readonly cost: number;
  readonly task: ModelTask;
}

export class LimitChecker {
  private readonly model: Model;
  /** Claims that are subject to limits, oldest first. */
  private starts: Start[] = [];
  /** Time of the last change to a limit or queue settings. */
  private setMs = 0;

  constructor(model: Model) {
    this.model = model;
  }

  /** Resets the checker after a change to a limit or queue settings. */
  changed(): void {
    this.setMs = this.model.now;
    this.starts = [];
  }

  claimed(grants: readonly TaskName[]): void {
    const { model } = this;
    if (!model.limits.isUsed) return;
    const leased = new Map<string, number>();
    for (const { tasks } of model.blocks.values()) {
      for (const task of tasks) {
        if (task.state !== taskState.leased) continue;
        for (const name of limitsOf(task)) leased.set(name, (leased.get(name) ?? 0) + 1);
      }
    }
    for (const grant of grants) {
      const task = model.task(grant);
      if (!task) continue;
      const cost = task.block.rules.cost ?? 1;
      for (const name of limitsOf(task)) {
        const { concurrency = Number.POSITIVE_INFINITY } = model.limits.settingsOf(name) ?? {};
        const running = leased.get(name) ?? 0;
        must(running <= concurrency, "the concurrency limit holds", name, running);
        this.starts.push({ atMs: model.now, name, cost, task });
        this.checkRate(name);
      }
    }
  }

  /** Forgets tasks that the server released, because they never started. */
  released(names: readonly TaskName[]): void {
    const tasks = names.map((name) => this.model.task(name));
    this.starts = this.starts.filter(({ task }) => !tasks.includes(task));
  }

  private checkRate(name: string): void {
    const { rate, periodSeconds = 1, burst } = this.model.limits.settingsOf(name) ?? {};
    // An oversized cost or an accumulated burst may legitimately exceed a period's rate.
    if (rate === undefined || (burst ?? rate) > rate || rate % (burst ?? rate) !== 0) return;
    const fromMs = Math.max(this.setMs, this.model.now - 1000 * periodSeconds);
    const recent = this.starts.filter((start) => start.name === name && start.atMs > fromMs);
    const sum = recent.reduce((total, { cost }) => total + cost, 0);
    const largest = Math.max(...recent.map(({ cost }) => cost));
    const max = rate + (burst === undefined || burst === rate ? 0 : burst);
    must(largest > (burst ?? rate) || sum <= max, "the rate limit holds", name, sum, max);
  }
}

/** Returns the tenant-qualified names of the limits on a task's queue. */
function limitsOf({ block: { queue } }: ModelTask): readonly string[] {
  return [...new Set(queue.settings?.limits)].map((name) => `${queue.tenant} ${name}`);
}
