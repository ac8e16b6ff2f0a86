/** A short run of the specification with fixed seeds. `npm run test:spec` is the long one. */
import { equal, match, ok } from "node:assert/strict";
import { test } from "node:test";
import { features } from "./model/features.ts";
import { type Feature, mustWait } from "./model/model.ts";
import { describeFailure, replay, runSeed, shrink } from "./search.ts";
import { claimRoute, type Step } from "./steps.ts";

/** The first twelve, three more with steps, three with single-shard queues, and two with superseded tasks. */
const seeds = [...Array.from({ length: 12 }, (_, i) => i + 1), 17, 44, 113, 19, 40, 50, 365, 441];

test("the product does what the reference says, with one shard and with four", async () => {
  for (const seed of seeds) {
    const failure = await runSeed(seed);
    ok(!failure, failure ? await describeFailure(await shrink(failure)) : "");
  }
});

/** Seeds that have shown a difference. */
const regressions = [
  [190372589, "a workflow does not revive a task whose child has compensated since its cancel"],
  [113954354, "a purge by state skips a parent that the purge of its child has resumed"],
  [113933957, "a cancel that follows a retry reaches the descendants that it has revived"],
  [670658054, "a retry that runs only the cleanup refuses a wait for good"],
  [569432139, "a start under another key does not prolong the wait for a key's permit"],
  [943737507, "a task without a key takes no permit from one that waits for its key's turn"],
  [943767329, "a waiting claim serves its other queue while it yields to a recent empty claim"],
  [943787263, "a waiting backfill may follow the runs that fall due during an outage"],
  [942942667, "equal queues share the permits that a third leaves unused"],
  [52981389, "a permit that a queue leaves unused goes to the next priority"],
  [52921351, "each kind of claim has its own round robin"],
  [52911462, "a retried task is unfinished if no run has found it completed"],
  [739717525, "retention by count removes a parent whose failed child was retried"],
  [739767142, "a purge by state also skips a resumed parent that was delayed for a step's retry"],
  [832489716, "a rate permit that expires in an idle shard goes to the shard of a waiting task"],
  [414109578, "a child in another shard does not start again during its parent's cleanup"],
  [626141388, "a task whose rate saves up for another shard leaves a second limit to other queues"],
  [736799852, "a child has not acted on a wait that has timed out after its end"],
  [556620921, "a child has not acted on a wait that has timed out after its last request"],
  [556630495, "a child that is purged together with its parent's workflow is not canceled"],
  [528468928, "a scheduled run that waits may find a task completed after a restart"],
  [556640786, "a wait that a retry reopens may precede a later timeout that no handler has seen"],
  [571240426, "a cost's debt outlasts a rate that could have paid the cost at once"],
  [571260813, "a waiting claim yields for longer to a queue that has started a task meanwhile"],
  [153713725, "a cancel does not count a task whose cleanup its workflow's failure has begun"],
  [703757186, "a run with `cancel` leaves a retried task that a waiting run has found completed"],
  [630202955, "a waiting claim yields for its queue's higher priority first"],
] as const;

for (const [seed, name] of regressions) {
  test(name, async () => {
    const failure = await runSeed(seed);
    ok(!failure, failure ? await describeFailure(failure) : "");
  });
}

test("a purge by state skips a task that its own cancel has moved in a later shard", async () => {
  for (const seed of [670657758, 670667600]) {
    const failure = await runSeed(seed);
    ok(!failure, failure ? await describeFailure(failure) : "");
  }
});

test("a difference is reduced to the steps and fields that cause it", async () => {
  const wrongRule: Feature = () => ({ holds: () => mustWait("nothing may start") });
  const failure = await runSeed(2, [...features, wrongRule]);
  ok(failure);
  const minimal = await shrink(failure);
  equal(minimal.sequence.shards, 1);
  equal(minimal.sequence.steps.length, 2);
  const text = await describeFailure(minimal);
  match(text, /^safety: \S+ started, but nothing may start \(seed 2, 1 shard\)/);
  match(text, /ms {2}POST \/tasks\/claim\/bulk( \{waitSeconds: \d+\})?\n/);
});

