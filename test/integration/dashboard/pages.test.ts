/** The dashboard in a real browser, against a real node: what it shows, and what its buttons do. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { chmodSync, writeFileSync } from "node:fs";
import { createServer, request as forward } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import type { Browser, Page } from "../../../.ci/tools/playwright.ts";
import { shortTaskId } from "../../../src/common/base/task/id.ts";
import { isNightly } from "../../prerequisites.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { WebhookReceiver } from "../webhook-receiver.ts";
import { findViolations, goTo, needsBrowser, openBrowser, openPage, press } from "./browser.ts";

const directory = makeDirectory();
let browser: Browser;
let server: Server;

before(async () => {
  if (needsBrowser.skip) return;
  [browser, server] = await Promise.all([openBrowser(), startServer(join(directory.path, "open"))]);
});

after(async () => {
  if (needsBrowser.skip) return;
  await browser.close();
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

async function api<T>(method: string, path: string, body?: string): Promise<T> {
  const response = await fetch(`${server.url}/v1/${path}`, {
    method,
    headers: { "content-type": "application/json" },
    ...(body !== undefined && { body }),
  });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path}: ${text}`);
  return (text === "" ? null : JSON.parse(text)) as T;
}

interface TaskAnswer {
  readonly id: string;
  readonly state: string;
}

interface QueueAnswer {
  readonly ready: number;
  readonly failed: number;
  readonly paused: boolean;
}

const create = (queue: string, payload = "{}", more = "") =>
  api<TaskAnswer>("POST", "tasks", `{"queue":"${queue}","payload":${payload}${more}}`);
const statsOf = (name: string) => api<QueueAnswer>("GET", `queues/${name}/stats`);

interface Claimed {
  readonly id: string;
  readonly leaseToken: string;
}

/** Creates a task that has exhausted its attempts. */
async function createFailed(queue: string, reason: string): Promise<string> {
  await create(queue, "{}", ',"maxAttempts":1');
  return failNext(queue, reason);
}

/** Claims the next task of a queue and fails it. @returns its id */
async function failNext(queue: string, reason: string): Promise<string> {
  const claim = JSON.stringify({ queues: [queue], workerId: "w1" });
  const { id, leaseToken } = await api<Claimed>("POST", "tasks/claim", claim);
  await api(
    "POST",
    `tasks/${id}/nack`,
    JSON.stringify({ error: reason, leaseToken, workerId: "w1" }),
  );
  return id;
}

const see = (page: Page, text: string | RegExp) => page.getByText(text).first().waitFor();

/** Waits for any health status, because a node on a busy machine reports warnings. */
const seeHealthStatus = (page: Page) => page.locator(".verdict h2").waitFor();

