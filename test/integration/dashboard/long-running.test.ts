/** Steps, signals, child tasks and batches in the dashboard. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, type TestContext, test } from "node:test";
import type { Browser, Page } from "../../../.ci/tools/playwright.ts";
import { shortTaskId } from "../../../src/common/base/task/id.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { findViolations, goTo, needsBrowser, openBrowser, openPage, press } from "./browser.ts";

const directory = makeDirectory();
const tokens = { all: "a".repeat(40), worker: "w".repeat(40) };
let browser: Browser;
let server: Server;

before(async () => {
  if (needsBrowser.skip) return;
  const file = join(directory.path, "tokens.json");
  const entries = [
    { token: tokens.all, subject: "all", roles: ["admin", "producer", "worker"] },
    { token: tokens.worker, subject: "worker", roles: ["worker"] },
  ].map((entry) => ({ ...entry, tenantId: "acme" }));
  writeFileSync(file, JSON.stringify(entries), { mode: 0o600 });
  const starting = startServer(join(directory.path, "node"), { AUTH_TOKENS_FILE: file });
  [browser, server] = await Promise.all([openBrowser(), starting]);
});

after(async () => {
  if (needsBrowser.skip) return;
  await browser.close();
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

/** Sends a POST, or a GET if there is no body. */
async function api(path: string, body?: object) {
  const response = await fetch(`${server.url}/v1/${path}`, {
    method: body ? "POST" : "GET",
    headers: { "content-type": "application/json", authorization: `Bearer ${tokens.all}` },
    body: body ? JSON.stringify(body) : null,
  });
  const text = await response.text();
  assert.ok(response.ok, `${path}: ${text}`);
  return JSON.parse(text);
}

/** Claims the next task of a queue, and returns functions that act under its lease. */
async function claim(queue: string) {
  const workerId = "w1";
  const request = { queues: [queue], workerId, waitSeconds: 20, leaseSeconds: 600 };
  const { id, leaseToken } = await api("tasks/claim", request);
  return {
    id: id as string,
    settle: (verb: string, body: object) =>
      api(`tasks/${id}/${verb}`, { ...body, leaseToken, workerId }),
    async steps(...operations: readonly object[]): Promise<void> {
      const items = operations.map((operation) => ({ ...operation, taskId: id, leaseToken }));
      const { results } = await api("tasks/steps", { items });
      for (const result of results) assert.equal(result.code, undefined, result.error);
    },
  };
}

async function start(queue: string) {
  await api("tasks", { queue, payload: { order: 7 } });
  return claim(queue);
}

/** Opens a page, which must raise no uncaught error, and closes it after the test. */
async function open(t: TestContext, hash: string, token = tokens.all): Promise<Page> {
  const { page, errors } = await openPage(browser, "about:blank");
  t.after(async () => {
    await page.context().close();
    assert.deepEqual(errors, []);
  });
  await page.addInitScript(`sessionStorage.setItem("quorumq-token", "${token}")`);
  await page.goto(`${server.url}/${hash}`);
  return page;
}

const see = (page: Page, text: string | RegExp) => page.getByText(text).first().waitFor();

/** Checks the page's accessibility, and that it fits a narrow screen. */
async function checkLayout(page: Page): Promise<void> {
  assert.deepEqual(await findViolations(page), []);
  await page.setViewportSize({ width: 400, height: 800 });
  const hidden = await page.evaluate("document.documentElement.scrollWidth - innerWidth");
  assert.ok(Number(hidden) <= 0, `the page is ${hidden} pixels wider than the screen`);
  await page.setViewportSize({ width: 1280, height: 720 });
}

test("shows what a task waits for, and sends it the signal", needsBrowser, async (t) => {
  const { id, steps } = await start("orders");
  await api(`tasks/${id}/signals`, { name: "reminder", payload: { by: "mail" } });
  await steps(
    { op: "save", name: "quote", result: { cents: 4200 } },
    { op: "save", name: "<b>pdf</b>?#", result: { end: "the last field", pdf: "x".repeat(5_000) } },
    { op: "checkpoint", name: "pages", rounds: 3, result: 12 },
    { op: "sleep", name: "cooling off", durationSeconds: 0 },
    { op: "wait", name: "approval", signal: "approved", timeoutSeconds: "7d" },
    { op: "suspend", names: ["approval"] },
  );
  const page = await open(t, `#/tasks/${id}`);
  await page.locator(".page-head", { hasText: "waits for the signal approved" }).waitFor();
  await see(page, '{"cents":4200}');
  await see(page, "Signal reminder arrived, and is unread");
  await see(page, "pages has finished 3 rounds");
  const large = page.getByRole("listitem").filter({ hasText: "<b>pdf</b>?#" });
  await large.getByText("Show the result").click();
  await see(page, "the last field");
  await checkLayout(page);

  await press(page, "Send signal");
  assert.equal(await page.getByLabel("Signal name").inputValue(), "approved");
  const submit = page.getByRole("dialog").getByRole("button", { name: "Send" });
  await page.getByLabel("Payload, as JSON").fill("{");
  await submit.click();
  await see(page, "Enter valid JSON");
  await page.getByLabel("Payload, as JSON").fill('{"by":9007199254740993}');
  await submit.click();
  await see(page, "approval received the signal approved");
  await see(page, '{"by":9007199254740993}');
  assert.equal((await claim("orders")).id, id);
});

