/** A worker's URL is called when there is work, also after the node was killed and started again. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { httpClient } from "../http-client.ts";
import { timeLimit } from "../prerequisites.ts";
import { makeDirectory, startServer } from "./process.ts";
import { WebhookReceiver } from "./webhook-receiver.ts";

async function until(isDone: () => boolean, what: string): Promise<void> {
  const endMs = performance.now() + timeLimit(8_000);
  while (!isDone()) {
    assert.ok(performance.now() < endMs, what);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

test("a subscriber is notified of work until it unsubscribes", async () => {
  const directory = makeDirectory();
  const receiver = await WebhookReceiver.start(() => 204);
  const first = await startServer(directory.path);
  const http = httpClient(first.url);
  const terms = { minIntervalSeconds: 1 };
  const { subscriptionId } = await http.workers.subscribe(receiver.url, ["mail"], terms);
  await http.tasks.enqueue("other", 1);
  await http.tasks.enqueue("mail", 1);
  await until(() => receiver.calls > 0, "a call");
  assert.match(String(receiver.last?.body), /"type":"queue\.ready".*"eventType":"mail"/u);
  first.signal("SIGKILL");
  await first.ended;
  const before = receiver.calls;
  const second = await startServer(directory.path);
  await until(() => receiver.calls > before, "a call by the next process");
  const again = httpClient(second.url);
  await again.workers.renewSubscription(subscriptionId);
  await again.workers.unsubscribe(subscriptionId);
  await assert.rejects(again.workers.renewSubscription(subscriptionId), /no such subscription/u);
  second.signal("SIGTERM");
  await second.ended;
  await receiver.stop();
  directory.remove();
});
