/** The chaos test's checker rejects bad histories, and accepts those that only look bad. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { checkHistory, type Violation } from "../integration/chaos/check.ts";
import {
  type Change,
  type Create,
  emptyHistory,
  locks,
  type Settle,
  type StepEvent,
  schedules,
} from "../integration/chaos/history.ts";
import { faultKinds, planFaults } from "../integration/chaos/plan.ts";

/** Builds a history without violations, in which a request takes 10 ms. Tasks are `queue/name`. */
class Builder {
  readonly history = { ...emptyHistory(0), healedMs: 90_000 };

  constructor() {
    for (const name of schedules) this.done(`scheduled/${name}@90000`, 90_000);
    for (const lock of [locks.election, ...locks.resources]) this.term(lock, 50, 90_000, 99_000);
  }

  create(task: string, startMs: number, more: Partial<Create> = {}): this {
    const request = { startMs, endMs: startMs + 10, outcome: "ok" } as const;
    this.history.creates.push({ ...nameOf(task), ...request, ...more });
    return this;
  }

  /** A claim whose token is its start time, unless it is given. */
  claim(task: string, startMs: number, token = startMs, id = task): this {
    const span = { startMs, endMs: startMs + 10 };
    this.history.deliveries.push({ ...nameOf(task), ...span, id, token, settles: [] });
    return this;
  }

  /** Settles the last claim. */
  settle(startMs: number, more: Partial<Settle> = {}): this {
    const request = { action: "complete", outcome: "ok", startMs, endMs: startMs + 10 } as const;
    this.history.deliveries.at(-1)?.settles.push({ ...request, ...more });
    return this;
  }

  cancel(task: string, startMs: number): this {
    this.history.cancels.push({ ...nameOf(task), startMs, endMs: startMs + 10, outcome: "ok" });
    return this;
  }

  change(
    task: string,
    action: Change["action"],
    startMs: number,
    more: Partial<Change> = {},
  ): this {
    const request = { action, startMs, endMs: startMs + 10, outcome: "ok" } as const;
    this.history.changes.push({ ...nameOf(task), ...request, ...more });
    return this;
  }

  /** Gives the last claim a version of the payload. */
  version(version: number): this {
    Object.assign(this.history.deliveries.at(-1) ?? {}, { version });
    return this;
  }

  /** An event of `sagas/a`, whose handler started 10 ms earlier. */
  step(kind: StepEvent["kind"], step: string, token: number, endMs: number): this {
    const span = { startMs: endMs - 10, endMs };
    this.history.steps.push({ ...nameOf("sagas/a"), ...span, kind, step, token });
    return this;
  }

  /** The batch `b`, with one task that completes at 200 ms, and follow-up tasks at `followMs`. */
  batch(state: string, total: number, followUps: readonly string[], followMs = 300): this {
    this.history.batches.push({ id: "b", state, total, startMs: 0 });
    for (const name of followUps) this.done(`followUps/b.${name}`, followMs);
    return this.create("batched/b.0", 0).done("batched/b.0", 100);
  }

  list(task: string, state = "completed", readAs = task): this {
    const read = { ...nameOf(readAs), id: task, state };
    this.history.listed = [...(this.history.listed ?? []), { ...read, ...nameOf(task), read }];
    return this;
  }

  /** A task that is claimed, completed 100 ms later, and listed. */
  done(task: string, startMs: number): this {
    return this.claim(task, startMs)
      .settle(startMs + 100)
      .list(task);
  }

  /** A backup from 10 s to 11 s, which is restored at 20 s. */
  restore(): this {
    this.history.restores.push({ backup: { startMs: 10_000, endMs: 11_000 }, atMs: 20_000 });
    return this;
  }

  term(lock: string, token: number, startMs: number, endMs: number): this {
    this.history.terms.push({ lock, token, startMs, endMs });
    return this;
  }

  /** Tasks of the limited queue that start `gapMs` apart, and each run for 100 ms. */
  limited(count: number, gapMs: number, keyOf = (n: number) => `k${n}`): this {
    for (let n = 0; n < count; n++) {
      this.create(`limited/${n}`, 0, { key: keyOf(n) }).done(`limited/${n}`, 100 + n * gapMs);
    }
    return this;
  }

