/** An execution that continues after another has advanced its task must see what a replay sees. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { QuorumQError } from "../../../../../src/clients/typescript/errors.ts";
import { StepExecution } from "../../../../../src/clients/typescript/steps/execution.ts";
import { HandlerSteps } from "../../../../../src/clients/typescript/steps/handler-steps.ts";
import type { StepLink, StoredStep } from "../../../../../src/clients/typescript/steps/link.ts";
import { createClientEffects } from "../../../../../src/clients/typescript/system.ts";

const effects = createClientEffects();
const ignore = () => undefined;
const responseOf = (steps: readonly StoredStep[]) => ({
  generation: "g",
  steps: structuredClone([...steps]),
});
const done = (name: string, kind: "sleep" | "run", order: number) =>
  ({ name, kind, state: "completed", order }) as const;

async function otherWork(): Promise<void> {
  for (let turn = 0; turn < 20; turn++) await nextIteration();
}

/** Returns a lease on a task with these steps, whose tenant has no quota for a child. */
function leaseOn(steps: readonly StoredStep[]) {
  let leave = (): void => undefined;
  const left = new Promise<void>((resolve) => {
    leave = resolve;
  });
  async function send(op: string, fields: string) {
    await otherWork();
    if (op === "invoke") throw new QuorumQError("rate_limited", "the quota is used up");
    if (op === "open" || op === "load") return responseOf(steps);
    const { name } = JSON.parse(`{"op":0${fields}}`) as { name: string };
    const begun = op === "sleep" ? { name, kind: op, state: "waiting" } : undefined;
    return { step: steps.find((step) => step.name === name) ?? begun };
  }
  const task = { attempts: 1, maxAttempts: 3 };
  const startedMs = effects.clock.monotonicMs();
  const unused = { trace: () => ({}), resume: ignore, restartTimeLimit: ignore, warn: ignore };
  const link = { taskId: "t", queue: "q", task, effects, startedMs, send, leave, ...unused };
  return { link: link as unknown as StepLink, left };
}

function start(link: StepLink) {
  const execution = new StepExecution(link);
  const step = new HandlerSteps({ execution: () => execution, currentExecution: () => execution });
  return { execution, step };
}

test("a parked execution waits for a step that another has called after other work", async () => {
  const first = leaseOn([]);
  const { execution, step } = start(first.link);
  async function late() {
    await step.sleep("a", "1s");
    await otherWork();
    await step.run("c", () => 1);
    return "c";
  }
  const winner = Promise.race([late(), step.sleep("b", "5s").then(() => "b")]);
  await first.left;
  const c = { ...done("c", "run", 2), leadMs: 60_000 };
  execution.follow(responseOf([done("a", "sleep", 1), c, done("b", "sleep", 3)]));
  assert.equal(await winner, "c");
  execution.dispose();
});

test("a request that is rejected under every lease does not hold back other outcomes", async () => {
  const first = leaseOn([]);
  const { execution, step } = start(first.link);
  let hasTimedOut = false;
  void Promise.race([step.sleep("timeout", "1s"), step.invoke("child", {})]).then(() => {
    hasTimedOut = true;
  });
  await first.left;
  const steps = [done("timeout", "sleep", 1)];
  const second = leaseOn(steps);
  assert.ok(execution.continueWith(second.link, responseOf(steps)));
  await second.left;
  assert.ok(hasTimedOut);
  execution.dispose();
});
