/** A replay that lacks the error which has led to a compensation must not continue the work. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { FailTask, type HandlerContext } from "../../../../../src/clients/typescript/index.ts";
import { itemError, type Setup, startTask } from "./harness.ts";

const interruptions = [
  "failed refund",
  "lost refund",
  "lost report",
  "wait",
  "backoff",
  "retry",
] as const;

for (const interruption of interruptions) {
  for (const ships of [true, false]) {
    test(`a refunded order does not ${ships ? "ship" : "complete"} after a ${interruption}, unless it is forced`, async (t) => {
      const effects = new Set<string>();
      const handler = async ({ step }: HandlerContext) => {
        const run = (name: string) => step.run(name, () => void effects.add(name));
        const isFirst = effects.size === 0;
        await run("charge");
        try {
          if (isFirst) throw new Error("the address lookup has failed");
          if (ships) await run("ship");
        } catch (error) {
          await step.cleanup.run("refund", () => {
            effects.add("refund");
            if (isFirst && interruption === "failed refund") throw new FailTask("no response");
          });
          if (interruption === "wait") await step.sleep("pause", "1s");
          if (interruption === "backoff") await step.run("mail", () => Promise.reject(error));
          if (interruption === "retry")
            await step.run("mail", () => Promise.reject(new FailTask("down")));
          throw error;
        }
      };
      let isLosing = interruption.startsWith("lost");
      const intercept: Setup["intercept"] = async (items, forward) => {
        const lostOp = interruption === "lost refund" ? "save" : "finish";
        if (!isLosing || !effects.has("refund") || items[0]?.op !== lostOp) return forward();
        isLosing = false;
        return itemError(items, "lease_lost");
      };
      const { handle, advance, client } = await startTask(t, handler, { intercept });
      await advance("1h");
      await client.tasks.retry(handle.id);
      await advance("1h");
      await assert.rejects(handle.result(), /does not reach the step "refund"/u);
      assert.deepEqual([...effects], ["charge", "refund"]);
      await client.tasks.retry(handle.id, { force: true });
      await handle.result();
      assert.equal(effects.has("ship"), ships);
    });
  }
}

/** An order that is refunded while `isDown`, and then waits. */
function refundedOrder(ships: boolean) {
  const order = {
    effects: new Set<string>(),
    isDown: true,
    canRefund: true,
    handler: async ({ step }: HandlerContext) => {
      const names = ships ? ["charge"] : ["charge", "reserve"];
      await Promise.all(names.map((name) => step.run(name, () => 1)));
      try {
        if (order.isDown) throw new Error("the address lookup has failed");
        if (ships) await step.run("ship", () => void order.effects.add("ship"));
      } catch (error) {
        await step.cleanup.run("alert", () => 1);
        await step.cleanup.run("refund", () => {
          if (!order.canRefund) throw new FailTask("down");
          order.effects.add("refund");
          order.isDown = false;
        });
        await step.sleep("pause", "1h");
        throw error;
      }
    },
  };
  return order;
}

test("neither a cancel nor a retry from a later step completes a refunded order", async (t) => {
  const { handle, advance, client } = await startTask(t, refundedOrder(false).handler);
  await advance("1m");
  await handle.cancel();
  await advance("1m");
  assert.equal((await handle.get()).state, "canceled");
  await client.tasks.retry(handle.id, { fromStep: "pause" });
  await assert.rejects(handle.result(), /does not reach the step "alert"/u);
});

test("a cancel after an interrupted refund finishes that, and rules out a retry", async (t) => {
  const { handler, effects } = refundedOrder(true);
  let losses = 0;
  const intercept: Setup["intercept"] = async (items, forward) => {
    if (!effects.has("refund") || items[0]?.op !== "save" || losses++ > 0) return forward();
    await handle.cancel();
    return itemError(items, "lease_lost");
  };
  const { handle, advance, client } = await startTask(t, handler, { intercept });
  await advance("1h");
  assert.deepEqual([(await handle.get()).state, ...effects], ["canceled", "refund"]);
  await assert.rejects(client.tasks.retry(handle.id), /already acted/u);
});

