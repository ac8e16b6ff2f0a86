/** What a developer does in the dashboard: trace errors, find tasks and workers, edit schedules. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, type TestContext, test } from "node:test";
import type {
  Browser,
  BrowserContextOptions,
  Locator,
  Page,
} from "../../../.ci/tools/playwright.ts";
import { shortTaskId } from "../../../src/common/base/task/id.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { findViolations, goTo, needsBrowser, openBrowser, openPage, press } from "./browser.ts";

const directory = makeDirectory();
const tokens = { all: "a".repeat(40), restricted: "r".repeat(40), monitor: "m".repeat(40) };
let browser: Browser;
let server: Server;

before(async () => {
  if (needsBrowser.skip) return;
  const file = join(directory.path, "tokens.json");
  const entries = [
    { token: tokens.all, subject: "all", roles: ["admin", "producer", "worker"] },
    { token: tokens.restricted, subject: "restricted", roles: ["producer"], queues: ["allowed"] },
    { token: tokens.monitor, subject: "monitor", roles: ["monitor"] },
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

async function apiText(method: string, path: string, body?: object | string): Promise<string> {
  const response = await fetch(`${server.url}/v1/${path}`, {
    method,
    headers: { "content-type": "application/json", authorization: `Bearer ${tokens.all}` },
    body: (typeof body === "object" ? JSON.stringify(body) : body) ?? null,
  });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path}: ${text}`);
  return text;
}

const api = async (method: string, path: string, body?: object) =>
  JSON.parse(await apiText(method, path, body));

/** Opens a page, which must raise no uncaught error, and closes it after the test. */
async function open(
  t: TestContext,
  hash: string,
  token = tokens.all,
  options: BrowserContextOptions = {},
) {
  const watched = await openPage(browser, "about:blank", options);
  const { page, errors } = watched;
  t.after(async () => {
    await page.context().close();
    assert.deepEqual(errors, []);
  });
  await page.addInitScript(`sessionStorage.setItem("quorumq-token", "${token}")`);
  await page.goto(`${server.url}/${hash}`);
  return watched;
}

const textOf = async (locator: Locator) => (await locator.allInnerTexts()).join("\n");
const see = (page: Page, text: string | RegExp) => page.getByText(text).first().waitFor();

function exceptionAt(line: number, message = "no address") {
  const stack = [
    `TypeError: ${message}`,
    "    at check (/app/node_modules/mailer/check.js:3:9)",
    `    at render (/app/src/mail.ts:${line}:7)`,
    "    at process.processTicksAndRejections (node:internal/process/task_queues:95:5)",
  ].join("\n");
  return {
    type: "TypeError",
    message,
    stack,
    causes: [{ type: "RangeError", message: "the cause" }],
  };
}

/** Claims the next task of a queue, and fails the attempt or, if `isPermanent`, the task. */
async function failNext(
  queue: string,
  exception: { message: string },
  isPermanent = false,
): Promise<string> {
  const { id, leaseToken } = await api("POST", "tasks/claim", {
    queues: [queue],
    workerId: "w1",
    waitSeconds: 20,
  });
  const body = { leaseToken, workerId: "w1", error: exception.message, exception };
  if (isPermanent) await api("POST", `tasks/${id}/result`, { ...body, state: "failed" });
  else await api("POST", `tasks/${id}/nack`, body);
  return id;
}

const enqueue = (queue: string, options: object = {}) =>
  api("POST", "tasks", { queue, payload: 1, maxAttempts: 1, ...options });