  /** An original and its copy, with a webhook call if `callMs` is given. */
  original(callMs?: number): this {
    if (callMs !== undefined) this.history.webhooks.push({ id: "originals/a", atMs: callMs });
    return this.done("originals/a", 100).done("copies/a", 100);
  }
}

function nameOf(task: string) {
  const [queue = "", name = ""] = task.split("/");
  return { queue, name };
}

type Situations = Readonly<Record<string, (builder: Builder) => unknown>>;
const a = "plain/a";
const emptyClaim = { queue: "quiet", startMs: 0, endMs: 20_000 };

const bad: Readonly<Record<Violation["rule"], Situations>> = {
  "no unexpected error": { "a crash": (h) => h.history.errors.push("n1 exited with 70") },
  "a rejected create has no effect": {
    "its task exists": (h) => h.create(a, 0, { outcome: "rejected" }).done(a, 100),
  },
  "a task is created once": {
    "two ids": (h) => h.create(a, 0, { id: "other" }).done(a, 100),
  },
  "a task has one lease at a time": {
    "a claim long before the expiry": (h) => h.claim(a, 0).done(a, 1_000),
    "a settle that is accepted after the next claim": (h) =>
      h.claim(a, 0).settle(9_000, { action: "nack" }).done(a, 5_000),
  },
  "lease tokens rise": {
    "a lower token after a restore": (h) =>
      h
        .restore()
        .claim(a, 15_000)
        .claim(a, 21_000, 7)
        .settle(21_100, { outcome: "unknown" })
        .list(a),
  },
  "a finished task is not delivered": {
    "after its completion": (h) => h.claim(a, 0).settle(100).done(a, 200),
    "after its purge": (h) => h.change(a, "purge", 0).claim(a, 100),
    "twice after one retry": (h) =>
      h.claim(a, 0).settle(100).change(a, "retry", 200).claim(a, 300).settle(400).done(a, 500),
    "completed before the backup": (h) => h.restore().claim(a, 0).settle(100).done(a, 21_000),
    "after its cancel": (h) => h.cancel(a, 0).claim(a, 100).list(a, "canceled"),
  },
  "no task starts early": {
    "a delayed task": (h) => h.create(a, 0, { delayMs: 3_000 }).done(a, 100),
    "a scheduled task": (h) => h.done("scheduled/tick@600000", 100),
  },
  "a task starts after its predecessors": {
    "while one is running": (h) =>
      h
        .create("plain/b", 0, { after: ["a"] })
        .done(a, 100)
        .done("plain/b", 150),
    "after a restore has undone the completion": (h) => {
      h.restore()
        .create(a, 0)
        .create("plain/b", 0, { after: ["a"] });
      h.claim(a, 12_000).settle(12_100).done("plain/b", 21_000).done(a, 22_000);
    },
  },
  "concurrency limits hold": {
    "for the queue": (h) => h.limited(4, 1),
    "for a key": (h) => h.limited(2, 1, () => "same"),
  },
  "the rate limit holds": { "nine starts in a second": (h) => h.limited(9, 100) },
  "a unique key has one unfinished task": {
    "two at once": (h) => {
      h.create("unique/a", 0, { key: "k" }).create("unique/b", 50, { key: "k" });
      h.done("unique/a", 100).done("unique/b", 300);
    },
  },
  "a lock has one holder, and its tokens rise": {
    "overlapping terms": (h) => h.term("leader", 1, 0, 200).term("leader", 2, 100, 300),
    "a lower token after a restore": (h) => h.restore().term("leader", 51, 15_000, 16_000),
  },
  "timestamps follow the wall clock": {
    "an hour ahead": (h) => h.create(a, 0, { stampMs: 3_600_000 }).done(a, 100),
  },
  "no claim idles beside a ready task": {
    "a lost wake-up": (h) =>
      h.create("quiet/a", 0).done("quiet/a", 21_000).history.emptyClaims.push(emptyClaim),
  },
  "a task has the payload of its last edit": {
    "the original after an edit": (h) => h.change(a, "edit", 0, { version: 1 }).claim(a, 100),
    "an overwritten edit": (h) => {
      h.change(a, "edit", 0, { version: 1 }).change(a, "edit", 50, { version: 2 });
      h.claim(a, 100).version(1);
    },
    "a rejected edit": (h) =>
      h.change(a, "edit", 0, { version: 1, outcome: "rejected" }).claim(a, 100).version(1),
  },
  "a stored step keeps its result, and does not run again": {
    "another result": (h) => h.step("returned", "charge", 2, 50).step("returned", "charge", 1, 90),
    "a run under a later lease": (h) =>
      h.restore().step("returned", "charge", 1, 50).step("ran", "charge", 2, 21_000),
  },
  "a follow-up task starts after all tasks of its batch": {
    "while one runs": (h) => h.batch("completed", 1, ["success", "finish"], 150),
  },
  "a purged task is gone, and a retried one runs again": {
    "listed after its purge": (h) => h.done(a, 0).change(a, "purge", 200),
    "a retry without effect": (h) => h.done(a, 0).change(a, "retry", 200),
  },
  "a saga ships or refunds what it has charged": {
    both: (h) => {
      h.step("returned", "ship", 1, 50).step("returned", "refund", 1, 60);
      h.cancel("sagas/a", 40).list("sagas/a", "canceled");
    },
    neither: (h) =>
      h.step("returned", "charge", 1, 50).cancel("sagas/a", 60).list("sagas/a", "canceled"),
    "still waiting": (h) => h.list("sagas/a", "waiting"),
    "failed after a cancel that the backup has": (h) =>
      h.restore().cancel("sagas/a", 60).step("ran", "refund", 1, 90).list("sagas/a", "failed"),
    "failed after a refund and a shipment": (h) => {
      h.restore().cancel("sagas/a", 12_000).step("ran", "refund", 1, 13_000);
      h.step("returned", "ship", 2, 21_000).list("sagas/a", "failed");
    },
    "failed without a refund": (h) =>
      h.restore().cancel("sagas/a", 12_000).list("sagas/a", "failed"),
  },
  "a batch counts its tasks, and has its follow-up tasks": {
    "a wrong total": (h) => h.batch("completed", 2, ["success", "finish"]),
    "no onSuccess": (h) => h.batch("completed", 1, ["finish"]),
    "failed without a restore": (h) => h.batch("failed", 1, ["finish"]),
    lost: (h) => h.batch("completed", 1, []).history.batches.pop(),
  },
  "no acknowledged task is lost": {
    "after a rejected purge": (h) => h.create(a, 0).change(a, "purge", 50, { outcome: "rejected" }),
    "without a restore": (h) => h.create(a, 15_000),
    "acknowledged before the backup": (h) => h.restore().create(a, 9_000),
    "acknowledged after the restore": (h) => h.restore().create(a, 20_001),
    "only seen by a worker": (h) => h.create(a, 0, { outcome: "unknown" }).claim(a, 100),
  },
  "a restore returns to its backup": {
    "a later task survives": (h) => h.restore().create(a, 12_000).done(a, 21_000),
  },
  "every task finishes as reported to its clients": {
    "still ready": (h) => h.list(a, "ready"),
    "completed by a rejected request": (h) =>
      h.claim(a, 0).settle(100, { outcome: "rejected" }).list(a),
    "both canceled and completed": (h) => h.done(a, 0).cancel(a, 50),
  },
  "the list agrees with reads by id": {
    "another task under its id": (h) => h.claim(a, 0).settle(100).list(a, "completed", "plain/b"),
    "listed twice": (h) => h.done(a, 0).list(a),
  },
  "a schedule has a task for every time, and resumes": {
    "a gap": (h) => h.done("scheduled/tick@88000", 88_000),
    "silence after the faults": (h) => Object.assign(h.history, { healedMs: 95_000 }),
  },
  "a task and its copy exist together": { "a copy alone": (h) => h.done("copies/a", 0) },
  "every completion calls its webhook": {
    "no call": (h) => h.original(),
    "only a call for an earlier attempt": (h) => h.original(50),
  },
  "every lock is held again": { "a resource without an owner": (h) => h.history.terms.pop() },
};