test("a forced retry waives only the cleanup steps before it", async (t) => {
  const order = Object.assign(refundedOrder(false), { canRefund: false });
  const { handle, advance, client } = await startTask(t, order.handler);
  await advance("1m");
  order.canRefund = true;
  await client.tasks.retry(handle.id, { force: true });
  await advance("2h");
  await assert.rejects(handle.result(), /does not reach the step "refund"/u);
});

const edits = {
  "adds steps around it": ["first", "lock", "work", "unlock", "second", "wait", "last"],
  "removes it": ["lock", "work", "wait", "last"],
  "renames it": ["lock", "work", "unlock again", "second", "wait", "last"],
};

for (const [edit, edited] of Object.entries(edits)) {
  test(`a task that has passed a cleanup step continues with code that ${edit}`, async (t) => {
    let names = ["lock", "work", "unlock", "wait", "last"];
    const { handle, advance } = await startTask(t, async ({ step }) => {
      for (const name of names) {
        if (name === "wait") await step.sleep(name, "1h");
        else await (name.startsWith("unlock") ? step.cleanup : step).run(name, () => name);
      }
    });
    await advance("1m");
    names = edited;
    await advance("1h");
    assert.equal((await handle.get()).state, "completed");
  });
}

/** A saga with a list of compensations, to which a deploy adds a step. */
function editedSaga() {
  const saga = {
    effects: [] as string[],
    added: "",
    down: [] as string[],
    handler: async ({ step }: HandlerContext) => {
      const run = (name: string, calls: Pick<typeof step, "run"> = step) =>
        calls.run(name, () => {
          if (saga.down.includes(name)) throw new FailTask("down");
          saga.effects.push(name);
        });
      const undo: string[] = [];
      try {
        await run("open");
        undo.unshift("close");
        if (saga.added === "early") await run("check");
        await run("charge");
        undo.unshift("refund");
        if (saga.added === "locked") await run("check");
        await step.cleanup.run("unlock", () => 1);
        await step.sleep("hold", "1h");
        await run("ship");
      } catch (error) {
        for (const name of undo) await run(name, step.cleanup);
        throw error;
      }
    },
  };
  return saga;
}

test("a step that is added before a finished cleanup step fails the task without undoing it", async (t) => {
  const saga = editedSaga();
  const { handle, advance, client } = await startTask(t, saga.handler);
  await advance("1m");
  saga.added = "locked";
  await advance("1h");
  await assert.rejects(handle.result(), /does not reach the step "unlock"/u);
  saga.added = "";
  await client.tasks.retry(handle.id);
  await handle.result();
  assert.deepEqual(saga.effects, ["open", "charge", "ship"]);
});

for (const state of ["canceled", "failed"]) {
  test(`a ${state} saga whose cleanup a new step cuts short says so, and the earlier code finishes it`, async (t) => {
    const saga = Object.assign(editedSaga(), { down: ["ship", "refund"] });
    const config = { onFailure: () => undefined, onCancel: () => undefined };
    const { handle, advance, client } = await startTask(t, saga.handler, { config });
    await advance(state === "canceled" ? "1m" : "2h");
    Object.assign(saga, { added: "early", down: [] });
    if (state === "canceled") await handle.cancel();
    else await client.tasks.retry(handle.id, { fromStep: "refund", repeat: true });
    await assert.rejects(handle.result(), /has not reached the completed step "charge"/u);
    saga.added = "";
    await client.tasks.retry(handle.id);
    await advance("2h");
    assert.equal((await handle.get()).state, state);
    assert.deepEqual(saga.effects, ["open", "charge", "close", "refund"]);
  });
}

test("a failure hook follows the compensation, also if a new step has failed the task", async (t) => {
  const saga = editedSaga();
  const config = { onFailure: () => void saga.effects.push("hook") };
  const { advance } = await startTask(t, saga.handler, { config });
  await advance("1m");
  saga.added = "locked";
  await advance("2h");
  assert.deepEqual(saga.effects, ["open", "charge", "refund", "close", "hook"]);
});

