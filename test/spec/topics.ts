/** The steps, task fields and settings that the generator draws for each feature. */
import type { Generator, Topic } from "./generator.ts";
import { isRetriable } from "./model/admin.ts";
import {
  isEnding,
  isFinished,
  isQueued,
  isUnfinished,
  type Task,
  type TaskFields,
} from "./model/task.ts";
import { hasFailed, stepsOf, type TaskStep } from "./model/task-steps.ts";
import { type ApiRequest, timeText } from "./protocol.ts";
import { claimRoute, type Step } from "./steps.ts";

function request(route: string, params: Record<string, string> = {}, body: object = {}): Step {
  return { kind: "request", route, params, body };
}

const onQueue = (g: Generator, route: string, body = {}) =>
  request(route, { queue: g.queue() }, body);

const isLeased = ({ state }: Task) => state === "leased";

function claim(g: Generator, waitSeconds?: number): Step {
  const queues = g.maybe(0.85, [g.queue()], [g.queue()], [...new Set([g.queue(), g.queue()])]);
  const [count, leaseSeconds] = [g.pick(1, 1, 1, 2, 5), g.maybe(0.3, 1, 2, 60)];
  const workerId = g.pick("w1", "w2");
  return request(claimRoute, {}, { queues, count, waitSeconds, leaseSeconds, workerId });
}

/** A worker's request about a lease, which now and then has ended already. */
function settle(g: Generator, action: string, body: object = {}): Step | null {
  const isLate = g.random.chance(0.12);
  const task = g.task(isLate ? ({ leases }) => leases.length > 0 : isLeased);
  const leaseToken = isLate && task && isLeased(task) ? "previous" : "latest";
  if (!task || task.leases.length < (leaseToken === "latest" ? 1 : 2)) return null;
  return request(`POST /tasks/:id/${action}`, { id: task.name }, { leaseToken, ...body });
}

function change(g: Generator, action: string, fits: (task: Task) => boolean, more = {}) {
  const task = g.task(fits);
  if (!task) return null;
  const byFilter = { queue: task.queue, state: task.state };
  const selection = g.random.chance(0.8) || !fits(task) ? { ids: [task.name] } : byFilter;
  return request("POST /tasks/change", {}, { action, ...selection, ...more });
}

/** An action on a queue's tasks, selected by the state of one that fits, or by its id. */
function act(g: Generator, action: string, fits: (task: Task) => boolean, more = {}) {
  const task = g.task(fits);
  if (!task || !fits(task) || task.state === "deleted") return null;
  const ids = g.maybe(0.6, [task.name]);
  const failureReason = g.maybe(0.2, "out_of_attempts", "permanent", "crashed");
  const route = `POST /queues/:queue/${action}`;
  return request(
    route,
    { queue: task.queue },
    { states: [task.state], failureReason, ids, ...more },
  );
}

const basics: Topic = {
  share: 1,
  steps: [
    [12, (g) => (g.hasRoom ? request("POST /tasks", {}, g.taskFields()) : null)],
    [
      2,
      (g) => {
        const tasks = g.several(2, 4, () => g.taskFields());
        return g.hasRoom ? request("POST /tasks/bulk", {}, { tasks }) : null;
      },
    ],
    [9, (g) => claim(g)],
    [11, (g) => claim(g, g.pick(1, 3, 20))],
    [12, (g) => settle(g, "result", { state: "completed", result: g.name("r") })],
    [3, (g) => settle(g, "result", { state: "failed", error: g.name("e") })],
    [8, (g) => settle(g, "nack", { delaySeconds: g.maybe(0.4, 0, 0.3) })],
    [1, (g) => settle(g, "nack", { postpone: true, delaySeconds: g.pick(0, 0.4) })],
    [2, (g) => settle(g, "abandon")],
    [1, (g) => settle(g, "heartbeat", { extendSeconds: g.maybe(0.5, 1, 3) })],
    [7, (g) => ({ kind: "wait", ms: g.pick(20, 150, 150, 400, 400, 1100, 2600) })],
    [0.5, () => ({ kind: "disconnect" })],
    [0.4, (g) => ({ kind: "restart", ms: g.pick(0, 0, 700, 3000, 12_000) })],
    [2, (g) => g.putSettings(g.queue())],
    [0.3, (g) => onQueue(g, "GET /queues/:queue")],
    [1, (g) => onQueue(g, "GET /queues/:queue/stats")],
  ],
  taskFields: (g) => ({ maxAttempts: g.maybe(0.2, 1, 2, 4) }),
  settings: (g) => ({
    maxAttempts: g.maybe(0.8, 1, 2, 3),
    leaseSeconds: g.maybe(0.5, 1, 2, 5),
    backoffPolicy: g.maybe(0.8, "fixed", "linear", "exponential", "exp_equal_jitter"),
    backoffSeconds: g.maybe(0.9, 0.05, 0.2, 0.7),
    backoffMaxSeconds: g.maybe(0.2, 1),
    maxCrashes: g.maybe(0.15, 1, 2),
  }),
};

