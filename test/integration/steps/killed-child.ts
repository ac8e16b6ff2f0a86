/**
 * A worker for kills.test.ts: `killed-child.ts <urls> <journal>`. It appends `<task> <step> <lease
 * token>` to the journal whenever a step runs, and the step returns that token.
 */
import { openSync, writeSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { createClient, defineTask } from "../../../src/clients/typescript/index.ts";

const [, , urls = "", path = ""] = process.argv;
const journal = openSync(path, "a");

const job = defineTask({
  name: "job",
  async handler({ steps }: { steps: number }, { step, task }) {
    const [tokens, signals]: [number[], unknown[]] = [[], []];
    for (let i = 0; i < steps; i++) {
      const token = await step.run(`step ${i}`, () => {
        writeSync(journal, `${task.id} ${i} ${task.leaseToken}\n`);
        return setTimeout(20, task.leaseToken);
      });
      tokens.push(token);
      if (i === 4) await step.sleep("sleep", "100ms");
      if (i === 9 || i === steps - 2)
        signals.push(await step.waitFor(`wait ${i}`, { signal: "go" }));
    }
    return { tokens, signals };
  },
});

const client = createClient(urls.split(","));
await client.createWorker({ tasks: [job], concurrency: 20, leaseSeconds: 3 }).start();
