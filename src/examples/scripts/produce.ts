/**
 * Enqueues single tasks and batches, with priorities, delays and idempotency keys.
 *
 *   node dist/client/examples/produce.js
 */
import { createClient } from "quorumq";
import { sendMail, thumbnail } from "./tasks.ts";

// Like all examples, it uses QUORUMQ_URL and QUORUMQ_TOKEN, or else a local node.
const client = createClient();

// Resolves when the task is durable.
const { id } = await client.tasks.enqueue(sendMail, { to: "ada@example.org", subject: "hello" });
console.log(`created ${id}`);

// Claimed before all others in its queue; fails after three attempts.
await client.tasks.enqueue(
  sendMail,
  { to: "ops@example.org", subject: "disk is full" },
  { priority: 9, maxAttempts: 3 },
);

// Not ready until tomorrow.
await client.tasks.enqueue(
  sendMail,
  { to: "ada@example.org", subject: "see you tomorrow" },
  { delaySeconds: "1d" },
);

// The same key returns the same task, no matter who enqueues it or how often.
const order = { to: "ada@example.org", subject: "order 17 is on its way" };
const first = await client.tasks.enqueue(sendMail, order, { idempotencyKey: "order-17-shipped" });
const again = await client.tasks.enqueue(sendMail, order, { idempotencyKey: "order-17-shipped" });
console.log(`the same task: ${first.id === again.id}, reported as a duplicate: ${again.duplicate}`);

// Each task has its own outcome, so a rejected task does not affect the others.
const outcomes = await client.tasks.enqueueMany([
  thumbnail.with({ image: "cat.png" }),
  thumbnail.with({ image: "dog.png", width: 320 }),
  thumbnail.with({ image: "owl.png", width: 640 }),
]);
const created = outcomes.filter((outcome) => outcome.kind === "created");
console.log(`${created.length} thumbnails`);

await client.tasks.enqueueMany([
  sendMail.with({ to: "bob@example.org", subject: "hello" }, { priority: 1 }),
  thumbnail.with({ image: "fox.png" }, { delaySeconds: "500ms" }),
]);