const admin: Topic = {
  share: 0.8,
  steps: [
    [
      3,
      (g) => {
        const task = g.task(isUnfinished);
        return task ? request("POST /tasks/:id/cancel", { id: task.name }) : null;
      },
    ],
    [1, (g) => change(g, "cancel", isUnfinished)],
    [1.5, (g) => act(g, "purge", () => true)],
    [1, (g) => change(g, "delete", ({ state }) => state !== "deleted")],
    [3, (g) => act(g, "retry", isRetriable)],
    [1.5, (g) => change(g, "retry", isFinished)],
    [
      2,
      (g) => {
        const task = g.task(g.pick(isFinished, isFinished, () => true));
        return task ? request("POST /tasks/:id/retry", { id: task.name }) : null;
      },
    ],
    [
      2,
      (g) => {
        const [from, to] = [g.model.now - g.pick(20, 500, 1e6), g.model.now].map(timeText);
        return act(g, "retry", isFinished, { from, to });
      },
    ],
    [1, (g) => change(g, "run-now", ({ state }) => state === "delayed" || state === "waiting")],
    [1, (g) => change(g, "run-at", isQueued, { runAt: timeText(g.model.now + g.pick(-5, 600)) })],
    [1, (g) => change(g, "priority", isUnfinished, { priority: g.pick(0, 5, 9) })],
  ],
};

const idempotency: Topic = {
  share: 0.3,
  steps: [
    [
      6,
      (g) => {
        const fields = { ...g.taskFields(), idempotencyKey: g.name("i") };
        return g.hasRoom ? request("POST /tasks", {}, fields) : null;
      },
    ],
    [
      1,
      (g) => {
        const task = g.task(({ fields }) => fields.idempotencyKey !== undefined);
        if (task?.origin !== "client") return null;
        return request("POST /tasks", {}, { ...task.fields, ...g.maybe(0.2, { priority: 3 }) });
      },
    ],
  ],
};

const isKeyed = ({ origin, fields }: Task) =>
  origin === "client" && fields.idempotencyKey !== undefined;

function keyedLike(g: Generator, fields: TaskFields): TaskFields {
  return { ...fields, payload: g.name("t"), idempotencyKey: g.name("i") };
}

/** Creates keyed tasks with the same options, in requests between which other things may happen. */
function createNeighbors(g: Generator): Step | null {
  if (!g.hasRoom) return null;
  const fields = g.taskFields();
  const bulk = () =>
    request("POST /tasks/bulk", {}, { tasks: g.several(1, 3, () => keyedLike(g, fields)) });
  const between = g.pick<() => Step | null>(
    () => null,
    () => claim(g),
    () => request("POST /tasks", {}, { ...fields, payload: g.name("t") }),
    () => act(g, "purge", isKeyed),
    () => ({ kind: "wait", ms: 400 }),
    () => ({ kind: "restart", ms: 0 }),
  );
  g.plan(between, bulk);
  return bulk();
}

/** Repeats a key, now and then with another queue, payload or option, or with its updated payload. */
function repeatKey(g: Generator): Step | null {
  const task = g.task(isKeyed);
  if (!task || !isKeyed(task)) return null;
  const payloads = [{ payload: g.name("t") }, { payload: task.contents.payload }];
  const changed = g.maybe<object>(0.6, { queue: g.queue() }, { maxAttempts: 7 }, ...payloads);
  return request("POST /tasks", {}, { ...task.fields, ...changed });
}

