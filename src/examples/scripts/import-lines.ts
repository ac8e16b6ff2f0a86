/**
 * Enqueues a file of any length, one JSON line per task, only as fast as tasks become durable.
 *
 *   node dist/client/examples/import-lines.js < tasks.jsonl
 *
 * Each line is {"queue": "mail", "payload": {…}, "priority": 5, "idempotencyKey": "…"}. With keys,
 * the same file can be imported again after a crash without creating duplicates.
 */
import { createInterface } from "node:readline";
import { createClient, type UntypedTask } from "quorumq";

async function* itemsOf(input: NodeJS.ReadableStream): AsyncIterable<UntypedTask> {
  for await (const line of createInterface({ input })) {
    if (line.trim() !== "") yield JSON.parse(line);
  }
}

const client = createClient();
let created = 0;
let known = 0;
let total = 0;
// Outcomes arrive in the order of the lines.
for await (const outcome of client.tasks.enqueueMany(itemsOf(process.stdin))) {
  total++;
  if (outcome.kind === "rejected") {
    console.log(`task ${total}: ${outcome.error.code} ${outcome.error.message}`);
  } else if (outcome.handle.duplicate) known++;
  else created++;
}
console.log(`created ${created}, duplicates ${known}, rejected ${total - created - known}`);
