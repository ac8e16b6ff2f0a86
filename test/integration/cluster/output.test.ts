/** A task's output reaches a page through a link, while connections break and the leader dies. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { createParser, type EventSourceMessage } from "eventsource-parser";
import { createClient, defineTask } from "../../../src/clients/typescript/index.ts";
import { runQuorumq } from "../process.ts";
import { Cluster } from "./cluster.ts";

/** Reads as an EventSource does, and cuts the connection after the event for which `isLast` holds. */
async function readEvents(
  url: string,
  events: EventSourceMessage[],
  isLast: (event: EventSourceMessage) => boolean,
): Promise<void> {
  const lastId = events.at(-1)?.id;
  const response = await fetch(url, { headers: lastId ? { "last-event-id": lastId } : {} });
  assert.equal(response.status, 200);
  let isCut = false;
  const parser = createParser({
    onEvent(event) {
      if (!isCut) events.push(event);
      isCut ||= isLast(event);
    },
  });
  for await (const text of response.body?.pipeThrough(new TextDecoderStream()) ?? []) {
    parser.feed(text);
    if (isCut) return;
  }
  assert.fail("the stream has ended");
}

const textOf = (events: readonly EventSourceMessage[]) =>
  events.map(({ event, data }) => (event === "output" ? JSON.parse(data).text : "")).join("");

test("200 tokens arrive once and in order, before the final state", async (t) => {
  const cluster = await Cluster.start();
  const client = createClient(cluster.nodes.map(({ url }) => url));
  t.after(async () => {
    await client.close();
    await cluster.stop();
  });
  // Together they exceed a reader's buffer.
  const tokens = Array.from({ length: 200 }, (_, i) => `${i} ${"é".repeat(500)}\n`);
  let proceed = (): void => undefined;
  const answer = defineTask({
    name: "answer",
    async handler(_: { secret: string }, { output }) {
      for (const [i, token] of tokens.entries()) {
        if (i === 50 || i === 100) await new Promise<void>((resolve) => (proceed = resolve));
        output(token);
      }
    },
  });
  await client.createWorker({ tasks: [answer] }).start();
  const handle = await client.tasks.enqueue(answer, { secret: "a secret" });
  const { link } = await client.tasks.createLink(handle.id, { scope: "progress" });
  const leader = await cluster.leader();
  const [first, second] = cluster.nodes.filter((node) => node !== leader);
  assert.ok(first && second);
  const path = `/v1/tasks/${handle.id}/events?link=${link}`;
  const events: EventSourceMessage[] = [];
  const has = (count: number) => () => textOf(events).includes(`\n${count} `);
  const isFinal = ({ data }: EventSourceMessage) => JSON.parse(data).state === "completed";

  await readEvents(leader.url + path, events, has(20));
  await leader.kill();
  proceed();
  await readEvents(first.url + path, events, has(70));
  proceed();
  await readEvents(second.url + path, events, isFinal);
  assert.equal(textOf(events), tokens.join(""));
  assert.ok(!JSON.stringify(events).includes("a secret"));

  const late: EventSourceMessage[] = [];
  await readEvents(first.url + path, late, isFinal);
  assert.equal(textOf(late), tokens.join(""));
  let text = "";
  for await (const chunk of handle.output()) text += chunk.text;
  assert.equal(text, tokens.join(""));
  const printed = await runQuorumq(["task", "output", handle.id], { QUORUMQ_URL: first.url });
  assert.equal(printed.stdout, text, printed.stderr);
});