/** Creates neighbors, completes some, purges one, and reads all after it has been erased. */
function eraseNeighbor(g: Generator): Step | null {
  // Schedules would run a hundred times during the wait.
  if (g.uses(schedules) || !g.hasRoom) return null;
  const fields = { ...g.taskFields(), priority: 9 };
  const tasks = g.several(2, 4, () => keyedLike(g, fields));
  const { queue } = fields;
  const ids = tasks.map(({ payload }) => payload);
  const complete = (id: string) => () => {
    const body = { leaseToken: "latest", state: "completed", result: g.name("r") };
    return request("POST /tasks/:id/result", { id }, body);
  };
  g.plan(
    () => request(claimRoute, {}, { queues: [queue], count: 3, workerId: "w1" }),
    ...ids.filter(() => g.random.chance(0.7)).map(complete),
    () => request("POST /tasks/change", {}, { action: "delete", ids: [g.pick(...ids)] }),
    () => ({ kind: g.pick("wait", "restart"), ms: 121_000 }),
    ...ids.map((id) => () => request("GET /tasks/:id/result", { id })),
  );
  return request("POST /tasks/bulk", {}, { tasks });
}

/** Keyed tasks that the product stores together. */
const sharedBlocks: Topic = {
  share: 0.25,
  stream: "shared-blocks",
  steps: [
    [7, createNeighbors],
    [4, repeatKey],
    [3, (g) => onTask(g, "GET /tasks/:id/result", isKeyed)],
    [2, (g) => act(g, "purge", isKeyed)],
    [1, (g) => onTask(g, "POST /tasks/:id/update", isKeyed, { payload: g.name("u") })],
    [1, eraseNeighbor],
  ],
};

const pauses: Topic = {
  share: 0.25,
  steps: [
    [2, (g) => onQueue(g, "POST /queues/:queue/pause", { seconds: g.maybe(0.7, 0.1, 1) })],
    [2, (g) => onQueue(g, "POST /queues/:queue/resume")],
  ],
};

const draining: Topic = {
  share: 0.15,
  steps: [
    [1, (g) => onQueue(g, "POST /queues/:queue/close")],
    [2, (g) => onQueue(g, "POST /queues/:queue/open")],
  ],
  settings: (g) => ({ priorities: g.maybe(0.3, [0, 5]) }),
};

const retentionFields = (g: Generator, probability: number) => ({
  doneRetentionSeconds: g.maybe(probability, 1, 3),
  failedRetentionSeconds: g.maybe(probability / 2, 1, 3),
});

const otherQueue = (g: Generator, queue: string) =>
  g.pick(...["a", "b", "c"].filter((name) => name !== queue));

const limitName = (g: Generator) => g.pick("m", "m", "m", "n");

/** @param prefix - "key" for the per-key fields */
function limitRule(g: Generator, prefix = ""): object {
  const rate = g.maybe(0.5, 1, 2, 4, 4);
  const rule = {
    concurrency: rate ? g.maybe(0.3, 0, 1, 2, 3) : g.pick(0, 1, 1, 1, 2, 2, 3),
    rate,
    periodSeconds: rate && g.maybe(0.7, 0.3, 2, 30),
    burst: rate && g.maybe(0.15, 1, 6),
  };
  const named = (name: string) => prefix && prefix + name.charAt(0).toUpperCase() + name.slice(1);
  return Object.fromEntries(Object.entries(rule).map(([name, one]) => [named(name) || name, one]));
}

function putLimit(g: Generator, name: string): Step {
  const [overall, perKey] = [limitRule(g), limitRule(g, "key")];
  const body = g.pick(overall, overall, perKey, { ...overall, ...perKey });
  return request("PUT /limits/:name", { name }, body);
}

const onLimitKey = (g: Generator, method: string, body = {}) =>
  request(
    `${method} /limits/:name/keys/:fairnessKey`,
    { name: limitName(g), fairnessKey: g.pick("x", "y") },
    body,
  );

const limits: Topic = {
  share: 0.5,
  setup: [(g) => putLimit(g, "m"), (g) => putLimit(g, "n")],
  steps: [
    [2.5, (g) => putLimit(g, limitName(g))],
    [0.2, (g) => request("DELETE /limits/:name", { name: limitName(g) })],
    [1, (g) => request("GET /limits/:name", { name: limitName(g) })],
    [2.5, (g) => onLimitKey(g, "PUT", { ...limitRule(g), forSeconds: g.maybe(0.5, 0.2, 1) })],
    [0.7, (g) => onLimitKey(g, "DELETE")],
    [
      1,
      (g) => settle(g, "result", { state: "completed", result: g.name("r"), cost: g.pick(1, 3) }),
    ],
  ],
  taskFields: (g) => ({ cost: g.maybe(0.2, 2, 4, 9) }),
  settings: (g) => ({ limits: g.maybe(0.9, ["m"], ["m"], ["m"], ["n"], ["m", "n"]) }),
};

