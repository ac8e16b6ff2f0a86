/** batches.md: a set of tasks of any size, with counts and follow-up tasks. */
import { matches } from "../protocol.ts";
import { cancel, isRetriable, rerun } from "./admin.ts";
import { type Call, Difference, type Expected, type Feature, type Model } from "./model.ts";
import {
  finalStates,
  isUnfinished,
  type State,
  type Task,
  type TaskFields,
  toMs,
  unfinishedStates,
} from "./task.ts";

interface Definition {
  readonly id: string;
  readonly onSuccess?: TaskFields;
  readonly onFinish?: TaskFields;
  readonly retentionSeconds?: number;
  readonly closeWithinSeconds?: number;
}

interface Shown {
  readonly id: string;
  readonly finishedAt?: string;
  readonly onSuccessTaskId?: string;
  readonly onFinishTaskId?: string;
}

/** How long the product may take to notice that a batch has finished, in ms. */
const noticeMs = 100;

/** How long a batch may outlast a follow-up task that has extended its retention, in ms. */
const extensionMs = 3_600_000;

const listRoute = "GET /batches";

class Batch {
  /** The state in which each task counts. A task that is purged after it completed still has. */
  readonly members = new Map<Task, State>();
  state: "open" | "closed" | "completed" | "failed" | "canceled" | "deleted" = "open";
  finishedAt: number | null = null;
  private readonly model: Model;
  private readonly definition: Definition;
  private readonly createdAt: number;
  /** Since when the batch is no longer open, and has no unfinished task. */
  private idleSince: number | null = null;
  private readonly followUps: { onSuccess?: Task; onFinish?: Task } = {};
  /** When its follow-up tasks were first seen to have finished; null while one has not. */
  private followedAt: number | null = 0;

  constructor(model: Model, definition: Definition) {
    this.model = model;
    this.definition = definition;
    this.createdAt = model.now;
  }

  /** The tasks that still exist. */
  get tasks(): Task[] {
    return [...this.members.keys()].filter(({ state }) => state !== "deleted");
  }

  /** The follow-up tasks that have yet to be created. */
  get futureTasks(): TaskFields[] {
    const left = (["onSuccess", "onFinish"] as const).filter((when) => !this.followUps[when]);
    return this.state === "deleted" ? [] : left.flatMap((when) => this.definition[when] ?? []);
  }

  /** How the product shows the batch at the end of this step. */
  get shown(): Shown | undefined {
    const { batches = [] } = (this.model.watched.get(listRoute) ?? {}) as { batches?: Shown[] };
    return batches.find(({ id }) => id === this.definition.id);
  }

  become(state: "closed" | "canceled"): void {
    this.state = state;
    this.finishedAt = null;
    if (state === "canceled") for (const task of this.tasks) cancel(this.model, task);
  }

  /** A task that blocks its ordered key outlives the batch. */
  delete(): void {
    const { model } = this;
    this.state = "deleted";
    for (const task of this.tasks) {
      if (!model.rules.some((one) => one.keeps?.(task)))
        model.move(task, "retentionEnd", "deleted");
    }
  }

  update(): void {
    const { model, state, finishedAt } = this;
    const { closeWithinSeconds = 7 * 86_400, retentionSeconds = 86_400 } = this.definition;
    if (state === "deleted") return;
    const isFollowed = !Object.values(this.followUps).some(isUnfinished);
    this.followedAt = isFollowed ? (this.followedAt ?? model.now) : null;
    if (finishedAt !== null && this.isExpired(finishedAt + toMs(retentionSeconds))) this.delete();
    if (state === "open" && model.isDue(this.createdAt + toMs(closeWithinSeconds))) {
      this.become("canceled");
    }
    const isIdle = this.state !== "open" && finishedAt === null && !this.tasks.some(isUnfinished);
    this.idleSince = isIdle ? (this.idleSince ?? model.now) : null;
    if (this.idleSince === null) return;
    if (this.shown?.finishedAt || model.isDue(this.idleSince + noticeMs)) this.finish();
  }

  private isExpired(retainedUntil: number): boolean {
    const { model, followedAt } = this;
    if (followedAt === null || !model.isDue(retainedUntil)) return false;
    return followedAt < retainedUntil || !this.shown || model.isDue(followedAt + extensionMs);
  }

  private finish(): void {
    const isComplete = [...this.members.values()].every((state) => state === "completed");
    this.finishedAt = this.model.now;
    this.idleSince = null;
    if (this.state === "closed") this.state = isComplete ? "completed" : "failed";
    if (this.state === "completed") this.followUp("onSuccess");
    this.followUp("onFinish");
    if (Object.values(this.followUps).some(isUnfinished)) this.followedAt = null;
  }

  private followUp(when: "onSuccess" | "onFinish"): void {
    const { model } = this;
    const fields = this.definition[when];
    if (!fields) return;
    const due = model.now + toMs(fields.delaySeconds);
    const id = this.shown?.[`${when}TaskId`];
    const name = fields.payload;
    this.followUps[when] ??= model.create({ name, origin: "batch", fields, due, id });
  }