test("links a parent and its child, and retries from a step", needsBrowser, async (t) => {
  const { id, steps } = await start("checkout");
  await steps(
    ...Array.from({ length: 60 }, (_, i) => ({ op: "save", name: `item ${i}`, result: i })),
    { op: "invoke", name: "charge", task: { queue: "charge", payload: 1 } },
    { op: "suspend", names: ["charge"] },
  );
  const child = await claim("charge");
  const page = await open(t, `#/tasks/${child.id}`);
  await page.getByRole("link", { name: shortTaskId(id) }).click();
  await page.locator(".page-head", { hasText: "waits for a child task" }).waitFor();
  await page.getByRole("link", { name: shortTaskId(child.id) }).waitFor();
  await child.settle("result", { state: "failed", error: "card declined" });
  await (await claim("checkout")).settle("result", { state: "failed", error: "not paid" });
  await page.locator(".verdict", { hasText: "not paid" }).waitFor();
  await see(page, "card declined");

  await press(page, /^Show \d+ earlier entries/u);
  await press(page, /^Retry from here\s*, item 2$/u);
  await see(page, "This step and 58 later steps are discarded");
  await page.getByRole("dialog").getByRole("button", { name: "Retry" }).click();
  await see(page, "could take effect a second time");
  await page.getByRole("dialog").getByRole("button", { name: "Repeat" }).click();
  await see(page, "The task runs again from item 2");
  await page.getByText("card declined").waitFor({ state: "detached" });
  const left = (await api(`tasks/${id}/steps`)).steps.map(({ name }: { name: string }) => name);
  assert.deepEqual(left, ["item 0", "item 1"]);
  assert.equal((await api(`tasks/${id}`)).state, "ready");
});

test(
  "names the step that threw, and skips a cleanup that no worker runs",
  needsBrowser,
  async (t) => {
    const { id, steps } = await start("shipping");
    const exception = {
      type: "HttpError",
      message: "503",
      stack: "HttpError: 503\n    at ship (a.js:1:1)",
    };
    await steps(
      { op: "open" },
      { op: "fail", name: "ship", error: "503", exception, delaySeconds: 600 },
      { op: "suspend", names: ["ship"], name: "ship" },
    );
    const page = await open(t, `#/tasks/${id}`);
    await see(page, "ship has failed 1 attempt, and is retried");
    await see(page, 'Step "ship", attempt 1 failed');
    await page.locator(".verdict", { hasText: "HttpError" }).waitFor();
    await press(page, "Cancel task", "Cancel task");
    await see(page, "waits for a worker to run its cleanup");
    await see(page, "ship was canceled");
    await checkLayout(page);
    await press(page, "Skip the cleanup", "Skip the cleanup");
    await see(page, "The task is canceled");
    assert.equal((await api(`tasks/${id}`)).state, "canceled");
  },
);

test("shows a batch's progress and results, and acts on it", needsBrowser, async (t) => {
  await api("batches", { id: "import-7", onFinish: { queue: "report", payload: 1 } });
  const member = (payload: number) => ({ queue: "rows", payload, batchId: "import-7" });
  await api("tasks/bulk", { tasks: Array.from({ length: 120 }, (_, i) => member(i)) });
  await (await claim("rows")).settle("result", { state: "completed", result: { rows: 31 } });
  const failed = await claim("rows");
  await failed.settle("result", { state: "failed", error: "no such column" });
  const page = await open(t, "#/batches");
  await page.getByRole("img", { name: "1 of 120 completed, 1 not" }).waitFor();
  await page.getByRole("link", { name: "import-7" }).click();
  await press(page, "Next page");
  await page.getByRole("button", { name: "Previous page" }).waitFor();
  await page.getByRole("link", { name: "Completed 1" }).click();
  await see(page, '{"rows":31}');
  await page.getByRole("link", { name: "Failed 1" }).click();
  await see(page, "no such column");
  await checkLayout(page);
  await page.getByRole("link", { name: shortTaskId(failed.id) }).click();
  await page.getByRole("link", { name: "import-7" }).click();

  await press(page, "Retry", "Retry");
  await page.getByRole("link", { name: "Ready 119" }).waitFor();
  await press(page, "Close batch", "Close batch");
  await see(page, "It finishes with its last task.");
  await press(page, "Cancel batch", "Cancel batch");
  await page.getByRole("link", { name: "Canceled 119" }).waitFor();
  await page.locator(".facts div", { hasText: "Follow-up on finish" }).getByRole("link").click();
  await page.getByRole("link", { name: "import-7" }).click();
  await press(page, "Delete", "Delete");
  await page.getByRole("heading", { name: "Batches" }).waitFor();
  await page.getByRole("status", { name: "Loading" }).waitFor({ state: "detached" });
  await page.getByRole("link", { name: "import-7" }).waitFor({ state: "detached" });
});

test("offers a worker's token no action on steps or batches", needsBrowser, async (t) => {
  const { id, steps } = await start("read-only");
  await steps({ op: "wait", name: "approved" }, { op: "suspend", names: ["approved"] });
  await api("batches", { id: "read-only" });
  const page = await open(t, `#/tasks/${id}`, tokens.worker);
  const actions = page.getByRole("button", { name: /signal|retry|batch/iu });
  await see(page, "approved waits for its signal");
  assert.equal(await actions.count(), 0);
  await goTo(page, "#/batches/read-only");
  await see(page, "It accepts tasks");
  assert.equal(await actions.count(), 0);
});