/** A rate that a few tasks use up, so that costly ones have to save up. */
const costs: Topic = {
  share: 0.2,
  setup: [
    (g) => request("PUT /limits/:name", { name: "m" }, { rate: 6, periodSeconds: g.pick(2, 30) }),
  ],
  taskFields: (g) => ({ cost: g.maybe(0.25, 6, 9) }),
  settings: () => ({ limits: ["m"] }),
};

function uniqueRule(g: Generator): object {
  const onDuplicate = g.pick(undefined, "reject", "replace", "replace", "postpone");
  if (onDuplicate !== "replace" && onDuplicate !== "postpone") {
    return { onDuplicate, uniqueFor: g.maybe(0.4, "waiting"), uniqueSeconds: g.maybe(0.4, 1, 3) };
  }
  const times = { delaySeconds: g.maybe(0.5, 0.3), maxDelaySeconds: g.maybe(0.4, 1) };
  return { onDuplicate, uniqueFor: "waiting", ...times };
}

const uniqueTasks: Topic = {
  share: 0.3,
  steps: [
    [
      14,
      (g) => {
        const body = { ...g.taskFields(), uniqueKey: g.pick("u", "u", "v"), ...uniqueRule(g) };
        return g.hasRoom ? request("POST /tasks/unique", {}, body) : null;
      },
    ],
  ],
};

/** Draws new tasks of a workflow, which depend on each other and on `existing`. */
function workflowTasks(g: Generator, count: number, existing: readonly string[]): object[] {
  const names = [...existing];
  return g.several(1, count, () => {
    const fields = g.taskFields();
    const edges = names.filter(() => g.random.chance(names.length < 3 ? 0.7 : 0.3));
    const after = edges.map((name) => name + g.pick("", "", "", "", "=run", "=run", "=fail"));
    names.push(fields.payload);
    return { name: fields.payload, ...fields, after };
  });
}

const workflowKey = (g: Generator) => ({ id: g.pick("f", "f", "g", "h") });
const isInWorkflow = ({ origin }: Task) => origin === "workflow";

/** Adds tasks to a workflow, and repeats the names of some that exist. */
function extendWorkflow(g: Generator): Step | null {
  const task = g.task(isInWorkflow);
  const key = task?.fields.workflowId;
  if (!task || key === undefined || !g.hasRoom) return null;
  const members = g.model.tasks.filter((one) => isInWorkflow(one) && one.fields.workflowId === key);
  const others = members.filter(() => g.random.chance(0.4));
  const tasks = workflowTasks(
    g,
    2,
    others.map(({ name }) => name),
  );
  const again = others.map(({ name, queue }) => ({ name, queue, payload: name }));
  return request("POST /workflows/:id/tasks", { id: key }, { tasks: [...tasks, ...again] });
}

const workflows: Topic = {
  share: 0.4,
  steps: [
    [
      6,
      (g) => {
        const times = {
          deadlineSeconds: g.maybe(0.15, 1.33),
          retentionSeconds: g.maybe(0.5, 1, 2),
        };
        const body = { ...workflowKey(g), ...times, tasks: workflowTasks(g, 4, []) };
        return g.hasRoom ? request("POST /workflows", {}, body) : null;
      },
    ],
    [4, extendWorkflow],
    [1, (g) => request("POST /workflows/:id/cancel", workflowKey(g))],
    [2, (g) => request("POST /workflows/:id/retry", workflowKey(g))],
    [2, (g) => request("GET /workflows/:id", workflowKey(g))],
  ],
};

const ordering: Topic = {
  share: 0.3,
  steps: [
    [1, (g) => onQueue(g, "GET /queues/:queue/blocked-keys")],
    [1.5, (g) => onQueue(g, "POST /queues/:queue/skip", { fairnessKey: g.pick("x", "y") })],
  ],
  taskFields: (g) => ({ fairnessKey: g.maybe(0.8, "x", "x", "y") }),
  settings(g) {
    const ordered = g.maybe(0.8, true);
    return { ordered, onFailure: ordered && g.maybe(0.5, "block", "skip") };
  },
};

const overlap = (g: Generator, probability: number) =>
  g.maybe(probability, "allow", "skip", "wait", "wait", "cancel");

const onSchedule = (g: Generator, route: string, body = {}) =>
  request(route, { name: g.pick("s", "s", "r") }, body);

