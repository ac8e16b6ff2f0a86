/** What readers get of a handler's output, across retries, replays and lost responses. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import {
  type Client,
  defineTask,
  type HandlerContext,
  type OutputChunk,
} from "../../../../../src/clients/typescript/index.ts";
import { runHandler } from "../../../../../src/testing/index.ts";
import { gate, type Setup, startTask } from "./harness.ts";

type Handler = (context: HandlerContext) => Promise<unknown>;

/** Returns the texts of the chunks, with `!` before those that replace. */
async function textsOf({ tasks }: Client, id: string): Promise<string[]> {
  const texts: string[] = [];
  for (let position = 0; ;) {
    const page = await tasks.getOutput(id, { position });
    for (const { text, replaces } of page.chunks as OutputChunk[])
      texts.push(replaces ? `!${text}` : text);
    position = page.position;
    if (!page.hasMore) return texts;
  }
}

async function runToEnd(t: TestContext, handler: Handler, setup?: Setup) {
  const { advance, client, handle } = await startTask(t, handler, setup);
  await advance("1m");
  return { task: await handle.get(), texts: await textsOf(client, handle.id) };
}

const rejection = (status: number, code: string) => ({
  status,
  headers: {},
  text: JSON.stringify({ code, error: code }),
});

for (const [second, expected] of [
  ["Hello, world", ["Hello", ", world"]],
  ["Hi", ["Hello", "!Hi"]],
  ["Hell", ["Hello", "!Hell"]],
] as const) {
  test(`an attempt that writes "${second}" after "Hello" sends the difference`, async (t) => {
    const { texts } = await runToEnd(t, async ({ output, task }) => {
      for (const char of task.attempt === 1 ? "Hello" : second) output(char);
      if (task.attempt === 1) throw new Error("cut");
    });
    assert.deepEqual(texts, expected);
  });
}

const withSteps: Handler = async ({ output, step }) => {
  output("start");
  await step.run("answer", ({ attempt }) => {
    output(attempt === 1 ? "wrong" : "right");
    if (attempt === 1) throw new Error("cut");
  });
  output("before");
  await step.loop("count", 0, async (number, round) => {
    output(`round ${number}`);
    await round.step.sleep("nap", "1s");
    output("awake");
    return number === 1 ? round.done(undefined) : number + 1;
  });
  output("end");
};
const afterAnswer = ["before", "round 0", "awake", "round 1", "awake", "end"];

for (const parkedExecutions of [0, 10]) {
  test(`a handler with steps repeats no text; parked executions: ${parkedExecutions}`, async (t) => {
    const { texts } = await runToEnd(t, withSteps, { worker: { parkedExecutions } });
    assert.deepEqual(texts, ["start", "wrong", "!right", ...afterAnswer]);
  });
}

test("runHandler returns the text that a reader would show", async () => {
  const job = defineTask({ name: "job", handler: (_: object, context) => withSteps(context) });
  const run = runHandler(job, {});
  await run;
  assert.equal(run.output, ["start", "right", ...afterAnswer].join(""));
});

test("a handle follows the output on a test server's paused clock", async (t) => {
  const { handle } = await startTask(t, async ({ output }) => output("Hello"));
  const chunks: OutputChunk[] = [];
  for await (const chunk of handle.output()) chunks.push(chunk);
  assert.deepEqual(chunks, [{ part: "", replaces: false, text: "Hello" }]);
});

test("output is stored before its task waits", async (t) => {
  const { drain, client, handle } = await startTask(t, async ({ output, step }) => {
    output("Approve?");
    await step.waitFor("approved");
  });
  await drain();
  assert.equal((await handle.get()).state, "waiting");
  assert.deepEqual(await textsOf(client, handle.id), ["Approve?"]);
});

test("steps that run together write with their own output, not with the handler's", async (t) => {
  const together =
    (isOwn: boolean): Handler =>
    ({ output, step }) => {
      const { open, opened } = gate();
      return Promise.all([
        step.run("a", (own) => opened.then(() => own.output("a"))),
        step.run("b", (own) => {
          open();
          (isOwn ? own.output : output)("b");
        }),
      ]);
    };
  assert.deepEqual((await runToEnd(t, together(true))).texts.sort(), ["a", "b"]);
  const { task } = await runToEnd(t, together(false));
  assert.match(`${task.state}: ${task.error}`, /^failed: .*several steps are running/u);
});

test("an append whose response is lost is stored once, and no character is split", async (t) => {
  let requests = 0;
  const interceptOutput: Setup["interceptOutput"] = async (forward) => {
    const response = await forward();
    // As when the SDK repeats the request.
    return ++requests === 2 ? forward() : response;
  };
  const text = `a${"😀".repeat(20_000)}`;
  const setup = { interceptOutput };
  const { task, texts } = await runToEnd(t, async ({ output }) => output(text), setup);
  assert.deepEqual([task.state, task.attempts, texts.join("")], ["completed", 1, text]);
  assert.ok(texts.length > 1 && texts.every((one) => !/\p{Surrogate}/u.test(one)));
});

test("a lack of space for the output does not repeat the work", async (t) => {
  let requests = 0;
  const interceptOutput: Setup["interceptOutput"] = async (forward) =>
    requests++ === 0 ? rejection(507, "insufficient_storage") : forward();
  const setup = { interceptOutput, options: { maxAttempts: 1 } };
  let runs = 0;
  const { task, texts } = await runToEnd(t, async ({ output }) => output(`${++runs}`), setup);
  assert.deepEqual([task.state, texts, runs], ["completed", ["1"], 1]);
});

for (const [who, text] of [
  ["the worker", "a".repeat(2 ** 20 + 1)],
  ["the server", "€".repeat(2 ** 19)],
] as const) {
  test(`output that ${who} finds too large fails its task at once`, async (t) => {
    const { task } = await runToEnd(t, async ({ output }) => output(text));
    assert.deepEqual([task.state, task.attempts], ["failed", 1]);
    assert.match(task.error ?? "", /the output of a task holds at most 1048576 bytes/u);
  });
}
