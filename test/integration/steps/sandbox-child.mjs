/** Sandboxed definitions for worker.test.ts. */
import { randomUUID } from "node:crypto";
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