const request = (route: string, params: Record<string, string>, body: object): Step => ({
  kind: "request",
  route,
  params,
  body,
});

async function check(shards: number, steps: Step[]): Promise<void> {
  const failure = await replay({ seed: 1, shards, features, steps });
  ok(!failure, failure ? await describeFailure(failure) : "");
}

test("a breaker's probe moves to a shard whose task has yet to get its key's permits", async () => {
  const settings = { limits: ["m"], breakerFailures: 1, breakerSeconds: 1 };
  const create = (key: string, uniqueKey: string) =>
    request(
      "POST /tasks/unique",
      {},
      { queue: "a", payload: uniqueKey, fairnessKey: key, uniqueKey },
    );
  // The unique keys spread the tasks over the shards. The task of the key y can never start.
  for (const [blocked = "", free = ""] of ["uv", "vw", "wx", "xu"]) {
    await check(4, [
      request("PUT /limits/:name", { name: "m" }, { keyConcurrency: 1 }),
      request(
        "PUT /limits/:name/keys/:fairnessKey",
        { name: "m", fairnessKey: "y" },
        { concurrency: 0 },
      ),
      request("PUT /queues/:queue", { queue: "a" }, settings),
      request("POST /tasks", {}, { queue: "a", payload: "t" }),
      request(claimRoute, {}, {}),
      request("POST /tasks/:id/nack", { id: "t" }, { leaseToken: "latest", delaySeconds: 60 }),
      { kind: "wait", ms: 500 },
      create("y", blocked),
      create("z", free),
      request(claimRoute, {}, { waitSeconds: 20 }),
      { kind: "wait", ms: 4000 },
    ]);
  }
});

test("a shard gives up a key's permits when the key's rule is lowered", async () => {
  const limit = { keyRate: 2, keyPeriodSeconds: 30 };
  const costly = { queue: "b", payload: "u", fairnessKey: "y", uniqueKey: "u", cost: 4 };
  const changes = [
    request("PUT /limits/:name/keys/:fairnessKey", { name: "m", fairnessKey: "y" }, { rate: 1 }),
    request("PUT /limits/:name", { name: "m" }, { ...limit, keyRate: 1 }),
  ];
  for (const change of changes) {
    await check(4, [
      request("PUT /limits/:name", { name: "m" }, limit),
      request("PUT /queues/:queue", { queue: "a" }, { limits: ["m"] }),
      request("PUT /queues/:queue", { queue: "b" }, { limits: ["m"] }),
      request("POST /tasks", {}, { queue: "a", payload: "t", fairnessKey: "y" }),
      { kind: "wait", ms: 200 },
      request(claimRoute, {}, {}),
      request("POST /tasks/unique", {}, costly),
      { kind: "wait", ms: 2600 },
      request(claimRoute, {}, { waitSeconds: 20 }),
      change,
      { kind: "wait", ms: 1000 },
    ]);
  }
});

test("the running tasks of a queue that joins a limit count in all shards", async () => {
  const create = (payload: string) =>
    request("POST /tasks/unique", {}, { queue: "a", payload, uniqueKey: payload });
  for (const [running = "", next = ""] of ["uv", "vw", "wx", "xu"]) {
    await check(4, [
      request("PUT /limits/:name", { name: "m" }, { concurrency: 1 }),
      create(running),
      request(claimRoute, {}, {}),
      create(next),
      { kind: "wait", ms: 500 },
      request("PUT /queues/:queue", { queue: "a" }, { limits: ["m"] }),
      request(claimRoute, {}, {}),
      { kind: "wait", ms: 1500 },
      request(claimRoute, {}, {}),
    ]);
  }
});