describe("dashboard", () => {
  test("loads immediately, is small, and makes no third-party requests", needsBrowser, async () => {
    await create("first");
    const { page, errors, asked } = await openPage(browser, server.url);
    await seeHealthStatus(page);
    const sizes = (await page.evaluate(
      "performance.getEntriesByType('resource').filter((one) => one.name.includes('/dashboard/')).map((one) => one.transferSize)",
    )) as number[];
    const bytes = sizes.reduce((sum, size) => sum + size, 0);
    assert.ok(bytes > 0 && bytes < 200 * 1024, `${bytes} bytes`);
    assert.deepEqual(
      asked.filter((url) => !url.startsWith(`${server.url}/`)),
      [],
    );
    assert.deepEqual(errors, []);
  });

  test("renders within a second", needsBrowser, async () => {
    const watch = `new MutationObserver(() => {
      if (document.querySelector(".verdict h2")) window.seenMs ??= performance.now();
    }).observe(document, { subtree: true, childList: true })`;
    // Best of three cold loads, because other tests run concurrently.
    const times: number[] = [];
    for (let i = 0; i < 3; i++) {
      const context = await browser.newContext();
      await context.addInitScript(watch);
      const page = await context.newPage();
      await page.goto(server.url);
      await seeHealthStatus(page);
      times.push((await page.evaluate("window.seenMs")) as number);
      await context.close();
    }
    // in CI the machine is busy with other tests
    const maxMs = isNightly ? 1_000 : 30_000;
    assert.ok(Math.min(...times) < maxMs, `the verdict came after ${times} ms`);
  });

  test(
    "explains how to recover when a lazily loaded page fails to load",
    needsBrowser,
    async () => {
      const context = await browser.newContext();
      const page = await context.newPage();
      await page.route("**/dashboard/all-*.js", (route) => route.abort());
      await page.goto(`${server.url}/#/queues`);
      await see(page, "This page did not load");
      await page.unroute("**/dashboard/all-*.js");
      await page.getByRole("button", { name: "Reload" }).click();
      await page.getByRole("heading", { name: "Queues" }).waitFor();
      await context.close();
    },
  );

  test("pauses, resumes, retries and purges queues", needsBrowser, async () => {
    for (let i = 0; i < 3; i++) await createFailed("broken", `no ${i}`);
    await create("broken");
    const { page } = await openPage(browser, `${server.url}/#/queues/broken`);
    await press(page, "Pause", "Pause");
    await page.getByRole("button", { name: "Resume" }).waitFor();
    assert.equal((await statsOf("broken")).paused, true);
    await press(page, "Resume");
    await page.getByRole("button", { name: "Pause" }).waitFor();
    await press(page, "Retry", "Retry");
    await see(page, "3 tasks of broken ready again");
    assert.deepEqual(await statsOf("broken").then(({ ready, failed }) => [ready, failed]), [4, 0]);
    await press(page, "Delete all", "Delete");
    await see(page, "4 tasks of broken deleted");
    assert.equal((await statsOf("broken")).ready, 0);
  });

  test("changes settings, and keeps those that have no field", needsBrowser, async () => {
    const before = { maxAttempts: 3, keyWeights: ["a=2"], leaseSeconds: 60 };
    await api("PUT", "queues/set", JSON.stringify(before));
    const { page } = await openPage(browser, `${server.url}/#/queues/set`);
    await press(page, "Change");
    await page.getByLabel("Attempts", { exact: true }).fill("7");
    await page.getByLabel("Lease", { exact: true }).fill("");
    await page.getByLabel("First delay").fill("1m30s");
    await page.getByRole("button", { name: "Save" }).click();
    await see(page, "Settings of set saved");
    const { queue: _, ...now } = await api<Record<string, unknown>>("GET", "queues/set");
    assert.deepEqual(now, { maxAttempts: 7, backoffSeconds: 90, keyWeights: ["a=2"] });
  });

  test("escapes untrusted strings and preserves numbers", needsBrowser, async () => {
    const markup = "<img src=x onerror='document.title=1'><script>document.title=1</script>";
    const payload = `{"id":9007199254740993,"text":${JSON.stringify(markup)}}`;
    const { id } = await create("foreign", payload, ',"tags":["<b>tag</b>"]');
    const { page, errors } = await openPage(browser, `${server.url}/#/tasks/${id}`);
    await see(page, "9007199254740993");
    await see(page, markup);
    await createFailed("foreign2", markup);
    await goTo(page, "#/tasks?state=failed");
    await see(page, markup);
    assert.match(await page.title(), /QuorumQ/u);
    assert.deepEqual(errors, []);

    await goTo(page, `#/tasks/${id}`);
    await press(page, "Edit and run a copy");
    await page.getByLabel("Payload, as JSON").fill('{"id": 9007199254740995}');
    await page.getByRole("dialog").getByRole("button", { name: "Create" }).click();
    await see(page, "9007199254740995");
    const copy = page.url().split("/").at(-1) ?? "";
    assert.notEqual(copy, id);
    const text = await (await fetch(`${server.url}/v1/tasks/${copy}`)).text();
    assert.match(text, /"payload":\{"id":9007199254740995\}/u);
  });

  test("finds a task by its external id, and copies its attributes", needsBrowser, async () => {
    await api("POST", "queues/jobs/declare", "{}");
    const transactions = Array.from({ length: 300 }, (_, n) => {
      const attributes = { name: `job-${n}`, year: 2027 };
      return {
        operations: [{ op: "create", externalId: `${n}`, payload: {}, rank: 5, attributes }],
      };
    });
    await api("POST", "queues/jobs/transactions", JSON.stringify({ transactions }));
    const { page, errors } = await openPage(browser, `${server.url}/#/tasks?queue=jobs&text=7`);
    const first = page.locator("tbody tr", { has: page.locator(".external-id") }).first();
    assert.equal(await first.locator(".external-id").textContent(), "7");

    await first.getByRole("link").first().click();
    await press(page, "Edit and run a copy");
    await see(page, "The copy does not keep its rank.");
    const original = page.url();
    await page.getByRole("dialog").getByRole("button", { name: "Create" }).click();
    await page.waitForURL((url) => url.href !== original);
    const copy = await api<{ attributes: unknown }>("GET", `tasks/${page.url().split("/").at(-1)}`);
    assert.deepEqual(copy.attributes, { name: "job-7", year: 2027 });
    assert.deepEqual(errors, []);
  });

  test("acts on many tasks at once", needsBrowser, async () => {
    const ids = [];
    for (let i = 0; i < 5; i++) ids.push((await create("many")).id);
    const { page } = await openPage(browser, `${server.url}/#/tasks?queue=many`);
    await page.getByLabel(`Select ${ids[4]}`).waitFor();
    await page.getByLabel("Select all rows").click();
    await page.getByLabel(`Select ${ids[0]}`).click();
    await see(page, "4 tasks selected");
    await press(page, "Cancel", "Cancel tasks");
    await see(page, "4 tasks canceled");
    const states = ids.map(async (id) => (await api<TaskAnswer>("GET", `tasks/${id}`)).state);
    assert.deepEqual((await Promise.all(states)).sort(), [...Array(4).fill("canceled"), "ready"]);
  });

  test("counts the tasks that match a filter, then acts on all of them", needsBrowser, async () => {
    for (let i = 0; i < 3; i++) await createFailed("all", `broken ${i % 2}`);
    const { page } = await openPage(browser, `${server.url}/#/tasks?queue=all&state=failed`);
    await page.getByLabel("Reason").selectOption("permanent");
    await see(page, "No such task");
    await page.getByLabel("Reason").selectOption("out_of_attempts");
    await page.getByRole("cell", { name: "Out of attempts" }).first().waitFor();
    await page.getByLabel("Id, idempotency key, or text").fill("broken 0");
    await page.getByLabel("Created").selectOption("hour");
    await page.waitForURL(/text=broken.*made=hour|made=hour.*text=broken/u);
    await press(page, "Retry all");
    await see(page, "Retry 2 tasks?");
    await page.getByRole("dialog").getByRole("button", { name: "Retry all" }).click();
    await see(page, "2 tasks ready again");
    const { ready, failed } = await statsOf("all");
    assert.deepEqual([ready, failed], [2, 1]);
  });

  test(
    "changes the priority and due time of tasks that were created together",
    needsBrowser,
    async () => {
      const tasks = [0, 1, 2].map((payload) => ({ queue: "order", payload }));
      const body = JSON.stringify({ tasks });
      const made = await api<{ results: { task: TaskAnswer }[] }>("POST", "tasks/bulk", body);
      const [first, second, third] = made.results.map(({ task }) => task.id);
      const { page } = await openPage(browser, `${server.url}/#/tasks?queue=order`);
      await page.getByLabel(`Select ${third}`).click();
      await press(page, "Priority and time");
      await page.locator("select[name=priority]").selectOption("9");
      await page.getByRole("dialog").getByRole("button", { name: "Change" }).click();
      await see(page, "1 task set to priority 9");
      await goTo(page, `#/tasks/${first}`);
      await press(page, "Priority and time");
      await page.getByLabel("Not before").fill("2030-01-01T12:00");
      await page.getByRole("dialog").getByRole("button", { name: "Change" }).click();
      await see(page, "1 task delayed until 2030-01-01 12:00");
      const claim = '{"queues":["order"],"workerId":"w1"}';
      const claimed = [];
      for (let i = 0; i < 2; i++) claimed.push(await api<TaskAnswer>("POST", "tasks/claim", claim));
      assert.deepEqual(
        claimed.map(({ id }) => id),
        [third, second],
      );
    },
  );

  test("shows abandoned webhook deliveries and retries them", needsBrowser, async () => {
    const receiver = await WebhookReceiver.start((call) => (call === 0 ? 500 : 200));
    try {
      await api("PUT", "queues/%24webhook", '{"maxAttempts":1}');
      const { id } = await create("told", "{}", `,"webhook":"${receiver.url}"`);
      await api("POST", `tasks/${id}/cancel`);
      const { page } = await openPage(browser, `${server.url}/#/webhooks?queue=told`);
      await page.locator("td", { hasText: "Failed" }).waitFor();
      await see(page, /500/u);
      await page.getByRole("button", { name: "Retry", exact: true }).click();
      await page.locator("td", { hasText: "Delivered" }).waitFor();
      assert.equal(receiver.delivered.get(id), 1);
      await page.getByRole("link", { name: "1 of 1" }).click();
      await see(page, "Attempt 1");
    } finally {
      await receiver.stop();
    }
  });

  test(
    "navigates from a count to the latest failure reason by keyboard alone",
    needsBrowser,
    async () => {
      const id = await createFailed("stuck", "the first reason");
      const { page } = await openPage(browser, server.url);
      const open = async (role: "link" | "button", name: string | RegExp) => {
        await page.getByRole(role, { name }).first().focus();
        await page.keyboard.press("Enter");
      };
      await open("link", /^Failed \d/u);
      await page.waitForURL(/state=failed/u);
      await open("link", shortTaskId(id));
      await see(page, "the first reason");
      await open("button", "Retry");
      await page.getByRole("dialog").waitFor();
      await page.keyboard.press("Enter");
      await see(page, "1 task ready again");
      await failNext("stuck", "the second reason");
      await page.locator(".verdict", { hasText: "the second reason" }).waitFor();
    },
  );

  test("shows the newest lines of a log, and the output", needsBrowser, async () => {
    await create("wordy");
    const claim = '{"queues":["wordy"],"workerId":"w1"}';
    const { id, leaseToken } = await api<Claimed>("POST", "tasks/claim", claim);
    const say = (text: string) => {
      const log = Array.from({ length: 60 }, (_, i) => `${text} ${i}`);
      const body = JSON.stringify({ leaseToken, workerId: "w1", log });
      return api("POST", `tasks/${id}/heartbeat`, body);
    };
    await say("early");
    const { page } = await openPage(browser, `${server.url}/#/tasks/${id}`);
    const last = page.locator(".log li").last();
    const isSeen = `(() => {
      const [list, line] = [".log", ".log li:last-child"].map((one) => document.querySelector(one));
      return line.getBoundingClientRect().bottom <= list.getBoundingClientRect().bottom + 1;
    })()`;
    await last.filter({ hasText: "early 59" }).waitFor();
    assert.equal(await page.evaluate(isSeen), true);
    await say("late");
    await last.filter({ hasText: "late 59" }).waitFor();
    assert.equal(await page.evaluate(isSeen), true);
    for (const [text, replaces, shown] of [
      ["a draft", false, /^a draft$/u],
      ["<b>an answer", true, /^<b>an answer$/u],
    ] as const) {
      await api("POST", `tasks/${id}/output`, JSON.stringify({ leaseToken, text, replaces }));
      await page.locator(".output", { hasText: shown }).waitFor();
    }
  });

  test("supports keyboard navigation", needsBrowser, async () => {
    await create("by-keys");
    const { page } = await openPage(browser, server.url);
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    await page.keyboard.press("g");
    await page.keyboard.press("q");
    await page.getByRole("heading", { name: "Queues", exact: true }).waitFor();
    await page.keyboard.press("/");
    await page.keyboard.type("keys");
    await page.waitForURL(/text=keys/u);
    await see(page, "by-keys");
    await page.keyboard.press("Control+k");
    await page.keyboard.type("by-k");
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "by-keys" }).waitFor();
  });

  test("has no accessibility violations in light, dark, wide and narrow layouts", {
    ...needsBrowser,
    timeout: 240_000,
  }, async () => {
    const failed = await createFailed("axe", "why");
    await create("axe");
    await api("PUT", "limits/axe", '{"concurrency":3,"rate":5}');
    await api("PUT", "schedules/axe", '{"queue":"axe","payload":1,"cron":"0 6 * * *"}');
    const steps = [
      { name: "a", queue: "flow", payload: 1 },
      { name: "b", queue: "flow", payload: 1, after: ["a"] },
    ];
    await api("POST", "workflows", JSON.stringify({ id: "axe", tasks: steps }));
    const elections = [{ election: "axe", candidate: "c1", ttlSeconds: 60 }];
    await api("POST", "elections/campaign", JSON.stringify({ elections }));
    const few = ["", "queues/axe", `tasks/${failed}`];
    const others = ["queues", "tasks", "workers", "schedules", "schedules/axe", "workflows"];
    others.push("workflows/axe", "batches", "errors", "limits", "elections", "cluster");
    // a page takes a second or two
    const pages = isNightly ? [...few, ...others] : few;
    const layouts = [
      { colorScheme: "light", viewport: { width: 1280, height: 800 } },
      { colorScheme: "dark", viewport: { width: 400, height: 800 } },
    ] as const;
    const barriers: string[] = [];
    for (const layout of layouts) {
      const { page, errors } = await openPage(browser, server.url, layout);
      for (const name of pages) {
        await goTo(page, `#/${name}`);
        await page.locator("main .panel, main table, main .tiles, main .nothing").first().waitFor();
        barriers.push(...(await findViolations(page)).map((one) => `${name}: ${one}`));
        const hidden = await page.evaluate("document.documentElement.scrollWidth - innerWidth");
        if (Number(hidden) > 0) barriers.push(`${name} is ${hidden} pixels wider than the screen`);
      }
      assert.deepEqual(errors, []);
    }
    assert.deepEqual(barriers, []);
  });
});