function putSchedule(g: Generator): Step {
  const { delaySeconds, ...fields } = g.taskFields();
  const time = (...offsets: number[]) => timeText(g.model.now + g.pick(...offsets));
  const every = { everySeconds: g.pick(1, 1, 2), startAt: g.maybe(0.3, time(-1500, -700)) };
  const timing = g.pick<object>(every, every, {
    times: [time(-9, 40), time(300, 900), time(1700)],
  });
  return onSchedule(g, "PUT /schedules/:name", {
    ...fields,
    ...timing,
    endAt: timing === every ? g.maybe(0.4, time(-600, 1500, 9000)) : undefined,
    maxRuns: g.maybe(0.5, 1, 2, 4),
    overlap: overlap(g, 0.9),
    missed: g.maybe(0.5, "skip", "all"),
  });
}

const schedules: Topic = {
  share: 0.3,
  setup: [putSchedule],
  steps: [
    [4, putSchedule],
    [4, (g) => ({ kind: "wait", ms: g.pick(500, 1000) })],
    [0.03, () => ({ kind: "restart", ms: 63_000 })],
    [1, (g) => onSchedule(g, "GET /schedules/:name")],
    [0.3, (g) => onSchedule(g, "DELETE /schedules/:name")],
    [0.7, (g) => onSchedule(g, "POST /schedules/:name/pause")],
    [1.5, (g) => onSchedule(g, "POST /schedules/:name/resume")],
    [2, (g) => onSchedule(g, "POST /schedules/:name/run", { overlap: overlap(g, 0.2) })],
    [
      1.5,
      (g) => {
        const [from, to] = [g.model.now - 2500, g.model.now - g.pick(1, 900)].map(timeText);
        return onSchedule(g, "POST /schedules/:name/backfill", {
          from,
          to,
          overlap: overlap(g, 0.2),
        });
      },
    ],
  ],
};

const stepNames = {
  save: ["p", "q", "c/0/p", "c/1/p"],
  fail: ["p", "q", "f"],
  checkpoint: ["c"],
  sleep: ["s", "z"],
  wait: ["v", "w", "c/0/v"],
  invoke: ["i", "j", "k"],
  refuse: ["i", "r"],
};

type StepOp = keyof typeof stepNames;

/** Draws an operation on one step. Now and then its name belongs to another kind of step. */
function stepItem(g: Generator, task: Task, op: StepOp) {
  const cleanup = g.maybe(task.ending ? 0.6 : 0.05, true);
  const own = g.maybe(0.03, "p", "s") ?? g.pick(...stepNames[op]);
  const name = cleanup ? `undo-${own}` : own;
  const { attempts = 0, rounds = 0 } = stepsOf(task).named(name) ?? {};
  const attempt = g.maybe(0.9, attempts + 1);
  const fields = {
    save: () => ({ attempt, result: g.pick(g.name("r"), "same") }),
    fail: () => ({
      attempt,
      error: g.name("e"),
      maxAttempts: g.maybe(0.6, 1, 1, 3),
      backoffPolicy: g.maybe(0.3, "fixed", "exponential"),
      backoffSeconds: g.maybe(0.5, 0.1, 0.4),
      delaySeconds: g.maybe(0.2, 0, 0.3),
      postpone: g.maybe(0.1, true),
      repeat: attempts === 0 || undefined,
    }),
    checkpoint: () => ({
      rounds: g.maybe(0.85, rounds + 1) ?? 1,
      result: g.name("r"),
      done: g.maybe(0.2, true),
    }),
    sleep: () =>
      g.maybe(0.3, { until: timeText(g.model.now + g.pick(-5, 300, 2000)) }) ?? {
        durationSeconds: g.pick(0, 0.1, 0.5, 2, 60),
      },
    wait: () => ({ signal: g.maybe(0.5, "v"), timeoutSeconds: g.maybe(0.5, 0.1, 0.5, 3) }),
    invoke: () => ({ task: g.taskFields(), timeoutSeconds: g.maybe(0.2, 0.1, 0.5) }),
    refuse: () => ({}),
  };
  return { op, name, cleanup, ...fields[op]() };
}

const itemsOf = (task: Task, items: readonly object[], leaseToken?: string) =>
  request(
    "POST /tasks/steps",
    {},
    { items: items.map((item) => ({ taskId: task.name, leaseToken, ...item })) },
  );

