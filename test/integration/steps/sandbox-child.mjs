/** Sandboxed definitions for worker.test.ts. */
import { randomUUID } from "node:crypto";
import { setTimeout } from "node:timers/promises";
import { defineTask } from "../../../dist/client/index.js";

function define(kind) {
  return defineTask({
    name: `steps-in-${kind}`,
    sandbox: { kind, module: import.meta.url },
    async handler({ repeats }, { step, log }) {
      const { id, text } = await step.run("large", () => ({
        id: randomUUID(),
        text: "x".repeat(9000),
      }));
      if (repeats) return step.run("large", () => 1).catch(() => "caught");
      log(id);
      try {
        return [await step.waitFor("go"), text.length];
      } finally {
        log("finally");
      }
    },
  });
}

export const inThread = define("thread");
export const inProcess = define("process");

export const withCleanup = defineTask({
  name: "cleanup-in-thread",
  sandbox: { kind: "thread", module: import.meta.url },
  options: { backoffPolicy: "fixed", backoffSeconds: 0.01 },
  async handler(_, { step, log }) {
    await step.run("flaky", ({ attempt }) => attempt > 1 || Promise.reject(new Error("down")));
    const ask = async () => {
      await setTimeout(50);
      await step.run("ask", ({ abortSignal }) => {
        log("asking");
        return setTimeout(600_000, null, { signal: abortSignal });
      });
    };
    await Promise.all([step.waitFor("never"), ask()]);
  },
  onCancel: (_, { step }) => step.run("undo", () => "undone"),
});
