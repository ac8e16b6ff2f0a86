/** A short run of random programs with fixed seeds. `npm run test:programs` is the long one. */
import { equal, ok, rejects } from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";
import { checkHistory } from "./check.ts";
import { DurableRun } from "./durable.ts";
import { generateTrial, type Trial } from "./generator.ts";
import type { Node } from "./program.ts";
import { describeFailure, type Failure, runSeed, runTrial, shrink } from "./search.ts";

async function assertAgrees(failure: Failure | null): Promise<void> {
  ok(!failure, failure ? await describeFailure(await shrink(failure)) : "");
}

test("random programs behave like one run without crashes", async () => {
  for (let seed = 1; seed <= 30; seed++) await assertAgrees(await runSeed(seed));
});

const regressions = [
  // A parked handler holds permits, and its task finishes on another worker.
  generateTrial(5164),
  // A step that began after the handler's return got no second attempt.
  generateTrial(829060262),
  // A handler whose first step the server had never heard of continued after its task's hook had begun.
  generateTrial(620409826),
  // A child of a `Promise.all` is retried after its sibling has compensated.
  generateTrial(381900571),
  // A canceled handler throws an error of its own, and has a hook.
  generateTrial(269357318),
  // A sleep ends after its handler has failed in another branch.
  generateTrial(776298124),
  // A retry reopened a step that a cleanup had ended.
  generateTrial(200469),
  // The refusal of an abandoned child had no place among the outcomes.
  generateTrial(420621033),
  // The id of a refused child, which nothing awaited, kept an interrupted step from running again.
  generateTrial(174048738),
  // After a crash, an abandoned loop began a round before the replay had reached the refund.
  generateTrial(77050229),
  // The same happened at a limiter, and with a cancel the step counted as interrupted.
  generateTrial(77090789),
  generateTrial(228946657),
  // A cleanup's wait does not keep an interrupted step from running again.
  generateTrial(69538049),
  // A limiter delayed a replay, whose `Promise.all` then rejected with another error.
  generateTrial(82020746, true),
  generateTrial(88020718, true),
  // It also hid a step between two attempts from the refund, which that step then followed.
  generateTrial(82030437, true),
  // A slow replay completed its task before it had reached such a step.
  generateTrial(83030150),
  // After a crash and a refund, a task completed while an interrupted step was at a limiter.
  generateTrial(84040212, true),
  // A replay refunded before a slower branch had reached its canceled child.
  generateTrial(85030413),
  // A slow branch missed its cleanup, because an error outside steps had abandoned it.
  generateTrial(86030380, true),
  // The loser of a race calls a cleanup step after the body of its round has returned.
  generateTrial(91020745),
  // A second worker crashed while it repeated a step after the cancel, and a limiter delayed the third.
  generateTrial(88010081, true),
  // A limiter delayed an interrupted step until another branch had received its outcome.
  generateTrial(930010652, true),
  // A cleanup step that had lost a race ran again, because its round had ended without a checkpoint.
  generateTrial(930060832),
];

test("the programs that have found faults behave like one run without crashes", async () => {
  equal(
    hash("sha1", JSON.stringify(regressions)),
    "3c911e7148774a1f5448687b72dc3fbac04c2443",
    "If the generator has changed, these seeds no longer guard their fixes. Write their trials out first.",
  );
  for (const trial of regressions) await assertAgrees(await runTrial(trial));
});

const calm: Trial = {
  seed: 1,
  shards: 1,
  workers: 1,
  parks: true,
  latencyMs: 0,
  faults: [],
  programs: [],
};
const failing = (id: number): Node => ({ kind: "run", id, fails: 1, maxAttempts: 1 });

test("the steps that a failed handler leaves behind return their permits", async () => {
  const retried = (id: number): Node => ({
    kind: "limit",
    body: { kind: "run", id, fails: 2, backoffMs: 100 },
  });
  const nodes = [retried(2), retried(3), retried(4), failing(5)];
  const later: Node = { kind: "seq", nodes: [{ kind: "sleep", id: 6, ms: 1000 }, retried(7)] };
  const all: Node = { kind: "all", id: 1, nodes };
  const round: Node = { kind: "try", body: all, catch: { kind: "seq", nodes: [] } };
  for (const body of [all, { kind: "loop", id: 8, times: 2, body: round } as const])
    await assertAgrees(await runTrial({ ...calm, programs: [{ body }, { body: later }] }));
});