test(
  "one click leads from the overview to the line that threw, and one retries all equal errors",
  needsBrowser,
  async (t) => {
    for (const line of [40, 12, 12]) {
      await enqueue("mail");
      await failNext("mail", exceptionAt(line, line === 40 ? "another bug" : undefined));
    }
    await enqueue("mail");
    await failNext("mail", exceptionAt(12), true);
    await enqueue("mail", { maxAttempts: 5, backoffPolicy: "fixed", backoffSeconds: 3600 });
    await failNext("mail", exceptionAt(12));
    const { page } = await open(t, "");
    await page.getByRole("link", { name: /^Failed 4/u }).waitFor();
    await see(page, "mail.ts:12");
    await page.getByRole("link", { name: "TypeError: no address" }).click();
    const group = page.getByRole("article").filter({ hasText: "no address" });
    await group.locator("[data-frame=origin]", { hasText: "src/mail.ts:12:7" }).waitFor();
    assert.equal(await group.locator("[data-frame=library]").count(), 2);
    assert.match(
      await textOf(group),
      /1 retrying\s+3 failed.*UTC.*Caused by RangeError: the cause/su,
    );
    assert.deepEqual(await findViolations(page), []);
    await group.getByRole("button", { name: "Retry all" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Retry all" }).click();
    await see(page, "3 tasks ready again");
    await group.getByRole("button", { name: "Run all now" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Run all now" }).click();
    await group.waitFor({ state: "detached" });
    const { ready, failed } = await api("GET", "queues/mail/stats");
    assert.deepEqual([ready, failed], [4, 1]);
  },
);

test(
  "a task shows the exception of each attempt, and is found by its short id",
  needsBrowser,
  async (t) => {
    await enqueue("twice", { maxAttempts: 2, backoffSeconds: 0.001 });
    await failNext("twice", exceptionAt(21, "the first"));
    const id = await failNext("twice", exceptionAt(22, "the second"));
    const newer = await enqueue("twice", { idempotencyKey: "order-7" });
    const { page } = await open(t, "#/tasks?queue=twice", tokens.all, {
      timezoneId: "Asia/Kolkata",
    });
    await page.getByRole("link", { name: shortTaskId(id) }).waitFor();
    assert.deepEqual(await page.locator("a.id").allInnerTexts(), [newer.id, id].map(shortTaskId));
    await page.getByLabel("Id, idempotency key").fill("order-7");
    await page.getByRole("link", { name: shortTaskId(id) }).waitFor({ state: "detached" });
    await page.getByRole("link", { name: shortTaskId(newer.id) }).waitFor();
    await page.getByLabel("Id, idempotency key").fill(shortTaskId(id));
    await see(page, "Found by id");
    assert.deepEqual(await page.locator("a.id").allInnerTexts(), [shortTaskId(id)]);
    for (const [text, found] of [
      ["order-7", newer.id],
      [shortTaskId(id), id],
    ]) {
      await page.keyboard.press("Control+k");
      await page.getByLabel("Queue, task or page").fill(text);
      await page.getByRole("option", { name: text }).click();
      await page.getByRole("heading", { name: `Task ${shortTaskId(found)}` }).waitFor();
    }
    await page.locator("summary", { hasText: "TypeError: the first" }).click();
    await see(page, "mail.ts:21:7");
    assert.match(await textOf(page.locator("time.exact").first()), /UTC\+5:30$/u);
    await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await page.locator(".verdict").getByRole("button", { name: "Copy the stack trace" }).click();
    await page.locator(".verdict .lucide-check").waitFor();
    assert.equal(
      await page.evaluate("navigator.clipboard.readText()"),
      `${exceptionAt(22, "the second").stack}\nCaused by: RangeError: the cause`,
    );
  },
);

test(
  "a token sees only the errors of its queues, and none without a role for tasks",
  needsBrowser,
  async (t) => {
    for (const queue of ["allowed", "hidden"]) {
      await enqueue(queue);
      await failNext(queue, exceptionAt(1, `bug in ${queue}`));
    }
    const { page } = await open(t, "", tokens.restricted);
    for (const hash of ["#/", "#/errors"]) {
      await goTo(page, hash);
      await page
        .locator(hash === "#/" ? ".latest-errors" : "article", { hasText: "bug in allowed" })
        .waitFor();
      assert.doesNotMatch(await textOf(page.locator("main")), /hidden|Retry all/u);
    }
    const monitor = await open(t, "", tokens.monitor);
    await monitor.page.locator(".verdict h2").waitFor();
    await goTo(monitor.page, "#/errors");
    await see(monitor.page, "has no access");
    assert.deepEqual(
      monitor.asked.filter((url) => url.includes("/v1/tasks")),
      [],
    );
  },
);

test(
  "a new schedule has a preview, errors at its fields, and replaces no other",
  needsBrowser,
  async (t) => {
    await api("PUT", "schedules/taken", { queue: "kept", payload: 1, cron: "0 0 1 1 *" });
    const { page } = await open(t, "#/schedules", tokens.all, { timezoneId: "America/New_York" });
    await press(page, "New schedule");
    const dialog = page.getByRole("dialog");
    const fill = (label: string, text: string) =>
      dialog.getByLabel(label, { exact: true }).fill(text);
    const isRejected = async (name: string) => {
      await dialog.getByRole("button", { name: "Create" }).click();
      await dialog.locator(`[name=${name}][aria-invalid=true]:focus`).waitFor();
    };
    await fill("Name", "taken");
    await fill("Queue", "reports");
    await fill("Cron expression", "15 6 1 1 *");
    await fill("Time zone", "Asia/Tokyo");
    await see(page, /-01-01 06:15 Asia\/Tokyo/u);
    await isRejected("name");
    assert.equal((await api("GET", "schedules/taken")).queue, "kept");
    await fill("Name", "yearly");
    await dialog.getByText("Options of the tasks").click();
    await fill("Lease", "2d");
    await dialog.getByText("Options of the tasks").click();
    await isRejected("leaseSeconds");
    assert.deepEqual(await findViolations(page), []);
    await fill("Lease", "5m");
    await dialog.getByRole("button", { name: "Create" }).click();
    await page.getByRole("heading", { name: "yearly" }).waitFor();
    await page
      .getByRole("main")
      .getByText(/-01-01 06:15 Asia\/Tokyo/u)
      .first()
      .waitFor();
    assert.equal((await api("GET", "schedules/yearly")).leaseSeconds, 300);
  },
);

test("a queue's page shows its times, tasks, workers and definition", needsBrowser, async (t) => {
  const limits = [{ name: "bank", concurrency: 10 }];
  const definition = { queue: "payouts", settings: { maxAttempts: 3 }, limits };
  await api("POST", "definitions", { definitions: [definition] });
  await api("PUT", "queues/payouts", { maxAttempts: 7 });
  for (const queue of ["payouts", "payouts", "elsewhere"]) await enqueue(queue);
  const id = await failNext("payouts", exceptionAt(1));
  for (const queue of ["payouts", "elsewhere"])
    await api("POST", "tasks/claim", { queues: [queue], workerId: `of-${queue}`, waitSeconds: 20 });
  const { page } = await open(t, "#/queues/payouts");
  const panel = (name: string) => page.locator(`.panel[aria-label="${name}"]`);
  await panel("Times")
    .filter({ hasText: /Waiting time\d.*Duration\d/u })
    .waitFor();
  await panel("Newest tasks")
    .getByRole("link", { name: shortTaskId(id) })
    .waitFor();
  await panel("Workers").getByText("of-payouts").waitFor();
  assert.doesNotMatch(await textOf(panel("Workers")), /of-elsewhere/u);
  await panel("Definition")
    .filter({ hasText: /OverridesmaxAttempts.*concurrency 10/u })
    .waitFor();
  assert.deepEqual(await findViolations(page), []);
  await page.getByRole("button", { name: "Reset overrides" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Reset" }).click();
  await panel("Definition").filter({ hasText: "OverridesNone" }).waitFor();
  assert.equal((await api("GET", "queues/payouts")).maxAttempts, 3);
});

test("an edit of a schedule changes nothing but the edited field", needsBrowser, async (t) => {
  const payload = '{"z": 1.0, "2":"\\u00e9",\r\n"1":9007199254740993}';
  const fields = {
    queue: "edited",
    cron: "0 3 1 1 *",
    timeZone: "Europe/Berlin",
    endAt: "2099-01-01T00:00:00.5Z",
    overlap: "skip",
    tags: ["a"],
    traceState: "a=b",
  };
  await apiText(
    "PUT",
    "schedules/edited",
    `{"payload":${payload},${JSON.stringify(fields).slice(1)}`,
  );
  await api("POST", "schedules/edited/pause", {});
  const before = await apiText("GET", "schedules/edited");
  const { page } = await open(t, "#/schedules/edited");
  await press(page, "Edit");
  await page.getByLabel("Cron expression").fill("0 4 1 1 *");
  await page.getByRole("button", { name: "Save" }).click();
  await see(page, "edited saved");
  assert.equal(await apiText("GET", "schedules/edited"), before.replace("0 3 1 1 *", "0 4 1 1 *"));
  await api("PUT", "queues/edited", { maxAttempts: 13 });
  assert.equal((await api("GET", "schedules/edited")).maxAttempts, 13);
});

test(
  "idle workers are listed, and workflows are filtered and show their errors",
  needsBrowser,
  async (t) => {
    for (const id of ["film-1", "film-2", "song-1"]) {
      await api("POST", "workflows", { id, tasks: [{ name: "cut", queue: id, payload: 1 }] });
      if (id !== "film-2") await failNext(id, exceptionAt(5, "no codec"), true);
    }
    const claim = { queues: ["quiet"], workerId: "sleeper", waitSeconds: 30 };
    const work = async (): Promise<void> => {
      if ((await apiText("POST", "tasks/claim", claim)) === "") await work();
    };
    const waiting = work().catch(() => undefined);
    const { page } = await open(t, "#/workers");
    await page.getByRole("row", { name: /sleeper.*idle.*quiet/u }).waitFor();
    await enqueue("quiet");
    await waiting;
    await goTo(page, "#/workflows?state=failed");
    await see(page, "2 workflows");
    await page.getByLabel("Text in the workflow id").fill("film");
    await see(page, /^1 workflow$/u);
    await page.getByRole("link", { name: "film-1" }).click();
    await page.getByRole("row", { name: /cut.*Failed.*no codec.*\d m?s$/u }).waitFor();
  },
);

test(
  "long queue names fit a narrow screen, and break only between words",
  needsBrowser,
  async (t) => {
    const names = [
      "billing.invoices_monthly:statements-for-enterprise.customers",
      `unbroken${"w".repeat(120)}`,
    ];
    for (const name of names) {
      await enqueue(name);
      await failNext(name, exceptionAt(7));
    }
    const findBreaks = `(() => {
    const broken = [];
    const texts = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
      for (const { 0: word, index } of texts.currentNode.data.matchAll(/billing|invoices|monthly|statements|enterprise|customers|unbrokenw+/g)) {
        const range = new Range();
        range.setStart(texts.currentNode, index);
        range.setEnd(texts.currentNode, index + word.length);
        if (new Set([...range.getClientRects()].map(({ top }) => top)).size > 1) broken.push(word);
      }
    }
    return [broken, document.documentElement.scrollWidth - innerWidth];
  })()`;
    const { page } = await open(t, "", tokens.all, { viewport: { width: 360, height: 800 } });
    const pages = {
      "": ".latest-errors",
      queues: "table",
      errors: "article",
      [`queues/${names[0]}`]: "[data-state=failed]",
      [`queues/${names[1]}`]: "[data-state=failed]",
    };
    for (const [path, selector] of Object.entries(pages)) {
      await goTo(page, `#/${path}`);
      await page.locator(`main ${selector}`).first().waitFor();
      assert.deepEqual(await page.evaluate(findBreaks), [[], 0], path);
    }
  },
);
