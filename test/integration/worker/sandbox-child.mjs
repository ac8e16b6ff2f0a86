/** Sandboxed definitions for sandbox.test.ts. As a program, it is a worker for `in-process`. */
import { spawn } from "node:child_process";
import { fileURLToPath } from "node:url";
import { threadId } from "node:worker_threads";
import { createClient, defineTask, FailTask, RetryTask } from "../../../dist/client/index.js";

function spin() {
  for (;;);
}

function parseInvoice() {
  throw new TypeError("no total", { cause: new RangeError("no lines") });
}

const actions = {
  where: () => ({ place: `${process.pid} ${threadId}`, env: { ...process.env } }),
  async report({ task, progress, log, logger, heartbeat }) {
    progress(0.5, "half");
    log("a line");
    logger.child({ part: 1 }).info({ unclonable: undefined }, "from inside");
    await heartbeat("1m");
    return task.attempt;
  },
  async write({ output, step }) {
    output("a");
    await step.run("first", () => output("b"));
    await step.sleep("nap", "1ms");
    await step.run("second", (own) => own.output("c"));
    output("d");
  },
  async recover({ step }) {
    await step.run("parse", parseInvoice).catch(() => undefined);
  },
  flood({ output }) {
    for (let i = 0; i < 20; i++) output("x".repeat(100_000));
  },
  spin({ logger }) {
    logger.info({}, "spinning");
    spin();
  },
  spinWithChild() {
    const child = spawn("sleep", ["600"]);
    console.log(`${process.pid} ${child.pid}`);
    spin();
  },
  exit: () => process.exit(3),
  uncaught: () => new Promise(() => setImmediate(parseInvoice)),
  heap() {
    // Most arrays are garbage, so that no single collection takes the heap far beyond its limit.
    for (let all = [], i = 0; ; i++) all[i >> 3] = new Array(10_000).fill(i);
  },
  buffers() {
    const all = [];
    while (all.length < 40) all.push(Buffer.alloc(10_000_000, 1));
    for (;;) all.reverse();
  },
  throw: parseInvoice,
  fail() {
    throw new FailTask("no account", { result: { account: 7 } });
  },
  retry({ task }) {
    if (task.attempt === 1) throw new RetryTask("again", { delaySeconds: 0 });
    return task.attempt;
  },
};

function define(kind) {
  return defineTask({
    name: `in-${kind}`,
    sandbox: { kind, module: import.meta.url, memoryMb: 64, env: { GIVEN: "yes" } },
    handler: (action, context) => actions[action](context),
  });
}

export const thread = define("thread");
const inProcess = define("process");

export { inProcess as process };

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  await createClient(process.argv[2])
    .createWorker({ tasks: [inProcess] })
    .start();
}