test("a hook runs if its task is delivered before the response to the failure", async () => {
  const body: Node = { kind: "run", id: 1, fails: 1, error: "FailTask" };
  const programs = [{ body, hook: { kind: "run", id: 2 } as const }];
  for (let seed = 1; seed <= 8; seed++)
    await assertAgrees(await runTrial({ ...calm, seed, latencyMs: 10, programs }));
});

test("a branch that has won a race after other work also wins when the loser has ended", async () => {
  const work: Node = {
    kind: "seq",
    nodes: [
      { kind: "run", id: 2 },
      { kind: "io", ms: 3 },
    ],
  };
  const race: Node = { kind: "race", id: 1, nodes: [work, { kind: "sleep", id: 3, ms: 4000 }] };
  const sleep: Node = { kind: "sleep", id: 4, ms: 8000 };
  for (const next of [sleep, { kind: "loop", id: 5, times: 2, body: sleep } as const]) {
    const body: Node = { kind: "seq", nodes: [race, next, { ...sleep, id: 6 }] };
    await assertAgrees(await runTrial({ ...calm, parks: false, programs: [{ body }] }));
  }
});

test("a step that outlasts its round of a loop does not run again", async () => {
  const nodes: Node[] = [
    { kind: "run", id: 3, ms: 5 },
    { kind: "run", id: 4, ms: 3 },
  ];
  const body: Node = { kind: "loop", id: 1, times: 3, body: { kind: "race", id: 2, nodes } };
  await assertAgrees(await runTrial({ ...calm, programs: [{ body }] }));
});

test("a step whose worker has failed counts, although the task is canceled meanwhile", async () => {
  const ship: Node = { kind: "run", id: 3, ms: 5 };
  const late: Node = { kind: "seq", nodes: [{ kind: "io", ms: 3000 }, ship] };
  const bodies: Node[] = [
    ship,
    { kind: "run", id: 3, fails: 1, backoffMs: 10 },
    { kind: "allSettled", id: 4, nodes: [late, { kind: "sleep", id: 5, ms: 60_000 }] },
  ];
  for (const last of bodies) {
    const body: Node = {
      kind: "seq",
      nodes: [{ kind: "run", id: 1 }, last, { kind: "run", id: 6 }],
    };
    for (let at = 2; at < 14; at++) {
      const faults = [
        { kind: "cancel", at: at - 1, ms: 4000 },
        { kind: "crash", at },
      ] as const;
      await assertAgrees(await runTrial({ ...calm, faults, programs: [{ body }] }));
    }
  }
});

test("a branch compensates that has not called a step when another fails", async () => {
  const body: Node = { kind: "io", ms: 3, body: { kind: "run", id: 3 } };
  const late: Node = { kind: "try", body, finally: { kind: "run", id: 4, cleanup: true } };
  const all: Node = { kind: "all", id: 1, nodes: [failing(2), late] };
  await assertAgrees(await runTrial({ ...calm, programs: [{ body: all }] }));
});

test("a branch that swallows its refusal does not compensate a completed step", async () => {
  const wait: Node = { kind: "sleep", id: 4, ms: 8000 };
  const ignored: Node = { kind: "try", body: wait, catch: { kind: "seq", nodes: [] } };
  const all: Node = { kind: "all", id: 2, nodes: [{ kind: "run", id: 3 }, ignored] };
  const branch: Node = { kind: "try", body: all, catch: { kind: "run", id: 5, cleanup: true } };
  const body: Node = { kind: "race", id: 1, nodes: [branch, failing(6)] };
  await assertAgrees(await runTrial({ ...calm, programs: [{ body }] }));
});

test("a branch does not continue after a child that outlives its failed parent", async () => {
  const sleep: Node = { kind: "sleep", id: 4, ms: 700 };
  const nodes: Node[] = [
    { kind: "child", id: 3, program: { body: sleep } },
    { kind: "try", body: { kind: "run", id: 5 }, catch: { kind: "run", id: 6, cleanup: true } },
  ];
  const body: Node = { kind: "all", id: 1, nodes: [failing(2), { kind: "seq", nodes }] };
  const programs = [{ body }, { body, hook: { kind: "run", id: 7 } as const }];
  await assertAgrees(await runTrial({ ...calm, parks: false, programs }));
});

