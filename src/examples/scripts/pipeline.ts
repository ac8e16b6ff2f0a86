/**
 * A pipeline in which each handler enqueues the next task. A task may be delivered more than once,
 * so its id serves as the idempotency key of the next task. The trace context is propagated.
 *
 *   node dist/client/examples/pipeline.js
 */
import { createClient, defineTask } from "quorumq";

const publish = defineTask({
  name: "publish",
  handler: ({ image }: { readonly image: string }) => ({ url: `https://example.org/${image}` }),
});

const resize = defineTask({
  name: "resize",
  async handler(payload: { readonly image: string }, { client, task, trace }) {
    // Make the next task durable before completing this one. A crash in between repeats this task
    // but loses nothing.
    const options = { idempotencyKey: `publish-${task.id}`, ...trace };
    return { next: (await client.tasks.enqueue(publish, payload, options)).id };
  },
});

const client = createClient();
await client.createWorker({ tasks: [resize, publish] }).start();

const traceParent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const first = await client.tasks.enqueue(resize, { image: "cat.png" }, { traceParent });
const second = client.tasks.handle(publish, (await first.result()).next);
console.log(`published ${JSON.stringify(await second.result())}`);
console.log(`one trace: ${(await second.get()).traceParent === traceParent}`);

await client.close();