describe("with tokens", () => {
  test(
    "prompts for a token, keeps it per tab, and offers only the permitted actions",
    needsBrowser,
    async () => {
      const token = "w".repeat(40);
      const file = join(directory.path, "tokens.json");
      const entry = { token, subject: "reader", tenantId: "acme", roles: ["producer"] };
      writeFileSync(file, JSON.stringify([entry]));
      chmodSync(file, 0o600);
      const closed = await startServer(join(directory.path, "closed"), { AUTH_TOKENS_FILE: file });
      try {
        const { page, asked } = await openPage(browser, closed.url);
        await page.getByLabel("Token").fill("wrong");
        await page.getByRole("button", { name: "Sign in" }).click();
        await see(page, "does not know this token");
        assert.deepEqual(await findViolations(page), []);
        await page.getByLabel("Token").fill(token);
        await page.getByRole("button", { name: "Sign in" }).click();
        await seeHealthStatus(page);
        await page.reload();
        await see(page, "reader");
        const menu = await page.getByRole("navigation").getByRole("link").allInnerTexts();
        assert.equal(menu.includes("Tasks") && !menu.includes("Queues"), true, menu.join());
        assert.ok(asked.every((url) => !url.includes(token)));
        const task = { queue: "mail", payload: "for the guest", maxAttempts: 1 };
        const made = await fetch(`${closed.url}/v1/tasks`, {
          method: "POST",
          headers: { "content-type": "application/json", authorization: `Bearer ${token}` },
          body: JSON.stringify(task),
        });
        const { id } = (await made.json()) as TaskAnswer;
        await goTo(page, `#/tasks/${id}`);
        await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
        await press(page, "Share", "Copy the link");
        const link = (await page.evaluate("navigator.clipboard.readText()")) as string;
        const guest = await openPage(browser, link);
        await see(guest.page, "for the guest");
        assert.equal(await guest.page.getByRole("button", { name: /cancel|delete/iu }).count(), 0);
        assert.ok(guest.asked.every((url) => !url.includes(token)));
        await guest.page.context().close();
        const other = await page.context().newPage();
        await other.goto(closed.url);
        await other.getByLabel("Token").waitFor();
        await other.close();
        await page.getByRole("button", { name: "Sign out" }).click();
        await page.getByLabel("Token").waitFor();
      } finally {
        closed.signal("SIGKILL");
        await closed.ended;
      }
    },
  );
});

test(
  "the dashboard loads behind a path prefix, with or without a slash",
  needsBrowser,
  async (t) => {
    const proxy = createServer((request, response) => {
      const { url = "", method, headers } = request;
      if (!url.startsWith("/tools/queue")) return void response.writeHead(404).end();
      const target = server.url + url.replace(/^\/tools\/queue\/?/u, "/");
      const call = forward(target, { method, headers }, (upstream) => {
        upstream.pipe(response.writeHead(upstream.statusCode ?? 502, upstream.headers));
      });
      request.pipe(call.on("error", () => response.destroy()));
      response.once("close", () => call.destroy());
    });
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    t.after(() => proxy.close().closeAllConnections());
    const base = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}/tools/queue`;
    await create("prefixed");
    for (const rest of ["/#/queues", "#/queues", "?from=portal#/queues"]) {
      const { page, errors } = await openPage(browser, base + rest);
      await page.getByText("prefixed").first().waitFor();
      assert.deepEqual([errors, new URL(page.url()).pathname], [[], "/tools/queue/"]);
      await page.close();
    }
  },
);