const good: Situations = {
  "an unknown create that took effect, and one that did not": (h) =>
    h
      .create(a, 0, { outcome: "unknown" })
      .done(a, 100)
      .create("plain/b", 0, { outcome: "unknown" }),
  "a claim after a lease expired, and a late settle": (h) =>
    h.claim(a, 0).settle(9_000, { outcome: "rejected" }).done(a, 4_000),
  "a claim's response that is overtaken by the next one": (h) => {
    h.done(a, 5_000).claim(a, 0);
    Object.assign(h.history.deliveries.at(-1) ?? {}, { endMs: 9_000 });
  },
  "tasks during and after the backup that are lost": (h) =>
    h.restore().create(a, 10_500).create("plain/b", 15_000),
  "a task during the backup that is kept": (h) => h.restore().create(a, 10_500).done(a, 21_000),
  "a task that runs again after a restore": (h) =>
    h.restore().create(a, 0).claim(a, 12_000).settle(12_100).done(a, 21_000),
  "a lease that a restore releases": (h) =>
    h.restore().create(a, 0).claim(a, 19_900).done(a, 20_100),
  "a unique key that a restore releases": (h) => {
    h.restore().create("unique/a", 12_000, { key: "k" });
    h.create("unique/b", 21_000, { key: "k" }).done("unique/b", 21_100);
  },
  "a failed task that is retried": (h) =>
    h.claim(a, 0).settle(100, { action: "fail" }).change(a, "retry", 200).done(a, 300),
  "an edit without a response that overtakes a later one, and a purge": (h) => {
    h.change(a, "edit", 0, { version: 1, outcome: "unknown" }).change(a, "edit", 50, {
      version: 2,
    });
    h.claim(a, 100).version(1).change(a, "purge", 200);
  },
  "a step that runs again after a restore": (h) => {
    h.restore().step("returned", "ship", 1, 12_000).step("ran", "ship", 2, 21_000);
    h.list("sagas/a");
  },
  "a refunded saga that fails, because a restore has lost its cancel": (h) =>
    h
      .restore()
      .cancel("sagas/a", 12_000)
      .step("ran", "refund", 1, 13_000)
      .list("sagas/a", "failed"),
  "a batch that a restore fails": (h) => h.restore().batch("failed", 1, ["finish"]),
  "limits that are used in full": (h) => h.limited(8, 35),
  "a task that another claim takes": (h) =>
    h.create("quiet/a", 0).done("quiet/a", 100).history.emptyClaims.push(emptyClaim),
  "an original with its copy and its call": (h) => h.original(300),
};

