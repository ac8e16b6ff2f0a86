/**
 * The checker of chaos runs: a pure function from a history to its violations. A rule reports only
 * what the history proves, from tokens and from the order of requests and responses.
 */
import { durationShare, Facts, firstExcess, groupBy, isOk, labelOf, pairs } from "./facts.ts";
import {
  batchOf,
  type Change,
  type Delivery,
  type History,
  type ListedTask,
  limit,
  locks,
  queues,
  runName,
  runTime,
  schedules,
} from "./history.ts";

/**
 * How far the cluster's time may be from the clients', ms. It is half of the smallest clock jump, and
 * covers a cluster that restarts from the time of its last write because its clocks disagree.
 */
const clockToleranceMs = 300_000;
/** A claim that waits this long beside a ready task has lost its wake-up, ms. */
export const idleMs = 15_000;

export interface Violation {
  readonly rule: keyof typeof rules | keyof typeof finalRules;
  readonly text: string;
}

type Rule = (facts: Facts) => Iterable<string>;
type FinalRule = (facts: Facts, listed: readonly ListedTask[]) => Iterable<string>;

const isPurge = ({ action }: Change) => action === "purge";
const at = (ms: number) => `at ${Math.round(ms)} ms`;

/** The rules that hold for every prefix of a run. */
const rules = {
  "no unexpected error": ({ history }) => history.errors,

  *"a rejected create has no effect"(facts) {
    for (const task of facts.tasks) {
      const exists = task.deliveries.length + task.listed.length > 0;
      const [first] = task.creates;
      if (exists && first && !task.creates.some((create) => facts.mayHaveApplied(create))) {
        yield `${labelOf(task)} exists, but its create got ${first.code} ${at(first.endMs)}`;
      }
    }
  },

  *"a task is created once"(facts) {
    for (const task of facts.tasks) {
      const seen = [
        ...task.creates.filter(({ id }) => id !== undefined),
        ...task.deliveries,
        ...task.listed.map(({ id }) => ({ id, endMs: Number.POSITIVE_INFINITY })),
      ].sort((a, b) => a.endMs - b.endMs);
      const twice = [...pairs(seen)].find(
        ([a, b]) => a.id !== b.id && !facts.mayBeUndone(a, b.endMs),
      );
      if (twice) yield `${labelOf(task)} has the ids ${twice[0].id} and ${twice[1].id}`;
    }
  },

  *"a task has one lease at a time"(facts) {
    for (const task of facts.tasks) {
      for (const [a, b] of pairs(task.deliveries)) {
        if (a.token === b.token || b.endMs < facts.lease(a).endMs) {
          yield `${labelOf(task)} was leased with ${b.token} ${at(b.endMs)}, during ${a.token}`;
        }
      }
    }
  },

  *"lease tokens rise"(facts) {
    for (const task of facts.tasks) {
      for (const [lower, higher] of pairs(task.deliveries)) {
        if (higher.endMs < lower.startMs || facts.nextRestore(higher.endMs) < lower.endMs) {
          yield `${labelOf(task)} got ${lower.token} ${at(lower.endMs)}, after ${higher.token}`;
        }
      }
    }
  },

  *"a finished task is not delivered"(facts) {
    for (const task of facts.tasks) {
      for (const [a, b] of pairs(task.deliveries)) {
        const done = a.settles.find((settle) => settle.action !== "nack" && isOk(settle));
        if (done && !facts.mayBeUndone(done, b.endMs) && !facts.mayBeRetried(task, done, b.endMs)) {
          yield `${labelOf(task)} finished with ${a.token}, and was delivered with ${b.token}`;
        }
      }
      for (const end of [...task.cancels, ...task.changes.filter(isPurge)]) {
        const isLate = ({ startMs, endMs }: Delivery) =>
          startMs > end.endMs && facts.holds(end, endMs);
        if (task.deliveries.some(isLate)) {
          yield `${labelOf(task)} was delivered after its cancel or purge`;
        }
      }
    }
  },

  *"a task has the payload of its last edit"(facts) {
    const atTheEnd = { startMs: Number.POSITIVE_INFINITY, endMs: Number.POSITIVE_INFINITY };
    for (const task of facts.tasks) {
      const edits = task.changes.filter(({ action }) => action === "edit");
      const reads = [...task.deliveries, ...task.listed.map((one) => ({ ...one, ...atTheEnd }))];
      for (const { version, startMs, endMs } of reads) {
        const source = edits.find((edit) => edit.version === version);
        const text = `${labelOf(task)} had version ${version ?? 0} ${at(endMs)}`;
        if (version && !(source && source.startMs < endMs && facts.mayHold(source, endMs))) {
          yield `${text}, without such an edit`;
        }
        // An edit without a response can still take effect after later ones.
        if (source && !isOk(source)) continue;
        const later = edits.filter((edit) => !source || edit.startMs > source.endMs);
        const missed = later.find((edit) => edit.endMs < startMs && facts.holds(edit, endMs));
        if (missed) yield `${text}, after the edit to ${missed.version}`;
      }
    }
  },

  *"a stored step keeps its result, and does not run again"(facts) {
    for (const task of facts.tasks) {
      for (const stored of task.steps.filter(({ kind }) => kind === "returned")) {
        for (const { kind, step, token, endMs } of task.steps) {
          // A worker that has lost its lease may still run the step, with an older token.
          const conflicts = kind === "ran" ? token >= stored.token : token !== stored.token;
          if (step !== stored.step || !conflicts || endMs < stored.endMs) continue;
          if (facts.mayBeForgotten(stored, endMs)) continue;
          yield `${step} of ${labelOf(task)} was stored with ${stored.token}, and ${kind} with ${token}`;
        }
      }
    }
  },

  *"a follow-up task starts after all tasks of its batch"(facts) {
    const members = groupBy(facts.tasksOf(queues.batched), batchOf);
    for (const followUp of facts.tasksOf(queues.followUps)) {
      for (const { endMs } of followUp.deliveries) {
        const unfinished = members.get(batchOf(followUp))?.find((task) => {
          const isDone = facts
            .completions(task)
            .some((settle) => settle.startMs < endMs && facts.mayHold(settle, endMs));
          return !isDone && task.creates.some((create) => facts.holds(create, endMs));
        });
        if (unfinished) yield `${followUp.name} started ${at(endMs)}, before ${unfinished.name}`;
      }
    }
  },

  *"no task starts early"(facts) {
    for (const { creates, deliveries, queue, name } of facts.tasks) {
      const [create] = creates;
      let dueMs = create ? create.startMs + (create.delayMs ?? 0) * durationShare : 0;
      if (queue === queues.scheduled) {
        dueMs = runTime(name) - facts.history.originMs - clockToleranceMs;
      }
      const early = deliveries.find(({ endMs }) => endMs < dueMs);
      if (early) yield `${labelOf(early)} started ${at(early.endMs)}, and was due ${at(dueMs)}`;
    }
  },

  *"a task starts after its predecessors"(facts) {
    for (const delivery of facts.history.deliveries) {
      const { queue, endMs } = delivery;
      const names = new Set(facts.task(delivery).creates[0]?.after);
      for (const name of names) {
        const before = facts.task({ queue, name });
        if (before.creates.some((create) => facts.mayBeUndone(create, endMs))) {
          // If a restore has removed the predecessor, its own predecessors still come first.
          for (const earlier of before.creates[0]?.after ?? []) names.add(earlier);
          continue;
        }
        const isDone = facts
          .completions(before)
          .some((settle) => settle.startMs < endMs && !facts.isUndone(settle, endMs));
        if (!isDone) yield `${labelOf(delivery)} started ${at(endMs)}, before ${name} completed`;
      }
    }
  },

  *"concurrency limits hold"(facts) {
    const all = facts.tasksOf(queues.limited).flatMap(({ deliveries }) => deliveries);
    const byKey = groupBy(all, (delivery) => `key ${facts.task(delivery).creates[0]?.key}`);
    for (const [scope, deliveries] of [["the queue", all] as const, ...byKey]) {
      const max = deliveries === all ? limit.concurrency : limit.keyConcurrency;
      const leases = deliveries.map((delivery) => facts.lease(delivery));
      const ms = firstExcess(leases, max);
      if (ms !== null) yield `${scope} had more than ${max} leases ${at(ms)}`;
    }
  },

  *"the rate limit holds"(facts) {
    const all = facts.tasksOf(queues.limited).flatMap(({ deliveries }) => deliveries);
    const windowMs = limit.periodSeconds * 1000 * durationShare;
    for (const { startMs } of all) {
      const endMs = Math.min(startMs + windowMs, facts.nextRestore(startMs));
      const { length } = all.filter((one) => one.startMs >= startMs && one.endMs <= endMs);
      if (length > limit.rate) yield `${length} tasks started within ${windowMs} ms ${at(startMs)}`;
    }
  },

  *"a unique key has one unfinished task"(facts) {
    const lives = facts.tasksOf(queues.unique).flatMap((task) => {
      const seen = [...task.creates.filter(isOk), ...task.deliveries];
      const startMs = Math.min(...seen.map(({ endMs }) => endMs));
      const ends = facts.completions(task).map((settle) => settle.startMs);
      if (facts.mayBeUndone({ endMs: startMs })) ends.push(facts.nextRestore(startMs));
      const life = { key: `${task.creates[0]?.key}`, startMs, endMs: Math.min(...ends) };
      return seen.length > 0 ? [life] : [];
    });
    for (const [key, spans] of groupBy(lives, (life) => life.key)) {
      const ms = firstExcess(spans, 1);
      if (ms !== null) yield `${key} had two tasks ${at(ms)}`;
    }
  },

  *"a lock has one holder, and its tokens rise"({ history }) {
    for (const [lock, terms] of groupBy(history.terms, (term) => term.lock)) {
      for (const [a, b] of pairs(terms.sort((x, y) => x.startMs - y.startMs))) {
        const both = `${a.token} and then ${b.token} ${at(b.startMs)}`;
        if (b.startMs < Math.min(a.endMs, b.endMs)) yield `${lock} had two holders, ${both}`;
        else if (b.token <= a.token) yield `${lock} had the tokens ${both}`;
      }
    }
  },

  *"timestamps follow the wall clock"({ history }) {
    for (const { stampMs, startMs, endMs, ...task } of history.creates) {
      if (stampMs === undefined) continue;
      if (stampMs < startMs - clockToleranceMs || stampMs > endMs + clockToleranceMs) {
        yield `${labelOf(task)} was created ${at(endMs)}, and stamped ${at(stampMs)}`;
      }
    }
  },

  *"no claim idles beside a ready task"(facts) {
    for (const claim of facts.history.emptyClaims) {
      const ready = facts.tasksOf(claim.queue).find(({ creates, deliveries }) => {
        const readyMs = creates.find(isOk)?.endMs ?? Number.POSITIVE_INFINITY;
        const takenMs = Math.min(claim.endMs, ...deliveries.map(({ endMs }) => endMs));
        return takenMs - Math.max(readyMs, claim.startMs) >= idleMs;
      });
      if (ready) yield `a claim ended empty ${at(claim.endMs)}, beside ${labelOf(ready)}`;
    }
  },
} satisfies Record<string, Rule>;