test("a key's running tasks in all shards count as soon as it has a concurrency", async () => {
  const setLimit = (fields: object) => request("PUT /limits/:name", { name: "m" }, fields);
  const join = request("PUT /queues/:queue", { queue: "a" }, { limits: ["m"] });
  const key = { name: "m", fairnessKey: "y" };
  const override = request("PUT /limits/:name/keys/:fairnessKey", key, { concurrency: 1 });
  const task = { queue: "a", fairnessKey: "y" };
  const cases = [
    [setLimit({ keyConcurrency: 1 }), join],
    [join, setLimit({ keyConcurrency: 1 })],
    [join, setLimit({ keyRate: 100 }), override],
  ];
  for (const changes of cases) {
    for (const uniqueKey of "uv") {
      await check(4, [
        request("POST /tasks/unique", {}, { ...task, payload: "t", uniqueKey }),
        request(claimRoute, {}, {}),
        request("POST /tasks", {}, { ...task, payload: "next" }),
        ...changes,
        request(claimRoute, {}, { waitSeconds: 20 }),
        { kind: "wait", ms: 500 },
        request(
          "POST /tasks/:id/result",
          { id: "t" },
          { leaseToken: "latest", state: "completed" },
        ),
        { kind: "wait", ms: 2000 },
      ]);
    }
  }
});

test("a shard does not reuse its permit while tasks of other shards fill the limit", async () => {
  for (const keys of ["uv", "vu", "wx", "xw", "uw", "wu"]) {
    const [first = "", second = ""] = keys;
    const create = (payload: string, fairnessKey: string) =>
      request("POST /tasks", {}, { queue: "a", payload, fairnessKey });
    await check(4, [
      request("PUT /limits/:name", { name: "m" }, { concurrency: 1 }),
      create("long", first),
      request(claimRoute, {}, {}),
      create("short", second),
      request(claimRoute, {}, { leaseSeconds: 2 }),
      create("next", second),
      { kind: "wait", ms: 400 },
      request("PUT /queues/:queue", { queue: "a" }, { limits: ["m"] }),
      request(claimRoute, {}, { waitSeconds: 20 }),
      { kind: "wait", ms: 2600 },
    ]);
  }
});

test("costly tasks in two shards get the permits of two rate limits", async () => {
  const tasks = [{ fairnessKey: "x" }, {}].map((key, i) => {
    return { queue: "a", payload: `t${i}`, cost: 9, ...key };
  });
  await check(4, [
    request("PUT /limits/:name", { name: "n" }, { rate: 4 }),
    request("POST /tasks/bulk", {}, { tasks }),
    request("POST /queues/:queue/pause", { queue: "a" }, {}),
    request(claimRoute, {}, { waitSeconds: 20 }),
    request("PUT /limits/:name", { name: "m" }, { rate: 4 }),
    request("PUT /queues/:queue", { queue: "a" }, { limits: ["m", "n"] }),
    request("POST /queues/:queue/resume", { queue: "a" }, {}),
    { kind: "wait", ms: 3000 },
  ]);
});

test("the keys of an ordered single-shard queue start at once and within their limit, among 12 shards", async () => {
  const settings = { singleShard: true, ordered: true, limits: ["m"] };
  const tasks = [..."xyzxyz"].map((fairnessKey, i) => ({
    queue: "a",
    payload: `t${i}`,
    fairnessKey,
  }));
  const complete = (id: string) =>
    request("POST /tasks/:id/result", { id }, { leaseToken: "latest", state: "completed" });
  await check(12, [
    request("PUT /limits/:name", { name: "m" }, { keyRate: 1, keyPeriodSeconds: 1 }),
    request("PUT /queues/:queue", { queue: "a" }, settings),
    request("POST /tasks/bulk", {}, { tasks }),
    request(claimRoute, {}, {}),
    ...["t0", "t1", "t2"].map(complete),
    request(claimRoute, {}, { waitSeconds: 3 }),
    { kind: "wait", ms: 1500 },
  ]);
});

test("a single-shard queue's index follows a waiting task whose due time changes", async () => {
  const item = { taskId: "t", leaseToken: "latest" };
  const send = (...items: object[]) =>
    request("POST /tasks/steps", {}, { items: items.map((one) => ({ ...item, ...one })) });
  await check(1, [
    request("PUT /queues/:queue", { queue: "a" }, { singleShard: true }),
    request("POST /tasks", {}, { queue: "a", payload: "t" }),
    request(claimRoute, {}, {}),
    send({ op: "wait", name: "v" }, { op: "suspend", names: ["v"], tentative: true }),
    send({ op: "stay" }),
  ]);
});