test("a cancel does not reach a branch whose round is being checkpointed", async () => {
  const undo: Node = { kind: "run", id: 4, cleanup: true };
  const loser: Node = { kind: "try", body: { kind: "sleep", id: 3, ms: 45_000 }, finally: undo };
  const race: Node = { kind: "race", id: 2, nodes: [loser, { kind: "run", id: 5 }] };
  const programs = [{ body: { kind: "loop", id: 1, times: 1, body: race } as const }];
  const faults = [
    { kind: "cancel", at: 5, ms: 10_020 },
    { kind: "partition", at: 6 },
  ] as const;
  await assertAgrees(await runTrial({ ...calm, parks: false, faults, programs }));
});

test("a cancel does not reach a branch whose round has ended on a worker that stops", async () => {
  const loser: Node = { kind: "io", body: { kind: "sleep", id: 7, ms: 1 } };
  const race: Node = { kind: "race", id: 2, nodes: [{ kind: "sleep", id: 4, ms: 1 }, loser] };
  const programs = [{ body: { kind: "loop", id: 1, times: 1, body: race } as const }];
  const faults = [
    { kind: "cancel", at: 3, ms: 20 },
    { kind: "stop", at: 4 },
  ] as const;
  await assertAgrees(await runTrial({ ...calm, seed: 834481764, latencyMs: 10, faults, programs }));
});

test("a cleanup step that is stored after its round's checkpoint does not fail a replay", async () => {
  const wait: Node = { kind: "wait", id: 4, signal: "a", ms: 1 };
  const loser: Node = { kind: "try", body: wait, finally: { kind: "run", id: 5, cleanup: true } };
  const race: Node = { kind: "race", id: 3, nodes: [loser, { kind: "run", id: 6, ms: 1 }] };
  const pause: Node = { kind: "sleep", id: 7, ms: 50 };
  const nodes: Node[] = [
    { kind: "loop", id: 2, times: 1, body: race },
    { kind: "chain", nodes: [pause, { kind: "run", id: 8 }] },
  ];
  const programs = [{ body: { kind: "inTurn", id: 1, nodes } as const }];
  await assertAgrees(await runTrial({ ...calm, seed: 928943827, parks: false, programs }));
});

test("work that is stored after its round's checkpoint does not fail a canceled task", async () => {
  const nodes: Node[] = [
    { kind: "run", id: 3, fails: 2 },
    { kind: "run", id: 4 },
  ];
  const body: Node = { kind: "loop", id: 1, times: 3, body: { kind: "race", id: 2, nodes } };
  const faults = [{ kind: "cancel", at: 17 }] as const;
  await assertAgrees(
    await runTrial({ ...calm, seed: 1034390147, parks: true, faults, programs: [{ body }] }),
  );
});

test("a replay keeps the order of outcomes while a parked handler holds a branch's permit", async () => {
  await assertAgrees(await runTrial(generateTrial(66743543)));
});

test("a race that work has won after the handler's return has the same winner in a replay", async () => {
  await assertAgrees(await runTrial(generateTrial(961197406)));
});

test("a child's failure stands if a retry reopens only the sleep that it has raced", async () => {
  await assertAgrees(await runTrial(generateTrial(928953685)));
});

test("a loop's failure stands if a retry reopens only a wait that its round has left behind", async () => {
  await assertAgrees(await runTrial(generateTrial(406376074)));
});

test("a loop that ends after a cancel does not poll while another branch waits", async () => {
  const undo: Node = { kind: "sleep", id: 3, ms: 8000, cleanup: true };
  const nodes: Node[] = [
    { kind: "try", body: { kind: "sleep", id: 2, ms: 8000 }, finally: undo },
    { kind: "loop", id: 4, times: 2, body: { kind: "run", id: 5, ms: 3000 } },
  ];
  const programs = [{ body: { kind: "allSettled", id: 1, nodes } as const }];
  const faults = [{ kind: "cancel", at: 3, ms: 4000 }] as const;
  await assertAgrees(await runTrial({ ...calm, faults, programs }));
});

test("a loop throws in every execution if a cancel overtakes the checkpoint of a round", async () => {
  const undo: Node = { kind: "run", id: 7, cleanup: true };
  const losers: Node[] = [
    { kind: "run", id: 4, maxAttempts: 2, backoffMs: 2500, needsService: true },
    { kind: "run", id: 5, ms: 2500 },
  ];
  const nodes: Node[] = [
    { kind: "allSettled", id: 3, nodes: losers },
    { kind: "run", id: 8, ms: 5 },
    { kind: "try", body: failing(6), finally: undo },
  ];
  const body: Node = { kind: "loop", id: 1, times: 2, body: { kind: "race", id: 2, nodes } };
  const hook: Node = { kind: "run", id: 9, maxAttempts: 3, backoffMs: 5, fails: 2 };
  for (let at = 4; at < 20; at++) {
    const faults = [{ kind: "cancel", at }] as const;
    await assertAgrees(
      await runTrial({ ...calm, parks: false, faults, programs: [{ body, hook }] }),
    );
  }
  await assertAgrees(await runTrial(generateTrial(602265997)));
});

