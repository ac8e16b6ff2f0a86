/** Launches Chromium and provides page helpers for the dashboard tests. */
import assert from "node:assert/strict";
import { accessSync, constants, readFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { axePath } from "../../../.ci/tools/axe.ts";
import {
  type Browser,
  type BrowserContextOptions,
  chromium,
  type Page,
} from "../../../.ci/tools/playwright.ts";
import { requires } from "../../prerequisites.ts";

const names = ["chromium", "chromium-browser", "google-chrome"];

function findBrowser(): string | null {
  const folders = (process.env["PATH"] ?? "").split(delimiter);
  for (const path of folders.flatMap((folder) => names.map((name) => join(folder, name)))) {
    try {
      accessSync(path, constants.X_OK);
      return path;
    } catch {
      // Try the next name.
    }
  }
  return null;
}

export const browserPath = findBrowser();

export const needsBrowser = requires({ name: "Chromium", isPresent: browserPath !== null });

export function openBrowser(): Promise<Browser> {
  assert.ok(browserPath !== null);
  // Without a graphics card, Chromium would emulate one for every frame.
  const args = ["--no-sandbox", "--disable-gpu", "--disable-software-rasterizer"];
  return chromium.launch({ executablePath: browserPath, args });
}

/** Time in ms after which a page that does not show an element counts as stuck. */
const timeoutMs = 60_000;

export interface Watched {
  readonly page: Page;
  /** Uncaught errors and Content Security Policy violations. */
  readonly errors: readonly string[];
  /** URLs that the page requested. */
  readonly asked: readonly string[];
}

/** Opens a page in a fresh browser context. */
export async function openPage(
  browser: Browser,
  url: string,
  options: BrowserContextOptions = {},
): Promise<Watched> {
  const context = await browser.newContext(options);
  const page = await context.newPage();
  page.setDefaultTimeout(timeoutMs);
  const errors: string[] = [];
  const asked: string[] = [];
  page.on("pageerror", (error) => errors.push(String(error.stack)));
  page.on("console", (message) => {
    if (/Content Security Policy/iu.test(message.text())) errors.push(message.text());
  });
  page.on("request", (request) => asked.push(request.url()));
  await page.goto(url);
  return { page, errors, asked };
}

/** Navigates to another page of the dashboard, like a click in the menu. */
export async function goTo(page: Page, hash: string): Promise<void> {
  // Passed as a string, because the DOM globals are not declared in this program.
  await page.evaluate(`location.hash = ${JSON.stringify(hash)}`);
}

/** Clicks a button, then the confirmation button of its dialog. */
export async function press(page: Page, name: string | RegExp, agree?: string): Promise<void> {
  await page.getByRole("main").getByRole("button", { name }).first().click();
  if (agree === undefined) return;
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("button", { name: agree, exact: true }).click();
  await dialog.waitFor({ state: "detached" });
}

interface Violation {
  readonly id: string;
  readonly impact: string;
  readonly nodes: readonly { readonly html: string; readonly failureSummary: string }[];
}

const axe = readFileSync(axePath, "utf8");

/** Returns the serious and critical accessibility violations that axe reports. */
export async function findViolations(page: Page): Promise<readonly string[]> {
  // Evaluated through the debugger, which is exempt from the Content Security Policy.
  if (!(await page.evaluate('"axe" in window'))) await page.evaluate(axe);
  const run = 'axe.run(document, { resultTypes: ["violations"], preload: false })';
  const { violations } = (await page.evaluate(run)) as {
    readonly violations: readonly Violation[];
  };
  return violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .flatMap(({ id, nodes }) => {
      return nodes.map(({ html, failureSummary }) => `${id}: ${html}\n${failureSummary}`);
    });
}