  /** @throws Difference */
  check(): void {
    const { members, followUps, shown, state } = this;
    const count = (one: string) => [...members.values()].filter((other) => other === one).length;
    const counts = [...unfinishedStates, ...finalStates].map((one) => [one, count(one)]);
    const expected = {
      state,
      pending: undefined,
      total: members.size,
      counts: { ...Object.fromEntries(counts), purged: count("deleted") },
      onSuccessTaskId: followUps.onSuccess?.id,
      onFinishTaskId: followUps.onFinish?.id,
    };
    if (state === "deleted" ? !shown : matches(shown, expected)) return;
    const detail = `expected ${JSON.stringify(expected)}, got ${JSON.stringify(shown)}`;
    throw new Difference("batch", detail);
  }
}

interface Listed {
  readonly results?: readonly { readonly taskId: string }[];
}

type Route = (batch: Batch, model: Model, response: Listed) => Expected | undefined;

const routesOfBatch: Readonly<Record<string, Route>> = {
  "POST /batches/:id/close"(batch) {
    if (batch.state === "canceled") return { code: "batch_closed" };
    if (batch.state === "open") batch.become("closed");
    return undefined;
  },
  "POST /batches/:id/cancel"(batch) {
    if (batch.state === "completed") return { code: "already_settled" };
    if (batch.state !== "canceled" || batch.finishedAt === null) batch.become("canceled");
    return { state: "canceled" };
  },
  "POST /batches/:id/retry"(batch, model) {
    if (batch.state !== "completed" && batch.state !== "open") batch.become("closed");
    rerun(model, batch.tasks.filter(isRetriable));
    return undefined;
  },
  "DELETE /batches/:id"(batch) {
    if (batch.finishedAt === null) return { code: "precondition_failed" };
    batch.delete();
    return { deleted: true };
  },
  "GET /batches/:id/results"({ tasks }, _model, { results = [] }) {
    // batches.md defines no order. It is that of creation, unless a key may have been ordered. Within
    // one request, generated ids come first, in their order, and then those of idempotency keys.
    const hasKeys = tasks.some(({ fields }) => fields.fairnessKey !== undefined);
    const indexOf = ({ id }: Task) => results.findIndex((one) => one.taskId === id);
    const rankOf = (task: Task) => (task.fields.idempotencyKey === undefined ? -1 : indexOf(task));
    const byCreation = (a: Task, b: Task) =>
      a.createdAt - b.createdAt || rankOf(a) - rankOf(b) || (a.id < b.id ? -1 : 1);
    const compare = hasKeys ? (a: Task, b: Task) => indexOf(a) - indexOf(b) : byCreation;
    tasks.sort((a, b) => a.shard - b.shard || compare(a, b));
    return { results: tasks.map(({ id, state, result }) => ({ taskId: id, state, result })) };
  },
};

export const batches: Feature = (model) => {
  const all = new Map<string, Batch>();

  function find(id: string | undefined): Batch | undefined {
    const batch = all.get(id ?? "");
    return batch?.state === "deleted" ? undefined : batch;
  }

  const routes = Object.entries(routesOfBatch).map(([route, act]) => [
    route,
    ({ params: { id }, response }: Call<object, Listed>) => {
      const batch = find(id);
      return batch ? (act(batch, model, response) ?? { id }) : { code: "not_found" };
    },
  ]);

  return {
    routes: {
      ...Object.fromEntries(routes),
      "POST /batches"({ body }: Call<Definition>) {
        const { id, onSuccess, onFinish } = body;
        const followUps = [onSuccess ?? [], onFinish ?? []].flat();
        if (followUps.some((one) => model.needsHomeShard(one))) return { code: "invalid_argument" };
        if (find(id)) return { id, duplicate: true };
        if (all.get(id)?.tasks.length) return { code: "overloaded" };
        const code = followUps.map((fields) => model.rejection(fields)).find(Boolean);
        if (code) return { code };
        all.set(id, new Batch(model, body));
        return { id, state: "open", total: 0 };
      },
    },

    futureTasks: () => [...all.values()].flatMap(({ futureTasks }) => futureTasks),

    watches: () => (all.size > 0 ? [[listRoute, { route: listRoute }]] : []),

    rejects({ batchId }) {
      if (batchId === undefined) return undefined;
      const state = find(batchId)?.state;
      if (state === undefined) return "not_found";
      return state === "open" ? undefined : "batch_closed";
    },

    moved(task, from, cause) {
      const batch = task.origin === "client" ? find(task.fields.batchId) : undefined;
      if (from !== "completed" || task.state !== "deleted") batch?.members.set(task, task.state);
      if (cause !== "retry" || !batch || batch.finishedAt === null) return;
      if (batch.state === "canceled") batch.finishedAt = null;
      else batch.become("closed");
    },

    keeps: (task) => find(task.fields.batchId)?.members.has(task) ?? false,

    update() {
      for (const batch of all.values()) batch.update();
    },

    check() {
      for (const batch of all.values()) batch.check();
    },
  };
};