test("a waiting claim yields a permit only once, although its rivals change", async () => {
  const create = (queue: string, payload: string, fields = {}) =>
    request("POST /tasks", {}, { queue, payload, priority: 5, ...fields });
  await check(1, [
    request("PUT /limits/:name", { name: "m" }, { concurrency: 1 }),
    ...[..."abc"].map((queue) => request("PUT /queues/:queue", { queue }, { limits: ["m"] })),
    create("c", "running"),
    request(claimRoute, {}, {}),
    create("a", "rival"),
    create("b", "own", { priority: 0 }),
    request(claimRoute, {}, { queues: ["b"], waitSeconds: 3 }),
    request(claimRoute, {}, {}),
    request(
      "POST /tasks/:id/result",
      { id: "running" },
      { leaseToken: "latest", state: "completed" },
    ),
    { kind: "wait", ms: 100 },
    request("POST /tasks/:id/cancel", { id: "rival" }, {}),
    create("c", "other"),
    { kind: "wait", ms: 1000 },
  ]);
});

test("a task starts when its queue leaves a limit and becomes ordered at once", async () => {
  await check(1, [
    request("PUT /limits/:name", { name: "m" }, { concurrency: 0 }),
    request("PUT /queues/:queue", { queue: "a" }, { limits: ["m"] }),
    request("POST /tasks", {}, { queue: "a", payload: "t" }),
    request(claimRoute, {}, { waitSeconds: 20 }),
    request("PUT /queues/:queue", { queue: "a" }, { ordered: true }),
  ]);
});

test("a child in its cleanup runs again after its parent's retry, unless a client cancels it", async () => {
  const send = (taskId: string, item: object) =>
    request("POST /tasks/steps", {}, { items: [{ taskId, leaseToken: "latest", ...item }] });
  const cancel = (id: string, force: boolean) =>
    request("POST /tasks/:id/cancel", { id }, { force });
  const cleanUp = send("c", { op: "finish", outcome: "cleaned_up" });
  for (const shards of [1, 4]) {
    for (const last of [[cleanUp], [cancel("c", true)], [cancel("c", false), cleanUp]]) {
      await check(shards, [
        request("POST /tasks", {}, { queue: "a", payload: "p" }),
        request(claimRoute, {}, {}),
        send("p", { op: "invoke", name: "v", task: { queue: "b", payload: "c" } }),
        request(claimRoute, {}, {}),
        send("c", { op: "open" }),
        cancel("p", true),
        request("POST /tasks/:id/retry", { id: "p" }, {}),
        ...last,
      ]);
    }
  }
});

test("of two tasks that become due together, the higher priority gets the permit", async () => {
  for (const priorities of [
    { a: 0, b: 9 },
    { a: 9, b: 0 },
  ]) {
    await check(1, [
      request("PUT /limits/:name", { name: "m" }, { concurrency: 1 }),
      ...Object.entries(priorities).flatMap(([queue, priority]) => [
        request("PUT /queues/:queue", { queue }, { limits: ["m"] }),
        request("POST /tasks", {}, { queue, payload: queue, priority, delaySeconds: 1 }),
        request(claimRoute, {}, { queues: [queue], waitSeconds: 3 }),
      ]),
      { kind: "wait", ms: 2000 },
    ]);
  }
});

test("a costly task does not take the permits of a task of higher priority", async () => {
  const setLimit = (rule: object) => request("PUT /limits/:name", { name: "m" }, rule);
  const claim = (queue: string) => request(claimRoute, {}, { queues: [queue], waitSeconds: 20 });
  for (const cost of [1, 9]) {
    await check(1, [
      setLimit({ concurrency: 1 }),
      request("PUT /queues/:queue", { queue: "a" }, { limits: ["m"] }),
      request("PUT /queues/:queue", { queue: "b" }, { limits: ["m"] }),
      request("POST /tasks", {}, { queue: "a", payload: "first", cost }),
      claim("a"),
      request("POST /tasks", {}, { queue: "a", payload: "costly", cost: 9 }),
      request("POST /tasks", {}, { queue: "b", payload: "urgent", priority: 5 }),
      claim("a"),
      claim("b"),
      setLimit({ rate: 4 }),
      { kind: "wait", ms: 4000 },
    ]);
  }
});