function brokenRules(build: (builder: Builder) => unknown): string[] {
  const builder = new Builder();
  build(builder);
  return [...new Set(checkHistory(builder.history).map(({ rule }) => rule))];
}

describe("the chaos checker", () => {
  for (const [rule, situations] of Object.entries(bad)) {
    for (const [name, build] of Object.entries(situations)) {
      test(`reports "${rule}": ${name}`, () => assert.ok(brokenRules(build).includes(rule)));
    }
  }
  for (const [name, build] of Object.entries(good)) {
    test(`accepts ${name}`, () => assert.deepEqual(brokenRules(build), []));
  }
});

test("every chaos plan has every kind of fault, a rolling restart, and a backup before its restores", () => {
  for (let seed = 1; seed <= 50; seed++) {
    const plan = planFaults(seed, seed % 2 === 0 ? 30 : 60);
    const faults = plan.flatMap((step) => (step.kind === "faults" ? step.faults : []));
    assert.deepEqual(new Set(faults.map(({ kind }) => kind)), new Set(faultKinds), `seed ${seed}`);
    const operations = plan.map(({ kind }) => kind).filter((kind) => kind !== "faults");
    assert.match(operations.join(" "), /^(restart ){3}backup( restore){1,2}$/, `seed ${seed}`);
  }
});