test("a loop compensates if its round has ended while the failed handler waited for a step", async () => {
  const round: Node = {
    kind: "seq",
    nodes: [
      { kind: "run", id: 3 },
      { kind: "io", ms: 500 },
    ],
  };
  const loop: Node = { kind: "loop", id: 2, times: 2, body: round };
  const nodes: Node[] = [
    { kind: "try", body: loop, finally: { kind: "run", id: 4, cleanup: true } },
    { kind: "run", id: 5, ms: 10_000 },
    { kind: "run", id: 6, ms: 100, fails: 1, error: "FailTask" },
  ];
  const programs = [{ body: { kind: "all", id: 1, nodes } as const }];
  await assertAgrees(await runTrial({ ...calm, programs }));
});

const slow = { kind: "run", id: 2, ms: 8000 } as const;

test("an error outside steps does not repeat a slow step", async () => {
  const bug: Node = { kind: "seq", nodes: [{ kind: "sleep", id: 3, ms: 50 }, { kind: "throw" }] };
  const programs = [{ body: { kind: "all", id: 1, nodes: [bug, slow] } as const }];
  await assertAgrees(await runTrial({ ...calm, attemptMsMax: 8000, programs }));
});

test("an error outside steps does not repeat the slow loser of a race", async () => {
  const race: Node = { kind: "race", id: 1, nodes: [slow, { kind: "run", id: 3 }] };
  const programs = [{ body: { kind: "seq", nodes: [race, { kind: "throw" }] } as const }];
  await assertAgrees(await runTrial({ ...calm, attemptMsMax: 8000, programs }));
});

test("a hook does not overtake the slow step of a `Promise.all` that has rejected", async () => {
  const body: Node = { kind: "all", id: 1, nodes: [slow, failing(3)] };
  const programs = [{ body, hook: { kind: "run", id: 4 } as const }];
  const { events } = await new DurableRun({ ...calm, programs }).run();
  const hook = events.find((event) => event.kind === "attempt" && event.name === "n4");
  ok(hook && hook.ms >= 8000, `began at ${hook?.ms}`);
});

test("a step that hangs holds up the hook only for a bounded time", async () => {
  const body: Node = { kind: "all", id: 1, nodes: [{ ...slow, ms: 100_000 }, failing(3)] };
  const programs = [{ body, hook: { kind: "run", id: 4 } as const }];
  const { events } = await new DurableRun({ ...calm, programs }).run();
  const hook = events.find((event) => event.kind === "attempt" && event.name === "n4");
  ok(hook && hook.ms < 40_000, `began at ${hook?.ms}`);
});

const saga = (between: Node): Node => ({
  kind: "seq",
  nodes: [
    { kind: "run", id: 2 },
    { kind: "try", body: between, finally: { kind: "run", id: 4, cleanup: true } },
  ],
});
const shipsLate = saga({ kind: "io", ms: 5000, body: { kind: "run", id: 3 } });
const failsSoon: Node = { kind: "io", ms: 50, body: { kind: "run", id: 5, fails: 3 } };
const bothOf = (...nodes: Node[]): Node => ({ kind: "all", id: 1, nodes });
const bug: Node = { kind: "throw" };
const slowBranches: Record<string, Node> = {
  "a step fails": bothOf(shipsLate, failsSoon),
  "the handler throws another error": {
    kind: "try",
    body: bothOf(shipsLate, failsSoon),
    catch: bug,
  },
  "the other branch is as slow": bothOf(
    saga({ kind: "io", ms: 40_000, body: { kind: "run", id: 3 } }),
    {
      kind: "io",
      ms: 35_000,
      body: { kind: "run", id: 5, fails: 3 },
    },
  ),
  "another branch throws as late, outside steps": bothOf(
    saga({ kind: "io", ms: 40_000, body: { kind: "run", id: 3 } }),
    { kind: "seq", nodes: [{ kind: "io", ms: 35_000 }, bug] },
  ),
  "a loop fails": { kind: "loop", id: 6, times: 1, body: bothOf(shipsLate, failsSoon) },
  "it is a loop": bothOf({ kind: "loop", id: 6, times: 1, body: shipsLate }, failsSoon),
  "it waits for a limiter": bothOf(
    saga({ kind: "limit", body: { kind: "run", id: 3 } }),
    failsSoon,
  ),
};
for (const [name, body] of Object.entries(slowBranches))
  test(`a branch of \`Promise.all\` compensates after slow work outside steps: ${name}`, async () => {
    const holder = (id: number): Node => ({ kind: "limit", body: { ...slow, id } });
    const programs = [{ body: bothOf(holder(7), holder(8)) }, { body }];
    await assertAgrees(await runTrial({ ...calm, attemptMsMax: 8000, programs }));
  });

