/**
 * Circuit breakers in the naive model: consecutive failures, an open period, and one probe task.
 */
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import type { BreakerMove } from "../../../../../src/server/features/breakers/breaker.ts";
import type { Outcome } from "../ops.ts";
import type { ModelQueue, ModelTask } from "./task.ts";

export type Attempt = "success" | "failure" | "none";

/** Returns the outcome that a breaker counts for a settle operation. */
export function attemptOf(op: string): Attempt {
  if (op === "complete") return "success";
  return op === "fail" || op === "nack" ? "failure" : "none";
}

interface Count {
  failures: number;
  /** The end of the open period; 0 = closed. */
  until: number;
  probe: number | "held" | "passing";
  changed: number;
  /** The queue's open period at the last `sync`. */
  openMs?: number;
}

const hourMs = 3_600_000;

export class ModelBreakers {
  /** By queue and key. */
  private readonly counts = new Map<string, Count>();

  /** Returns the number of tasks that may start. @param key - "" = the whole queue */
  free(queue: ModelQueue, key: string, now: number): number {
    const count = this.counts.get(`${queue.id} ${key}`);
    if (thresholdOf(queue, key) === 0 || !count || count.until === 0)
      return Number.POSITIVE_INFINITY;
    return count.until <= now && count.probe === 0 ? 1 : 0;
  }

  /** Returns whether the queue's breaker is not closed, or one of its keys has a failure. */
  restricts({ id }: ModelQueue): boolean {
    return [...this.counts].some(
      ([name, { until }]) => name.startsWith(`${id} `) && (name !== `${id} ` || until > 0),
    );
  }

  /**
   * Drops breakers that have been idle for too long, or that the settings no longer enable.
   * @param retimes - whether a changed open period applies to open breakers
   */
  sync(queues: readonly ModelQueue[], now: number): void {
    for (const [name, count] of this.counts) {
      const { until, probe, changed } = count;
      const [id, key = ""] = name.split(" ");
      const queue = queues.find((one) => one.id === Number(id));
      const isOld = probe === 0 && Math.max(until, changed) + hourMs <= now;
      if (isOld || !queue || thresholdOf(queue, key) === 0) this.counts.delete(name);
      if (!queue) continue;
      const openMs = openMsOf(queue);
      const isChanged = openMs !== (count.openMs ?? openMs);
      if (isChanged && until > now) count.until = Math.max(now, changed + openMs);
      count.openMs = openMs;
    }
  }

  /** Returns the phase of a queue's breaker, as a `BreakerMove` must state it. */
  private seen(queue: ModelQueue): Pick<BreakerMove, "from" | "untilMs"> {
    const { until: untilMs = 0, probe = 0 } = this.counts.get(`${queue.id} `) ?? {};
    if (probe === 0) return { from: untilMs > 0 ? "open" : "closed", untilMs };
    return { from: typeof probe === "number" ? "probing" : probe, untilMs };
  }

  move(
    queue: ModelQueue | undefined,
    { from, untilMs, to, forMs }: BreakerMove,
    now: number,
  ): Outcome {
    const seen = queue && thresholdOf(queue, "") > 0 ? this.seen(queue) : null;
    if (seen?.from !== from || seen.untilMs !== untilMs) {
      return { kind: "limitSet", code: errorCodes.not_found.number };
    }
    const name = `${queue?.id} `;
    if (to === "closed") this.counts.delete(name);
    else
      this.counts.set(name, {
        failures: 1,
        until: now + forMs,
        probe: to === "open" ? 0 : to,
        changed: now,
      });
    return { kind: "limitSet", code: 0 };
  }

  claimed({ block: { queue }, spec, token }: ModelTask, now: number): void {
    for (const key of new Set(["", spec.fairnessKey ?? ""])) {
      const count = this.counts.get(`${queue.id} ${key}`);
      if (count && this.free(queue, key, now) === 1) count.probe = token;
    }
  }

  ended({ block: { queue }, spec, token }: ModelTask, attempt: Attempt, now: number): void {
    for (const key of new Set(["", spec.fairnessKey ?? ""])) {
      const max = thresholdOf(queue, key);
      if (max === 0) continue;
      const name = `${queue.id} ${key}`;
      const count = this.counts.get(name) ?? { failures: 0, until: 0, probe: 0, changed: now };
      if (count.until > 0 ? count.probe !== token : attempt === "none") continue;
      count.changed = now;
      count.probe = 0;
      if (attempt === "success") this.counts.delete(name);
      if (attempt !== "failure") continue;
      count.failures++;
      if (count.until > 0 || count.failures >= max) count.until = now + openMsOf(queue);
      this.counts.set(name, count);
    }
  }
}

function thresholdOf({ settings }: ModelQueue, key: string): number {
  return (key === "" ? settings?.breakerFailures : settings?.keyBreakerFailures) ?? 0;
}

function openMsOf({ settings }: ModelQueue): number {
  return Math.ceil(1000 * (settings?.breakerSeconds ?? 60));
}