test("a claim of several queues leaves a key's permit to a higher priority", async () => {
  const setLimit = (rule: object) => request("PUT /limits/:name", { name: "m" }, rule);
  await check(1, [
    setLimit({ concurrency: 0 }),
    ...[..."abc"].map((queue) => request("PUT /queues/:queue", { queue }, { limits: ["m"] })),
    request("POST /tasks", {}, { queue: "a", payload: "free" }),
    request("POST /tasks", {}, { queue: "c", payload: "keyless", priority: 5 }),
    request("POST /tasks", {}, { queue: "c", payload: "low", fairnessKey: "x" }),
    request("POST /tasks", {}, { queue: "b", payload: "urgent", fairnessKey: "x", priority: 9 }),
    request(claimRoute, {}, { queues: ["a", "c"], waitSeconds: 3 }),
    request(claimRoute, {}, { queues: ["b"], waitSeconds: 3 }),
    setLimit({ keyConcurrency: 1 }),
  ]);
});

test("a queue gets the permits of two limits in one shard while one is due to an idle queue", async () => {
  const create = (queue: string, payload: string) =>
    request("POST /tasks/bulk", {}, { tasks: [{ queue, payload }] });
  await check(4, [
    request("PUT /limits/:name", { name: "m" }, { concurrency: 1 }),
    request("PUT /limits/:name", { name: "n" }, { rate: 1 }),
    request("PUT /queues/:queue", { queue: "a" }, { limits: ["m", "n"] }),
    request("PUT /queues/:queue", { queue: "b" }, { limits: ["m"] }),
    create("b", "b1"),
    request(claimRoute, {}, { waitSeconds: 20 }),
    create("a", "a1"),
    create("b", "b2"),
    request("POST /tasks", {}, { queue: "a", payload: "a2" }),
    request("PUT /schedules/:name", { name: "r" }, { queue: "a", payload: "run", everySeconds: 1 }),
    request(claimRoute, {}, { queues: ["a"], waitSeconds: 3 }),
    create("a", "a3"),
    { kind: "wait", ms: 1100 },
    request(claimRoute, {}, {}),
    request("PUT /limits/:name", { name: "m" }, { rate: 1 }),
    { kind: "wait", ms: 2600 },
  ]);
});

test("a retry does not count on a predecessor that has compensated for its work", async () => {
  const member = (name: string, after?: string[]) => ({ name, queue: "a", payload: name, after });
  const send = (item: object) =>
    request("POST /tasks/steps", {}, { items: [{ taskId: "p", leaseToken: "latest", ...item }] });
  await check(1, [
    request("POST /workflows", {}, { id: "f", tasks: [member("p"), member("s", ["p"])] }),
    request(claimRoute, {}, {}),
    send({ op: "wait", name: "v" }),
    send({ op: "open" }),
    request("POST /tasks/:id/cancel", { id: "p" }, {}),
    send({ op: "confirm" }),
    send({ op: "finish", outcome: "cleaned_up" }),
    request("POST /queues/:queue/retry", { queue: "a" }, { states: ["canceled"] }),
  ]);
});

test("a child beyond `maxFailed` is purged together with its parent in a workflow", async () => {
  const task = (payload: string) => ({ queue: "a", payload });
  const invoke = { taskId: "p", leaseToken: "latest", op: "invoke", name: "k", task: task("c") };
  const change = (body: object) => request("POST /tasks/change", {}, { queue: "a", ...body });
  const settings = { singleShard: true, eventLogSize: 100, maxFailed: 2 };
  await check(1, [
    request("PUT /queues/:queue", { queue: "a" }, settings),
    request("POST /workflows", {}, { id: "g", tasks: [{ name: "p", ...task("p") }] }),
    request(claimRoute, {}, {}),
    request("POST /tasks", {}, task("x")),
    request("POST /tasks", {}, task("y")),
    request("POST /tasks/steps", {}, { items: [invoke] }),
    change({ action: "cancel", ids: ["p", "x", "y", "c"] }),
    change({ action: "delete", state: "canceled" }),
    {
      kind: "request",
      route: "GET /queues/:queue/events",
      params: { queue: "a" },
      query: { after: "0" },
    },
  ]);
});

