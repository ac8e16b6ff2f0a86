/** limits.md: named limits on concurrency and rate, overall and for each key. */
import { type Call, type Feature, type Hold, type Model, mayWait, mustWait } from "./model.ts";
import { Overrides } from "./overrides.ts";
import { type LimitRule, RateWindow } from "./rates.ts";
import { running } from "./running.ts";
import type { Lease, Task } from "./task.ts";

interface LimitFields extends LimitRule {
  readonly keyConcurrency?: number;
  readonly keyRate?: number;
  readonly keyPeriodSeconds?: number;
  readonly keyBurst?: number;
}

/** How long permits may take to reach a shard. A claim that has ended keeps them for a second. */
const allocationMs = 1500;

const costOf = ({ fields }: Task) => fields.cost ?? 1;

class Limit {
  fields: LimitFields = {};
  /** The step in which a rate was last added. The shards have none of its permits yet. */
  rateAddedIn = -1;
  readonly overrides = new Map<string, Overrides>();
  /** By key: where and when its last task has started. */
  readonly lastStarts = new Map<string | undefined, { queue: string; step: number }>();
  private readonly model: Model;
  private readonly name: string;
  /** By key; `undefined` for the overall rate. */
  private readonly windows = new Map<string | undefined, RateWindow>();

  constructor(model: Model, name: string) {
    this.model = model;
    this.name = name;
  }

  covers({ queue }: Task): boolean {
    return this.model.settings(queue).limits?.includes(this.name) ?? false;
  }

  private ruleOf(key: string | undefined): LimitRule {
    if (key === undefined) return this.fields;
    const { keyConcurrency, keyRate, keyPeriodSeconds, keyBurst } = this.fields;
    const rule = {
      concurrency: keyConcurrency,
      rate: keyRate,
      periodSeconds: keyPeriodSeconds,
      burst: keyBurst,
    };
    return this.overrides.get(key)?.applyTo(rule) ?? rule;
  }

  private windowOf(key: string | undefined): RateWindow {
    const window = this.windows.get(key) ?? new RateWindow(this.model);
    this.windows.set(key, window);
    window.setRule(this.ruleOf(key));
    return window;
  }

  /** The queues share a key's permits by priority, and then in round robin. */
  isKeyDueElsewhere(task: Task): boolean {
    const { fairnessKey: key } = task.fields;
    const { concurrency, rate } = this.ruleOf(key);
    if (key === undefined || (concurrency ?? rate) === undefined) return false;
    const last = this.lastStarts.get(key);
    const hasPassed = ({ queue }: Task) => last?.queue === queue && last.step > task.step;
    return this.model.tasks.some(
      (other) =>
        other.state === "ready" &&
        other.queue !== task.queue &&
        other.fields.fairnessKey === key &&
        this.covers(other) &&
        (other.priority > task.priority || (other.priority === task.priority && !hasPassed(other))),
    );
  }

  /** Returns whether both tasks need a permit of the limit as a whole, or of the same key. */
  isSharedBy(a: Task, b: Task): boolean {
    const { fairnessKey: key } = a.fields;
    const rules = [this.fields, ...(key === b.fields.fairnessKey ? [this.ruleOf(key)] : [])];
    return this.covers(b) && rules.some((rule) => (rule.concurrency ?? rule.rate) !== undefined);
  }

  windowsOf({ fields: { fairnessKey: key } }: Task): RateWindow[] {
    return [...new Set([undefined, key])].map((one) => this.windowOf(one));
  }

  /** Lets the windows notice a rule that has changed, at the time at which it does. */
  update(): void {
    for (const key of this.windows.keys()) this.windowOf(key);
  }

  holds(task: Task): Hold[] {
    const { model } = this;
    return [...new Set([undefined, task.fields.fairnessKey])].flatMap((key) => {
      const what = key === undefined ? `limit ${this.name}` : `key ${key} of limit ${this.name}`;
      const shares = (other: Task) =>
        this.covers(other) && (key ?? other.fields.fairnessKey) === other.fields.fairnessKey;
      const { concurrency = Number.POSITIVE_INFINITY } = this.ruleOf(key);
      const count = running(model, shares).length;
      if (count >= concurrency) return mustWait(`${what} has ${count} running`);
      const isNew = model.shards > 1 && this.rateAddedIn === model.step;
      const rivals = model.tasks.filter((other) => other.state === "ready" && shares(other));
      const cost = task.isResumed ? 0 : costOf(task);
      const hold = this.windowOf(key).hold(what, cost, Math.max(...rivals.map(costOf)));
      return hold ?? (isNew ? mayWait(`${what} has a new rate`) : []);
    });
  }
}

export const limits: Feature = (model) => {
  const all = new Map<string, Limit>();

  const limitsOf = (task: Task) => [...all.values()].filter((limit) => limit.covers(task));
  const latest = (task: Task) => task.leases.at(-1) as Lease;

  function change({ params }: Call, act: (limit: Limit) => void) {
    const limit = all.get(params.name);
    if (!limit) return { code: "not_found" };
    act(limit);
    return {};
  }

  return {
    routes: {
      "PUT /limits/:name"(call: Call<LimitFields>) {
        const { name } = call.params;
        all.set(name, all.get(name) ?? new Limit(model, name));
        return change(call, (limit) => {
          if (call.body.rate && !limit.fields.rate) limit.rateAddedIn = model.step;
          limit.fields = call.body;
        });
      },
      "DELETE /limits/:name": (call: Call) => change(call, () => all.delete(call.params.name)),
      "GET /limits/:name"({ params }: Call) {
        const limit = all.get(params.name);
        if (!limit) return { code: "not_found" };
        return { ...limit.fields, running: running(model, (task) => limit.covers(task)).length };
      },
      "PUT /limits/:name/keys/:fairnessKey": (call: Call<LimitRule>) =>
        change(call, ({ overrides }) => {
          const own = overrides.get(call.params.fairnessKey) ?? new Overrides(model);
          overrides.set(call.params.fairnessKey, own);
          own.add(call.body);
        }),
      "DELETE /limits/:name/keys/:fairnessKey": (call: Call) =>
        change(call, ({ overrides }) => overrides.delete(call.params.fairnessKey)),
    },

    moved(task, _from, cause) {
      if (cause !== "claim") return;
      for (const { lastStarts } of limitsOf(task))
        lastStarts.set(task.fields.fairnessKey, { queue: task.queue, step: model.step });
      if (task.isResumed) return;
      const windows = limitsOf(task).flatMap((limit) => limit.windowsOf(task));
      for (const window of windows) window.use(latest(task), costOf(task));
    },

    costReported(task, cost) {
      if (task.isResumed && cost < costOf(task)) return;
      const windows = limitsOf(task).flatMap((limit) => limit.windowsOf(task));
      for (const window of windows) window.correct(latest(task), costOf(task), cost);
    },

    update() {
      for (const limit of all.values()) limit.update();
    },

    holds(task) {
      const holds = limitsOf(task).flatMap((limit) => limit.holds(task));
      return holds.find(({ isCertain }) => isCertain) ?? holds[0];
    },

    hasRate: (task) =>
      limitsOf(task).some((limit) => limit.windowsOf(task).some(({ hasRate }) => hasRate)),

    sharePermits: (a, b) => limitsOf(a).some((limit) => limit.isSharedBy(a, b)),

    isKeyDueElsewhere: (task) => limitsOf(task).some((limit) => limit.isKeyDueElsewhere(task)),

    startDelay: (task) => (model.shards > 1 && limitsOf(task).length > 0 ? allocationMs : 0),
  };
};
