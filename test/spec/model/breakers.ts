/** breakers.md: a queue or a key is suspended after consecutive failures. */
import { type Feature, type Hold, type Model, mayWait, mustWait } from "./model.ts";
import { type Cause, type Task, toMs } from "./task.ts";

type Outcome = "success" | "failure" | undefined;

const outcomes: Partial<Record<Cause, Outcome>> = {
  complete: "success",
  suspend: "success",
  fail: "failure",
  nack: "failure",
  retryStep: "failure",
  cleanupAfterFailure: "failure",
  leaseExpiry: "failure",
};

/** How long shards may take to agree on a breaker's state, in ms. */
const agreementMs = 500;

interface Rule {
  readonly threshold: number;
  readonly openMs: number;
}

interface Breaker {
  started(task: Task): void;
  ended(task: Task, outcome: Outcome, rule: Rule): void;
  /** Called when the queue's settings were replaced. */
  setRule(rule: Rule): void;
  restarted?(crashedAt: number, openMs: number): void;
  hold(): Hold | undefined;
}

/** A breaker on one shard, which the reference describes exactly. */
function exactBreaker(model: Model): Breaker {
  let failures = 0;
  /** When the breaker becomes half-open; null while it is closed. */
  let openUntil: number | null = null;
  let openedAt = 0;
  let probe: Task | null = null;
  return {
    setRule({ openMs }) {
      if (openUntil !== null && !model.isDue(openUntil)) openUntil = openedAt + openMs;
    },
    started(task) {
      if (openUntil !== null) probe = task;
    },
    ended(task, outcome, { threshold, openMs }) {
      if (openUntil !== null && task !== probe) return;
      probe = null;
      if (outcome === "success") [failures, openUntil] = [0, null];
      if (outcome !== "failure") return;
      if (++failures < threshold && openUntil === null) return;
      [openedAt, openUntil] = [model.now, model.now + openMs];
    },
    hold() {
      if (openUntil === null) return undefined;
      if (!model.isDue(openUntil)) return mustWait("its breaker is open");
      return probe ? mustWait(`${probe.name} is its breaker's probe`) : undefined;
    },
  };
}

/**
 * A breaker on several shards. They count separately and compare their counts now and then, so the
 * model knows only bounds: when it can be open at most, and when it must be open at least.
 * @param isShared - whether the failures of all shards add up
 */
function approximateBreaker(model: Model, isShared: boolean): Breaker {
  const running = new Set<Task>();
  /** All failures, because the shard of a failure may have seen no success since. */
  let failures = 0;
  let consecutive = 0;
  let mayBeOpenUntil: number | null = null;
  /** The time of the last failure that may have opened it. */
  let trippedAt = Number.NEGATIVE_INFINITY;
  let surelyOpen: { readonly from: number; readonly until: number } | null = null;
  return {
    started: (task) => void running.add(task),
    restarted(crashedAt, openMs) {
      // If the shards had yet to compare their counts, they do so now.
      if (isShared && crashedAt < trippedAt + agreementMs)
        mayBeOpenUntil = model.now + openMs + agreementMs;
      consecutive = 0;
      surelyOpen = null;
    },
    setRule({ threshold, openMs }) {
      // The next comparison of the shards applies the new rule to the earlier failures.
      if (surelyOpen && model.now < surelyOpen.from) surelyOpen = null;
      if (surelyOpen) {
        const { from, until } = surelyOpen;
        surelyOpen = { from, until: Math.min(until, from - agreementMs + openMs) };
      }
      const mayBeOpen = mayBeOpenUntil !== null && !model.isDue(mayBeOpenUntil);
      const mayOpen = isShared && failures >= threshold;
      if (mayBeOpen || mayOpen) mayBeOpenUntil = model.now + openMs + agreementMs;
    },
    ended(task, outcome, { threshold, openMs }) {
      running.delete(task);
      if (outcome === "success") {
        consecutive = 0;
        if (surelyOpen && model.now < surelyOpen.from) surelyOpen = null;
      }
      if (outcome !== "failure") return;
      if (++consecutive >= threshold && isShared && mayBeOpenUntil === null) {
        surelyOpen = { from: model.now + agreementMs, until: model.now + openMs };
      }
      if (++failures < threshold && mayBeOpenUntil === null) return;
      const isOpen = surelyOpen && model.isDue(surelyOpen.from) && !model.isDue(surelyOpen.until);
      if (!isOpen) trippedAt = model.now;
      mayBeOpenUntil = Math.max(mayBeOpenUntil ?? 0, model.now + openMs + agreementMs);
    },
    hold() {
      if (mayBeOpenUntil === null) return undefined;
      if (surelyOpen && model.isDue(surelyOpen.from) && !model.isDue(surelyOpen.until)) {
        return mustWait("its breaker is open");
      }
      const isOver = model.isDue(mayBeOpenUntil) && running.size === 0;
      return isOver ? undefined : mayWait("its breaker may be open, or have a probe");
    },
  };
}

export const breakers: Feature = (model) => {
  /** By queue, and by queue and key. */
  const all = new Map<string, Breaker>();

  function breakersOf({ queue, fields: { fairnessKey: key } }: Task): [Breaker, Rule][] {
    const { breakerFailures, keyBreakerFailures, breakerSeconds = 60 } = model.settings(queue);
    const found: [Breaker, Rule][] = [];
    const add = (name: string, threshold: number | undefined) => {
      if (threshold === undefined) return;
      const breaker =
        all.get(name) ??
        (model.shards === 1 ? exactBreaker(model) : approximateBreaker(model, name === queue));
      all.set(name, breaker);
      found.push([breaker, { threshold, openMs: toMs(breakerSeconds) }]);
    };
    add(queue, breakerFailures);
    if (key !== undefined) add(`${queue}/${key}`, keyBreakerFailures);
    return found;
  }

  return {
    moved(task, from, cause) {
      for (const [breaker, rule] of breakersOf(task)) {
        if (task.state === "leased") breaker.started(task);
        if (from === "leased") breaker.ended(task, outcomes[cause], rule);
      }
    },

    restarted(crashedAt) {
      for (const [name, breaker] of all) {
        const { breakerSeconds = 60 } = model.settings(name.split("/")[0] as string);
        breaker.restarted?.(crashedAt, toMs(breakerSeconds));
      }
    },

    settingsChanged(queue) {
      const { breakerFailures, keyBreakerFailures, breakerSeconds = 60 } = model.settings(queue);
      for (const [name, breaker] of all) {
        if (name !== queue && !name.startsWith(`${queue}/`)) continue;
        const threshold = name === queue ? breakerFailures : keyBreakerFailures;
        if (threshold === undefined) all.delete(name);
        else breaker.setRule({ threshold, openMs: toMs(breakerSeconds) });
      }
    },

    holds(task) {
      const holds = breakersOf(task).flatMap(([breaker]) => breaker.hold() ?? []);
      return holds.find(({ isCertain }) => isCertain) ?? holds[0];
    },

    startDelay: (task) => (model.shards > 1 && breakersOf(task).length > 0 ? agreementMs : 0),
  };
};
