/** A page stays open on a node of a cluster while the leader, another node, is killed. */
import assert from "node:assert/strict";
import { test } from "node:test";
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