/** A worker's request with operations on the steps of a task whose lease now and then has ended. */
function onSteps(g: Generator, draw: (task: Task) => object[], fits = isLeased): Step | null {
  const isLate = g.random.chance(0.07);
  const task = g.task(isLate ? ({ leases }) => leases.length > 0 : fits);
  const leaseToken = isLate && task && isLeased(task) ? "previous" : "latest";
  if (!task || task.leases.length < (leaseToken === "latest" ? 1 : 2)) return null;
  const items = draw(task);
  return items.length > 0 ? itemsOf(task, items, leaseToken) : null;
}

/** Begins waits, and usually suspends the task until the first of them ends. */
function waits(g: Generator, task: Task): object[] {
  const invoke = g.hasRoom ? "invoke" : "wait";
  const ops = g.maybe<StepOp[]>(0.15, [invoke]) ?? ["sleep", "wait", "fail", invoke];
  const items = g.several(1, ops.length > 1 ? 2 : 3, () => stepItem(g, task, g.pick(...ops)));
  const suspend = {
    op: "suspend",
    names: [...new Set(items.map(({ name }) => name))],
    name: g.maybe(0.8, items.find(({ op }) => op === "fail")?.name),
    tentative: g.maybe(0.2, true),
    coalesce: g.maybe(0.5, true),
  };
  return g.random.chance(0.75) ? [...items, suspend] : items;
}

/** Draws an item for a step that fits, or now and then for any step. */
function onStep(
  g: Generator,
  fits: (step: TaskStep) => unknown,
  draw: (step: TaskStep, task: Task) => object,
) {
  const stepsIn = (task: Task) => stepsOf(task).steps.filter(fits);
  const items = (task: Task) => {
    const step = g.pick(...(g.random.chance(0.9) ? stepsIn(task) : stepsOf(task).steps));
    return step ? [draw(step, task)] : [];
  };
  return onSteps(g, items, (task) => isLeased(task) && stepsIn(task).length > 0);
}

/** Shows the signal of a wait to its worker, which then takes it. */
function takeSignal(g: Generator): Step | null {
  const isWait = ({ kind, state }: TaskStep) => kind === "signal" && state === "waiting";
  return onStep(g, isWait, (step, task) => {
    const { name, signal = "v" } = step;
    const take = () => {
      const signalNumber = g.maybe(0.9, stepsOf(task).signalOf(step)?.number) ?? 1;
      const item = { op: "take", name, signalNumber, discard: g.maybe(0.2, true) };
      return itemsOf(task, [item], "latest");
    };
    const sent = { ...signalFields(g), name: signal };
    g.plan(
      () => request("POST /tasks/:id/signals", { id: task.name }, sent),
      () => itemsOf(task, [{ op: "load" }]),
      take,
    );
    return { op: "wait", name };
  });
}

/** Reports that the handler has thrown, and usually settles the task. */
function finishHandler(g: Generator, outcome: string, { name }: TaskStep, task: Task): object {
  const [action, body] = g.pick<[string, object]>(
    ["nack", {}],
    ["result", { state: "failed", error: g.name("e") }],
  );
  const fields = { leaseToken: "latest", ...body };
  if (g.random.chance(0.8))
    g.plan(() => request(`POST /tasks/:id/${action}`, { id: task.name }, fields));
  const [hasBranches, hasRunningSteps] = [g.maybe(0.3, true), g.maybe(0.2, true)];
  return { op: "finish", outcome, name, hasBranches, hasRunningSteps };
}

const isSuspended = (task: Task) => stepsOf(task).suspension !== null;
const isCleaningUp = (task: Task) => isLeased(task) && isEnding(task);
const isOpened = (task: Task) => isUnfinished(task) && stepsOf(task).isOpened;

const signalFields = (g: Generator) => ({
  name: g.pick("v", "v", "w"),
  payload: g.maybe(0.8, g.name("m")),
  signalId: g.maybe(0.4, "m1", "m2"),
});

const hasSteps = (task: Task) => stepsOf(task).steps.length > 0;

function onTask(g: Generator, route: string, fits: (task: Task) => boolean, body = {}) {
  const task = g.task(fits);
  return task ? request(route, { id: task.name }, body) : null;
}

