/** A page stays open on a node of a cluster while the leader, another node, is killed. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { createClient, defineTask } from "../../../src/clients/typescript/index.ts";
import { Cluster } from "../cluster/cluster.ts";
import { needsBrowser, openBrowser, openPage, press } from "./browser.ts";

test("the dashboard survives a failover and works through any node", needsBrowser, async () => {
  const [browser, cluster] = await Promise.all([openBrowser(), Cluster.start()]);
  try {
    const [node] = await cluster.followers();
    assert.ok(node);
    const create = async (): Promise<boolean> => {
      const response = await fetch(`${node.url}/v1/tasks`, {
        method: "POST",
        headers: { "content-type": "application/json", "quorumq-forward": "yes" },
        body: '{"queue":"mail","payload":1}',
      });
      return response.ok;
    };
    assert.ok(await create());
    const { page, errors } = await openPage(browser, `${node.url}/#/queues/mail`);
    const ready = (number: number) =>
      page.locator(".tile[data-state=ready] b", { hasText: String(number) }).waitFor();
    await ready(1);

    const leader = await cluster.leader();
    await leader.kill();
    await cluster.until("a create", async () => ((await create()) ? true : null));
    // The page updates without a reload or a click.
    await ready(2);

    await press(page, "Pause", "Pause");
    await page.getByRole("button", { name: "Resume" }).waitFor();
    await page.getByRole("link", { name: "Overview" }).first().click();
    await page.getByText(`Node ${leader.id} is not reachable`).waitFor();
    assert.deepEqual(errors, []);
  } finally {
    await browser.close();
    await cluster.stop();
  }
});

test("a new leader groups the errors of four shards by step", needsBrowser, async (t) => {
  const [browser, cluster] = await Promise.all([openBrowser(), Cluster.start({ shards: 4 })]);
  const client = createClient(cluster.nodes.map(({ url }) => url));
  t.after(async () => {
    await Promise.all([browser.close(), client.close()]);
    await cluster.stop();
  });
  // The longest name that a step can have.
  const refund = "refund".padEnd(128, "x");
  const post = () => {
    throw new Error("unavailable");
  };
  const order = defineTask({
    name: "order",
    options: { maxAttempts: 1 },
    async handler(isStuck: boolean, { step }) {
      try {
        await step.run("ship", post);
      } catch (error) {
        await step.cleanup.run(refund, isStuck ? post : () => null);
        throw error;
      }
    },
  });
  await client.createWorker({ tasks: [order] }).start();
  for (let i = 0; i < 24; i++) {
    const handle = await client.tasks.enqueue(order, i < 8, { idempotencyKey: `order-${i}` });
    await assert.rejects(handle.result(), /unavailable/u);
  }
  await (await cluster.leader()).kill();
  const [{ url }] = await Promise.all([
    cluster.leader(),
    ...[1, 2, 3].map((shard) => cluster.leader(shard)),
  ]);

  const { items } = await client.tasks.listErrors();
  const counts = items.map(({ step, count }) => [step, count]);
  assert.deepEqual(counts, [
    ["ship", 16],
    [refund, 8],
  ]);
  const { page, errors } = await openPage(browser, `${url}/#/errors`);
  for (const step of ["ship", refund])
    await page.getByRole("heading", { name: `Step "${step}": Error: unavailable` }).waitFor();
  assert.deepEqual(errors, []);
});