const ignoring = (body: Node): Node => ({ kind: "try", body, catch: { kind: "seq", nodes: [] } });

test("a slow branch is reported if the handler catches the rejection and returns", async () => {
  const programs = [{ body: ignoring(bothOf(shipsLate, failsSoon)) }];
  const keepsRunning = { body: { kind: "sleep", id: 6, ms: 10_000 } } as const;
  const run = new DurableRun({ ...calm, programs: [...programs, keepsRunning] });
  const { events, warnings } = await run.run();
  ok(!events.some((event) => event.kind === "attempt" && event.name === "n3"));
  ok(warnings?.some((text) => text.startsWith("step.run does not run")));
});

test("a wait that its round has dropped does not delay a later failure", async () => {
  const round = ignoring(bothOf({ kind: "wait", id: 2, signal: "never" }, failing(3)));
  const nodes: Node[] = [{ kind: "loop", id: 4, times: 1, body: round }, failing(5)];
  const programs = [
    { body: { kind: "seq", nodes } as const, hook: { kind: "run", id: 6 } as const },
  ];
  const { events } = await new DurableRun({ ...calm, programs }).run();
  const hook = events.find((event) => event.kind === "attempt" && event.name === "n6");
  ok(hook && hook.ms < 5000, `began at ${hook?.ms}`);
});

test("a branch that never ends holds up a failure only for a bounded time", async () => {
  const programs = [{ body: bothOf(saga({ kind: "io", ms: 3_600_000 }), failsSoon) }];
  const { tasks } = await new DurableRun({ ...calm, programs }).run();
  equal(tasks[0]?.state, "failed");
});

test("a difference is reduced to the nodes that cause it", async () => {
  const endless: Node = { kind: "wait", id: 1000, signal: "never" };
  const body: Node = { kind: "seq", nodes: [{ kind: "run", id: 1001, ms: 5 }, endless] };
  const failure = await runTrial({ ...generateTrial(1), faults: [], programs: [{ body }] });
  ok(failure);
  const { trial, difference } = await shrink(failure);
  equal(difference.rule, "a task hangs");
  equal(JSON.stringify(trial.programs), JSON.stringify([{ body: endless }]));
});

test("a race keeps its winner if the worker that could not store it continues the task", async () => {
  const child: Node = { kind: "child", id: 3, program: { body: { kind: "sleep", id: 4, ms: 50 } } };
  const late: Node = { kind: "sleep", id: 5, ms: 15_000, cleanup: true };
  const nodes: Node[] = [
    { kind: "run", id: 2 },
    { kind: "try", body: child, finally: late },
  ];
  const race: Node = { kind: "race", id: 1, nodes };
  const body: Node = { kind: "seq", nodes: [race, { kind: "sleep", id: 6, ms: 45_000 }] };
  const programs = [{ body, hook: { kind: "run", id: 7 } as const }];
  const faults = [{ kind: "partition", at: 7 }] as const;
  await assertAgrees(await runTrial({ ...calm, seed: 139232590, workers: 2, faults, programs }));
});

test("a cleanup has reached the steps of a round whose checkpoint is not stored", async () => {
  const nodes: Node[] = [
    { kind: "ask", id: 8, ms: 0 },
    { kind: "loop", id: 16, times: 3, body: { kind: "run", id: 17, maxAttempts: 3 } },
  ];
  const programs = [{ body: { kind: "all", id: 1, nodes } as const }];
  const faults = [
    { kind: "crash after request", at: 12 },
    { kind: "cancel", at: 11, ms: 3000 },
  ] as const;
  await assertAgrees(await runTrial({ ...calm, seed: 189976614, faults, programs }));
});