const steps: Topic = {
  share: 0.35,
  stream: "long-running",
  steps: [
    [14, (g) => onSteps(g, () => [{ op: "open", failureHook: g.maybe(0.3, true) }])],
    [
      10,
      (g) =>
        onSteps(g, (task) =>
          g.several(1, 3, () => stepItem(g, task, g.pick("save", "fail", "checkpoint"))),
        ),
    ],
    [22, (g) => onSteps(g, (task) => waits(g, task))],
    [4, (g) => onSteps(g, () => [{ op: "load" }])],
    [5, takeSignal],
    [
      2,
      (g) =>
        onStep(
          g,
          ({ child }) => child,
          ({ name }) => ({ op: "cancel", name }),
        ),
    ],
    [4, (g) => onStep(g, hasFailed, ({ name }) => ({ op: "confirm", names: [name] }))],
    [5, (g) => onStep(g, hasFailed, (step, task) => finishHandler(g, "failed", step, task))],
    [
      2,
      (g) =>
        onStep(
          g,
          () => true,
          (step, task) => finishHandler(g, "threw", step, task),
        ),
    ],
    [
      2,
      (g) =>
        onSteps(
          g,
          () => [g.pick<object>({ op: "stay" }, { op: "resume", leadMs: 7 })],
          isSuspended,
        ),
    ],
    [4, (g) => onTask(g, "POST /tasks/:id/cancel", isOpened, { force: g.maybe(0.15, true) })],
    [2, (g) => onSteps(g, () => [{ op: "finish", outcome: "yielded" }], isOpened)],
    [5, (g) => onSteps(g, () => [{ op: "confirm" }], isCleaningUp)],
    [8, (g) => onSteps(g, () => [{ op: "finish", outcome: "cleaned_up" }], isCleaningUp)],
    [
      6,
      (g) =>
        onTask(
          g,
          "POST /tasks/:id/retry",
          (task) => isFinished(task) && (hasSteps(task) || task.origin === "child"),
          { force: g.maybe(0.2, true), repeat: true },
        ),
    ],
    [3, (g) => onTask(g, "POST /tasks/:id/signals", hasSteps, signalFields(g))],
    [1, (g) => onTask(g, "POST /tasks/:id/signals", () => true, signalFields(g))],
    [
      1,
      (g) => {
        const { idempotencyKey } = g.task(({ fields }) => "idempotencyKey" in fields)?.fields ?? {};
        const body = { idempotencyKey, ...signalFields(g) };
        return idempotencyKey ? request("POST /signals", {}, body) : null;
      },
    ],
    [
      3,
      (g) => {
        const task = g.task(hasSteps);
        const fromStep = (task && g.pick(...stepsOf(task).steps)?.name) ?? "p";
        const body = { fromStep, discardSignals: g.maybe(0.4, true), force: g.maybe(0.2, true) };
        const repeat = body.discardSignals ? undefined : true;
        const compensated = fromStep === (task && stepsOf(task).steps[0]?.name) || undefined;
        return task
          ? request("POST /tasks/:id/retry", { id: task.name }, { ...body, repeat, compensated })
          : null;
      },
    ],
    [
      0.5,
      (g) => {
        const [id, name] = [g.task(hasSteps)?.name, g.pick("p", "v", "i")];
        return id ? request("GET /tasks/:id/steps/:name", { id, name }) : null;
      },
    ],
    [6, (g) => onTask(g, "GET /tasks/:id/steps", hasSteps)],
  ],
};

const batchId = (g: Generator) => g.pick("k", "k", "l");

function createBatch(g: Generator): Step {
  const followUp = () => g.maybe(0.7, g.taskFields());
  const times = { retentionSeconds: g.maybe(0.5, 1, 2), closeWithinSeconds: g.maybe(0.2, 1, 3) };
  const body = { id: batchId(g), onSuccess: followUp(), onFinish: followUp(), ...times };
  return request("POST /batches", {}, body);
}

const onBatch = (g: Generator, route: string) => request(route, { id: batchId(g) });

function addToBatch(g: Generator, id: string): Step | null {
  const tasks = g.several(1, 3, () => {
    return { ...g.taskFields(), batchId: id, idempotencyKey: g.maybe(0.3, g.name("i")) };
  });
  return g.hasRoom ? request("POST /tasks/bulk", {}, { tasks }) : null;
}

/** Creates a batch, and fills it at once. */
function fillBatch(g: Generator): Step {
  const step = createBatch(g);
  const { id } = (step as ApiRequest).body as { id: string };
  g.plan(() => addToBatch(g, id));
  return step;
}

