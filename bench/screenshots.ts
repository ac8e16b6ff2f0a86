/**
 * Regenerates the README's dashboard screenshots, using Chromium and a node that runs demo.ts.
 *
 *   npx tsx bench/screenshots.ts [seconds] [folder]
 *
 * The demo first runs for the given number of seconds to fill the charts. If a folder is given,
 * screenshots of every page in light, dark and narrow layouts are saved there for visual review.
 *
 * Requires a build (`npm run build`), `npm -C bench run setup`, Chromium, and the Inter font
 * (Debian: fonts-inter).
 */
import { spawn } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Browser, Page } from "playwright-core";
import { openBrowser, openPages } from "./browser.ts";
import { sleep } from "./measure/sleep.ts";
import { NodeProcess } from "./node-process.ts";

const folder = fileURLToPath(new URL("../src/dashboard/pictures/", import.meta.url));
const demo = fileURLToPath(new URL("demo.ts", import.meta.url));
/** Matches the size in the README, scaled for high-DPI screens. */
const view = { viewport: { width: 1200, height: 1120 }, deviceScaleFactor: 1.5 };
/** Time for the charts, which render after the numbers, and for loaded rows to appear. */
const renderMs = 4_000;
const pageMs = 1_200;
const marginPixels = 12;

/** Saves a screenshot, cropped below the last fully visible panel. */
async function takeScreenshot(page: Page, path: string): Promise<void> {
  const bottoms = `[...document.querySelectorAll(".panel")].map((one) => one.getBoundingClientRect().bottom)`;
  const whole = ((await page.evaluate(bottoms)) as number[]).filter(
    (y) => y < view.viewport.height,
  );
  const height = Math.round(Math.max(...whole)) + marginPixels;
  await page.setViewportSize({ width: view.viewport.width, height });
  await sleep(pageMs);
  // Playwright cannot write WebP, which is a third of the size of a PNG here.
  const session = await page.context().newCDPSession(page);
  const options = { format: "webp", quality: 80 } as const;
  const { data } = await session.send("Page.captureScreenshot", options);
  writeFileSync(path, Buffer.from(data, "base64"));
  console.log(`${path}: ${Math.round((data.length * 0.75) / 1_000)} kB`);
}

const layouts = {
  light: { viewport: { width: 1440, height: 900 }, colorScheme: "light" },
  dark: { viewport: { width: 1440, height: 900 }, colorScheme: "dark" },
  narrow: { viewport: { width: 390, height: 844 }, colorScheme: "light" },
} as const;
const lists = [
  "queues",
  "tasks?state=failed",
  "errors",
  "workers",
  "schedules",
  "workflows",
  "limits",
  "webhooks",
];
const others = ["elections", "cluster", "queues/webhooks", "workflows/tutorial-12"];

async function screenshotAllPages(browser: Browser, task: string, target: string): Promise<void> {
  mkdirSync(target, { recursive: true });
  for (const [layout, options] of Object.entries(layouts)) {
    const [page] = await openPages(browser, node, [""], options);
    for (const path of ["", task, ...lists, ...others]) {
      await page?.evaluate(`location.hash = ${JSON.stringify(`#/${path}`)}`);
      await sleep(pageMs);
      const name = path.replaceAll(/\W+/gu, "-") || "overview";
      await page?.screenshot({ path: join(target, `${layout}-${name}.png`) });
    }
  }
}

const seconds = Number(process.argv[2] ?? 180);
const node = await NodeProcess.start({ folder: "/var/tmp", env: {}, execArgv: [] });
const { http, token } = node.target;
const demoProcess = spawn(process.execPath, ["--import", "tsx", demo, http], {
  env: { ...process.env, QUORUMQ_TOKEN: token },
  stdio: ["ignore", "ignore", "inherit"],
});
try {
  await sleep(seconds * 1_000);
  const headers = { authorization: `Bearer ${token}` };
  const response = await fetch(`${http}/v1/tasks?queue=webhooks&state=failed&limit=1`, { headers });
  const { tasks } = (await response.json()) as { tasks: { id: string }[] };
  const browser = await openBrowser();
  const task = `tasks/${tasks[0]?.id}`;
  const screenshots = { overview: "", task: `#/${task}` };
  for (const [name, path] of Object.entries(screenshots)) {
    const [page] = await openPages(browser, node, [path], view);
    await sleep(renderMs);
    if (page) await takeScreenshot(page, `${folder}${name}.webp`);
  }
  const target = process.argv[3];
  if (target !== undefined) await screenshotAllPages(browser, task, target);
  await browser.close();
} finally {
  demoProcess.kill();
  await node.stop();
}
process.exit();