test("a parent that fails after the retry of its child runs again, and gets no dead letter", async () => {
  const leaseToken = "latest";
  const send = (item: object) =>
    request("POST /tasks/steps", {}, { items: [{ taskId: "p", leaseToken, name: "j", ...item }] });
  for (const shards of [1, 4])
    await check(shards, [
      request("PUT /queues/:queue", { queue: "a" }, { maxAttempts: 1, deadLetterQueue: "c" }),
      request("POST /tasks", {}, { queue: "a", payload: "p" }),
      request(claimRoute, {}, {}),
      send({ op: "invoke", task: { queue: "b", payload: "c", maxAttempts: 1 } }),
      request(claimRoute, {}, {}),
      request("POST /tasks/:id/nack", { id: "c" }, { leaseToken }),
      send({ op: "finish", outcome: "failed" }),
      request("POST /tasks/:id/retry", { id: "c" }, {}),
      request("POST /tasks/:id/nack", { id: "p" }, { leaseToken }),
    ]);
});

test("a canceled child reports before its own cleanup child is canceled", async () => {
  const send = (taskId: string, item: object) =>
    request("POST /tasks/steps", {}, { items: [{ taskId, leaseToken: "latest", ...item }] });
  const undo = (taskId: string, payload: string) =>
    send(taskId, { op: "invoke", name: "undo", cleanup: true, task: { queue: "a", payload } });
  await check(1, [
    request("POST /tasks", {}, { queue: "a", payload: "p" }),
    request(claimRoute, {}, {}),
    undo("p", "c"),
    request(claimRoute, {}, {}),
    send("c", { op: "wait", name: "v", timeoutSeconds: 0.1 }),
    undo("c", "g"),
    { kind: "wait", ms: 1000 },
    request("POST /tasks/:id/cancel", { id: "p" }, { force: true }),
    request("POST /tasks/:id/retry", { id: "p" }, {}),
  ]);
});

test("two queues with the same two limits do not each hold the permit that the other needs", async () => {
  const join = (queue: string) => request("PUT /queues/:queue", { queue }, { limits: ["m", "n"] });
  await check(4, [
    request("PUT /limits/:name", { name: "n" }, { rate: 1 }),
    join("b"),
    request(claimRoute, {}, { waitSeconds: 20 }),
    request("PUT /limits/:name", { name: "m" }, { concurrency: 2 }),
    request("POST /tasks", {}, { queue: "a", payload: "running" }),
    join("a"),
    request("POST /tasks/bulk", {}, { tasks: [{ queue: "a", payload: "a" }] }),
    request(claimRoute, {}, { waitSeconds: 20 }),
    request("POST /tasks", {}, { queue: "b", payload: "b" }),
    { kind: "wait", ms: 2600 },
  ]);
});

test("a limit gives its rate permits to the shard that has a permit of its concurrency", async () => {
  await check(4, [
    request("PUT /limits/:name", { name: "m" }, { rate: 4 }),
    request("PUT /limits/:name", { name: "n" }, { concurrency: 3, rate: 4, burst: 1 }),
    request(
      "PUT /queues/:queue",
      { queue: "a" },
      { leaseSeconds: 5, backoffSeconds: 0.2, limits: ["n"] },
    ),
    request("PUT /queues/:queue", { queue: "b" }, {}),
    request(
      "POST /tasks/unique",
      {},
      { queue: "a", payload: "t10", delaySeconds: 0.3, uniqueKey: "v" },
    ),
    request("POST /tasks", {}, { queue: "a", payload: "t11", delaySeconds: 0.3 }),
    request(
      "POST /workflows",
      {},
      { id: "f", deadlineSeconds: 1.33, tasks: [{ name: "t12", queue: "a", payload: "t12" }] },
    ),
    request("POST /tasks/bulk", {}, { tasks: [{ queue: "a", payload: "t13", cost: 9 }] }),
    { kind: "wait", ms: 150 },
    request(claimRoute, {}, {}),
    { kind: "wait", ms: 1100 },
    request(claimRoute, {}, {}),
    request(claimRoute, {}, { waitSeconds: 3 }),
    { kind: "wait", ms: 2600 },
    { kind: "wait", ms: 2600 },
    request(claimRoute, {}, { waitSeconds: 3 }),
    { kind: "wait", ms: 1100 },
    { kind: "wait", ms: 400 },
  ]);
});