const batches: Topic = {
  share: 0.25,
  stream: "batches",
  setup: [fillBatch],
  steps: [
    [2, fillBatch],
    [0.5, createBatch],
    [3, (g) => addToBatch(g, batchId(g))],
    [3, (g) => onBatch(g, "POST /batches/:id/close")],
    [1, (g) => onBatch(g, "POST /batches/:id/cancel")],
    [2, (g) => onBatch(g, "POST /batches/:id/retry")],
    [1.5, (g) => onBatch(g, "DELETE /batches/:id")],
    [1.5, (g) => onBatch(g, "GET /batches/:id/results")],
  ],
};

const updates: Topic = {
  share: 0.3,
  stream: "updates",
  steps: [
    [
      6,
      (g) => {
        const attributes = g.maybe(0.7, { a: 1 }, { a: null, b: [2] }, { b: null });
        const payload = attributes
          ? g.maybe(0.4, g.name("u"))
          : g.name("u".repeat(g.pick(1, 1200)));
        return onTask(g, "POST /tasks/:id/update", () => true, { payload, attributes });
      },
    ],
  ],
  taskFields: (g) => ({ attributes: g.maybe(0.3, { a: "x" }) }),
};

const singleShard: Topic = {
  share: 0.3,
  stream: "single-shard",
  steps: [
    [
      3,
      (g) => ({
        kind: "request",
        route: "GET /queues/:queue/events",
        params: { queue: g.queue() },
        query: { after: "0" },
      }),
    ],
  ],
  settings(g) {
    const isOn = g.random.chance(0.85);
    const count = () => (isOn ? g.maybe(0.4, 0, 1, 2) : g.maybe(0.4, 0));
    return {
      singleShard: isOn || g.maybe(0.7, false),
      eventLogSize: isOn ? g.maybe(0.9, 10_000) : undefined,
      maxCompleted: count(),
      // After a restart, runs can be created, canceled and removed before the model sees them.
      maxFailed: g.uses(schedules) ? undefined : count(),
      requeueExpiredLeases: g.maybe(0.5, true),
    };
  },
};

export const topics: Readonly<Record<string, Topic>> = {
  basics,
  admin,
  idempotency,
  sharedBlocks,
  pauses,
  draining,
  limits,
  costs,
  uniqueTasks,
  workflows,
  schedules,
  ordering,
  steps,
  refusedChildren: {
    share: 0.06,
    stream: "ended-calls",
    steps: [[6, (g) => onSteps(g, (task) => [stepItem(g, task, "refuse")])]],
  },
  batches,
  updates,
  singleShard,
  priorities: { share: 0.4, taskFields: (g) => ({ priority: g.maybe(0.5, 5, 9) }) },
  delays: { share: 0.4, taskFields: (g) => ({ delaySeconds: g.maybe(0.35, 0.01, 0.3, 1.2) }) },
  taskSettings: {
    share: 0.2,
    taskFields: (g) => ({
      leaseSeconds: g.maybe(0.2, 1, 4),
      backoffSeconds: g.maybe(0.2, 0.1),
      maxCrashes: g.maybe(0.1, 1),
    }),
  },
  startDeadlines: {
    share: 0.3,
    taskFields: (g) => ({ startWithinSeconds: g.maybe(0.25, 1, 2) }),
    settings: (g) => ({ startWithinSeconds: g.maybe(0.4, 1, 3) }),
  },
  retention: {
    share: 0.4,
    taskFields: (g) => retentionFields(g, 0.1),
    settings: (g) => retentionFields(g, 0.7),
  },
  keys: {
    share: 0.6,
    taskFields: (g) => ({ fairnessKey: g.maybe(0.85, "x", "x", "y", "z") }),
    settings: (g) => ({ keyWeights: g.maybe(0.2, ["x=2"], ["y=0"], ["x=3", "z=0"]) }),
  },
  copies: {
    share: 0.2,
    taskFields: (g) => ({ tags: g.maybe(0.4, ["red"]) }),
    settings: (g, queue) => ({
      copyTo: g.maybe(0.5, [`${otherQueue(g, queue)}${g.pick("", "=red")}`]),
    }),
  },
  deadLetters: {
    share: 0.25,
    settings: (g, queue) => ({ deadLetterQueue: g.maybe(0.6, otherQueue(g, queue)) }),
  },
  breakers: {
    share: 0.2,
    settings: (g) => ({
      breakerFailures: g.maybe(0.6, 1, 2, 3),
      keyBreakerFailures: g.maybe(0.4, 1, 2),
      breakerSeconds: g.pick(1, 2),
    }),
  },
};
