/**
 * Handles failed tasks as an operator would: find the error, fix the cause, and retry the tasks.
 *
 *   node dist/client/examples/failed-tasks.js [queue]
 */
import { createClient, defineTask } from "quorumq";

const queue = process.argv[2] ?? "letters";
const letters = ["a", "b", "c"];
const client = createClient();

// Create some tasks whose only attempt fails.
let isFixed = false;
const print = defineTask({
  name: queue,
  options: { maxAttempts: 1 },
  handler(letter: string) {
    if (!isFixed) throw new Error(`no printer for "${letter}"`);
    return "printed";
  },
});
await client.createWorker({ tasks: [print] }).start();
const handles = await Promise.all(letters.map((letter) => client.tasks.enqueue(print, letter)));
await Promise.allSettled(handles.map((handle) => handle.result()));

for await (const task of client.tasks.list({ queue, state: "failed" })) {
  console.log(`${task.payload}: ${task.error}`);
}

isFixed = true;
const { retried } = await client.queues.retry(queue);
console.log(`ready again: ${retried}`);
await Promise.all(handles.map((handle) => handle.result()));

const { ready, failed } = await client.queues.get(queue);
console.log(`ready ${ready}, failed ${failed}`);

await client.close();