test("a loop that races a step has the same place before and in a failed handler's cleanup", async () => {
  const rivals: Node[] = [
    { kind: "run", id: 11, maxAttempts: 3, fails: 3 },
    { kind: "loop", id: 13, times: 1, body: { kind: "run", id: 14, maxAttempts: 3 } },
  ];
  const undo: Node = { kind: "run", id: 15, cleanup: true };
  const nodes: Node[] = [
    { kind: "try", body: { kind: "race", id: 10, nodes: rivals }, finally: undo },
    { kind: "run", id: 16, maxAttempts: 1, needsService: true },
  ];
  const programs = [{ body: { kind: "all", id: 9, nodes } as const }];
  await assertAgrees(await runTrial({ ...calm, seed: 722523613, faults: [], programs }));
});

test("a race keeps its winner if a repeated request finds that the rival has finished too", async () => {
  const child: Node = { kind: "child", id: 4, program: { body: { kind: "run", id: 3 } } };
  const nodes: Node[] = [{ kind: "seq", nodes: [{ kind: "run", id: 2 }] }, child];
  const after: Node[] = [
    { kind: "run", id: 6 },
    { kind: "sleep", id: 7, ms: 45_000 },
    { kind: "run", id: 8 },
  ];
  const body: Node = { kind: "seq", nodes: [{ kind: "race", id: 1, nodes }, ...after] };
  const faults = [{ kind: "lost response", at: 4 }] as const;
  await assertAgrees(await runTrial({ ...calm, parks: false, faults, programs: [{ body }] }));
});

test("a cleanup's sleep begins when the child that it has canceled has compensated", async () => {
  const undo: Node = { kind: "run", id: 4, ms: 8000, fails: 1, maxAttempts: 3, cleanup: true };
  const program = { body: { kind: "try", body: { kind: "run", id: 3 }, finally: undo } as const };
  const all = bothOf({ kind: "child", id: 5, program }, { ...failing(6), ms: 5 } as Node);
  const body: Node = {
    kind: "try",
    body: all,
    catch: { kind: "sleep", id: 7, ms: 1, cleanup: true },
  };
  const trial = { ...calm, attemptMsMax: 8000, programs: [{ body }] };
  const history = await new DurableRun(trial).run();
  await checkHistory(history);
  const slept = history.events.find((event) => event.kind === "saw" && event.name === "n7");
  ok(slept && slept.ms >= 16_000, `ended at ${slept?.ms}`);
  // The wait for the child excuses no further delay.
  const events = history.events.map((one) =>
    one === slept ? { ...one, ms: one.ms + 16_000 } : one,
  );
  await rejects(checkHistory({ ...history, events }), /an outcome came late/u);
});

test("an interrupted step runs again if a replay compensates before it has the turn", async () => {
  const loser: Node = {
    kind: "chain",
    nodes: [
      { kind: "run", id: 8, maxAttempts: 3, backoffMs: 1200, fails: 1 },
      { kind: "run", id: 9, maxAttempts: 3 },
    ],
  };
  const race: Node = { kind: "race", id: 2, nodes: [{ kind: "run", id: 3 }, loser] };
  const undo: Node = { kind: "run", id: 16, cleanup: true };
  const saga: Node = {
    kind: "try",
    body: { kind: "try", body: failing(14), catch: undo, rethrows: true },
    // Step 9 begins between the two attempts, and its worker crashes.
    finally: { kind: "run", id: 17, maxAttempts: 3, backoffMs: 5, fails: 1, cleanup: true },
  };
  const programs = [{ body: { kind: "inTurn", id: 1, nodes: [race, saga] } as const }];
  for (const at of [22, 23]) {
    const faults = [
      { kind: "crash after request", at: 8 },
      { kind: "crash", at },
      { kind: "cancel", at: at + 4, ms: 500 },
    ] as const;
    for (const shards of [1, 4])
      await assertAgrees(await runTrial({ ...calm, seed: 161345900, shards, faults, programs }));
  }
});

test("a canceled child may fail in its retry below a parent that stays failed", async () => {
  await assertAgrees(await runTrial(generateTrial(1002173472)));
});

test("a parked execution may reach a failure after the retry that has reopened it", async () => {
  await assertAgrees(await runTrial(generateTrial(1002193780)));
});

test("a handler that was canceled before its first step may reach it after the retry", async () => {
  await assertAgrees(await runTrial(generateTrial(232251670)));
});