/** The rules that hold once the faults have stopped and the queues have had time to drain. */
const finalRules = {
  *"no acknowledged task is lost"(facts) {
    for (const task of facts.tasks.filter(({ listed }) => listed.length === 0)) {
      if (task.changes.some((change) => isPurge(change) && facts.mayHold(change))) continue;
      const seen = [...task.creates.filter(isOk), ...task.deliveries];
      const kept = seen.find((one) => !facts.mayBeUndone(one));
      if (kept) yield `${labelOf(task)} existed ${at(kept.endMs)}, and is not listed`;
    }
  },

  *"a restore returns to its backup"(facts) {
    for (const task of facts.tasks.filter(({ listed }) => listed.length > 0)) {
      if (task.creates.length > 0 && task.creates.every((create) => facts.isUndone(create))) {
        yield `${labelOf(task)} was created after the backup, and survived the restore`;
      }
    }
  },

  *"a purged task is gone, and a retried one runs again"(facts) {
    for (const task of facts.tasks.filter(({ listed }) => listed.length > 0)) {
      for (const { action, startMs } of task.changes.filter((change) => facts.holds(change))) {
        if (action === "purge") yield `${labelOf(task)} was purged ${at(startMs)}, and is listed`;
        if (action === "retry" && !task.deliveries.some(({ endMs }) => endMs > startMs)) {
          yield `${labelOf(task)} was retried ${at(startMs)}, and did not run again`;
        }
      }
    }
  },

  *"every task finishes as reported to its clients"(facts, listed) {
    for (const { state, ...name } of listed.filter(({ queue }) => queue !== queues.sagas)) {
      const task = facts.task(name);
      const requests = {
        completed: facts.completions(task),
        failed: facts.completions(task, "fail"),
        canceled: task.cancels,
      };
      if (!(state in requests)) yield `${labelOf(task)} is ${state}`;
      const parent = facts.task({ queue: queues.sagas, name: task.name });
      const inherited = state === "canceled" ? parent.cancels : [];
      for (const [end, attempts] of Object.entries(requests)) {
        const isPossible = [...attempts, ...inherited].some((one) => facts.mayHold(one));
        const isCertain = attempts.some(
          (one) => facts.holds(one) && !facts.mayBeRetried(task, one),
        );
        if (state === end && !isPossible) yield `${labelOf(task)} is ${end} without a request`;
        if (state !== end && isCertain) yield `${labelOf(task)} was ${end}, and is ${state}`;
      }
    }
  },

  *"a saga ships or refunds what it has charged"(facts, listed) {
    for (const { state, ...name } of listed.filter(({ queue }) => queue === queues.sagas)) {
      const task = facts.task(name);
      const eventsOf = (step: string) => task.steps.filter((event) => event.step === step);
      const hasRun = (step: string) => eventsOf(step).length > 0;
      const isStored = (step: string) =>
        eventsOf(step).some((event) => event.kind === "returned" && !facts.mayBeForgotten(event));
      const isCanceled = task.cancels.some((cancel) => facts.mayHold(cancel));
      const isRight =
        state === "completed"
          ? hasRun("ship") && !isStored("refund")
          : state === "canceled" && isCanceled && (hasRun("refund") || !isStored("charge"));
      // If a restore loses the cancel, a surviving worker still stores its refund, and the task fails.
      const hasLostCancel = task.cancels.some((cancel) => facts.mayBeUndone(cancel));
      const isStopped =
        state === "failed" && hasLostCancel && hasRun("refund") && !isStored("ship");
      if (!(isRight || isStopped) || (isStored("ship") && isStored("refund"))) {
        const steps = new Set(task.steps.map(({ step }) => step));
        yield `${labelOf(task)} is ${state} after the steps ${[...steps].join(", ")}`;
      }
    }
  },

  *"a batch counts its tasks, and has its follow-up tasks"(facts, listed) {
    const { batches } = facts.history;
    const members = groupBy(facts.tasksOf(queues.batched), batchOf);
    for (const [id, tasks] of members) {
      const isKept = tasks.some(({ creates }) => creates.some((create) => facts.holds(create)));
      if (isKept && !batches.some((batch) => batch.id === id)) yield `${id} is lost`;
    }
    for (const { id, state, total, startMs } of batches) {
      const count = (start: string) => listed.filter(({ name }) => name.startsWith(start)).length;
      const [successes, finishes] = [count(`${id}.success`), count(`${id}.finish`)];
      const size = count(`${id}.`) - successes - finishes;
      if (total !== size) yield `${id} counts ${total} of its ${size} tasks`;
      if (finishes !== 1 || successes !== Number(state === "completed")) {
        yield `${id} is ${state}, with ${successes} onSuccess and ${finishes} onFinish`;
      }
      // Only a restore can fail a batch whose tasks all complete.
      const isRestored = facts.history.restores.some(({ backup }) => startMs < backup.endMs);
      if (state !== "completed" && !(state === "failed" && isRestored)) yield `${id} is ${state}`;
    }
  },

  *"the list agrees with reads by id"(_facts, listed) {
    for (const [id, same] of groupBy(listed, (task) => task.id)) {
      if (same.length > 1) yield `${id} is listed as ${same.map(labelOf).join(" and ")}`;
    }
    for (const { read, ...task } of listed) {
      if (read && labelOf(read) === labelOf(task) && read.state === task.state) continue;
      yield `${JSON.stringify(task)} is read as ${JSON.stringify(read)}`;
    }
  },

  *"a schedule has a task for every time, and resumes"(facts, listed) {
    const { originMs, healedMs } = facts.history;
    const names = new Set(listed.map(({ name }) => name));
    for (const schedule of schedules) {
      const times = [...names].filter((name) => name.startsWith(`${schedule}@`)).map(runTime);
      const last = Math.max(...times);
      if (last < originMs + healedMs) yield `${schedule} has no task after the faults`;
      const gap = times.find((ms) => ms < last && !names.has(runName(schedule, ms + 1000)));
      if (gap !== undefined) yield `${runName(schedule, gap + 1000)} is missing`;
    }
  },

  *"a task and its copy exist together"(facts) {
    for (const { name } of [...facts.tasksOf(queues.originals), ...facts.tasksOf(queues.copies)]) {
      const count = (queue: string) => facts.task({ queue, name }).listed.length;
      const [originals, copies] = [count(queues.originals), count(queues.copies)];
      if (originals !== copies) yield `${name} has ${originals} originals and ${copies} copies`;
    }
  },

  *"every completion calls its webhook"(facts, listed) {
    for (const task of listed) {
      if (task.queue !== queues.originals || task.state !== "completed") continue;
      if (!facts.hasWebhookCall(task)) yield `${labelOf(task)} has no call since its last attempt`;
    }
  },

  *"every lock is held again"({ history }) {
    for (const lock of [locks.election, ...locks.resources]) {
      if (!history.terms.some((term) => term.lock === lock && term.endMs > history.healedMs)) {
        yield `${lock} has no holder after the faults`;
      }
    }
  },
} satisfies Record<string, FinalRule>;

export function checkHistory(history: History): Violation[] {
  const facts = new Facts(history);
  const { listed } = history;
  const all: Record<string, FinalRule> = { ...rules, ...(listed && finalRules) };
  return Object.entries(all).flatMap(([rule, check]) =>
    [...new Set(check(facts, listed ?? []))].map((text) => ({ rule, text }) as Violation),
  );
}