test("a queue whose costly task waits for one limit leaves the permits of its other limit", async () => {
  const costly = (payload: string) => ({ queue: "a", payload, cost: 60 });
  const served = (payload: string) => [
    request("POST /tasks", {}, { queue: "b", payload }),
    request(claimRoute, {}, { queues: ["b"], waitSeconds: 20, leaseSeconds: 1 }),
    { kind: "wait", ms: 2600 } as const,
  ];
  await check(4, [
    request("PUT /limits/:name", { name: "m" }, { concurrency: 2 }),
    request("PUT /limits/:name", { name: "n" }, { rate: 100, periodSeconds: 600 }),
    request("PUT /queues/:queue", { queue: "a" }, { limits: ["m", "n"] }),
    request("PUT /queues/:queue", { queue: "b" }, { limits: ["m"], maxAttempts: 1 }),
    request("POST /tasks", {}, costly("first")),
    request("POST /tasks", {}, costly("second")),
    request(claimRoute, {}, { queues: ["a"], waitSeconds: 5, leaseSeconds: 600 }),
    { kind: "wait", ms: 2600 },
    request(claimRoute, {}, { queues: ["a"], waitSeconds: 30, leaseSeconds: 600 }),
    { kind: "wait", ms: 1100 },
    ...["b1", "b2", "b3", "b4", "b5", "b6"].flatMap(served),
  ]);
});

test("of two equally slow overrides, the smaller burst applies", async () => {
  const override = (rule: object) =>
    request("PUT /limits/:name/keys/:fairnessKey", { name: "m", fairnessKey: "x" }, rule);
  const tasks = ["t1", "t2", "t3"].map((payload) => ({ queue: "a", payload, fairnessKey: "x" }));
  for (const forSeconds of [0.2, 5]) {
    await check(1, [
      request("PUT /limits/:name", { name: "m" }, { keyRate: 2 }),
      request("PUT /queues/:queue", { queue: "a" }, { limits: ["m"] }),
      request("POST /tasks/bulk", {}, { tasks }),
      override({ rate: 2, forSeconds: 1 }),
      override({ rate: 4, periodSeconds: 2, forSeconds }),
      request(claimRoute, {}, {}),
    ]);
  }
});

test("maxFailed removes tasks that finished at once in the order of the list", async () => {
  const failure = await runSeed(876532689);
  ok(!failure, failure ? await describeFailure(failure) : "");
});

test("a suspension cancels a superseded task before its overdue child reports", async () => {
  const unique = { queue: "a", uniqueKey: "u" };
  const send = (...items: object[]) =>
    request(
      "POST /tasks/steps",
      {},
      { items: items.map((one) => ({ taskId: "t", leaseToken: "latest", ...one })) },
    );
  await check(1, [
    request("POST /tasks/unique", {}, { ...unique, payload: "t" }),
    request(claimRoute, {}, {}),
    send({ op: "invoke", name: "i", task: { queue: "a", payload: "c" }, timeoutSeconds: 0.1 }),
    { kind: "wait", ms: 1100 },
    send({ op: "open" }),
    request(
      "POST /tasks/unique",
      {},
      { ...unique, payload: "n", onDuplicate: "replace", uniqueFor: "waiting" },
    ),
    send({ op: "fail", name: "p", error: "e" }, { op: "suspend", names: ["p"], name: "p" }),
    request(claimRoute, {}, {}),
    send({ op: "open" }),
  ]);
});