test("a task whose last completed step was removed can be canceled", async (t) => {
  const saga = Object.assign(editedSaga(), { added: "locked" });
  const { handle, advance } = await startTask(t, saga.handler);
  await advance("1m");
  saga.added = "";
  await handle.cancel();
  await advance("1m");
  assert.equal((await handle.get()).state, "canceled");
});

test("a bulk retry does not ship a refunded order", async (t) => {
  const { handler, effects } = refundedOrder(true);
  const { handle, advance, client } = await startTask(t, handler);
  await advance("2h");
  assert.equal((await client.queues.retry("job")).retried, 1);
  await assert.rejects(handle.result(), /does not reach the step "alert"/u);
  assert.deepEqual([...effects], ["refund"]);
});

test("a refunded order that is purged while it waits does not ship", async (t) => {
  const { handler, effects } = refundedOrder(true);
  const { handle, advance, client } = await startTask(t, handler);
  await advance("1m");
  await client.queues.purge("job", { states: ["waiting"] });
  await advance("2h");
  await assert.rejects(client.tasks.retry(handle.id), { code: "not_found" });
  assert.deepEqual([...effects], ["refund"]);
});

test("a refund that a node has no space to store waits, and then runs once", async (t) => {
  const saga = Object.assign(editedSaga(), { down: ["ship"] });
  let isFull = true;
  const intercept: Setup["intercept"] = async (items, forward) =>
    isFull && items[0]?.name === "refund" ? itemError(items, "insufficient_storage") : forward();
  const { handle, advance } = await startTask(t, saga.handler, { intercept });
  await advance("62m");
  assert.deepEqual(saga.effects, ["open", "charge"]);
  isFull = false;
  await advance("1h");
  await assert.rejects(handle.result(), /down/u);
  assert.deepEqual(saga.effects, ["open", "charge", "refund", "close"]);
});

test("a task with the maximum number of steps is refunded", async (t) => {
  let refunds = 0;
  const { handle } = await startTask(t, async ({ step }) => {
    try {
      await Promise.all(Array.from({ length: 1_000 }, (_, n) => step.run(`charge ${n}`, () => n)));
      await step.run("ship", () => 1);
    } catch (error) {
      await step.cleanup.run("refund", () => refunds++);
      throw error;
    }
  });
  await assert.rejects(handle.result(), /1,?000/u);
  assert.equal(refunds, 1);
});

test("every task whose cancel refuses a compensation outside step.cleanup logs that", async (t) => {
  const { handle, advance, client, job } = await startTask(t, async ({ step }) => {
    const undo = (name: string) => step.run(name, () => assert.fail());
    await step.sleep("pack", "1d").catch(() => undo("refund").finally(() => undo("release")));
  });
  const handles = [handle, await client.tasks.enqueue(job, {})];
  await advance("1m");
  for (const one of handles) await one.cancel();
  await advance("1m");
  for (const { id } of handles) {
    const { lines } = await client.tasks.getLog(id);
    const named = lines.map(({ text }) => /"(.+)" does not run.*step\.cleanup/u.exec(text)?.[1]);
    assert.deepEqual(named, ["refund", "release"]);
  }
});

test("an empty last step turns a cancel during the charge into a refund", async (t) => {
  const effects: string[] = [];
  const { handle, advance } = await startTask(t, async ({ step }) => {
    try {
      await step.run("charge", () => handle.cancel().then(() => effects.push("charge")));
      await step.run("commit", () => undefined);
    } catch (error) {
      await step.cleanup.run("refund", () => effects.push("refund"));
      throw error;
    }
    await step.cleanup.run("ship", () => effects.push("ship"));
  });
  await advance("1m");
  assert.deepEqual([(await handle.get()).state, effects], ["canceled", ["charge", "refund"]]);
});
