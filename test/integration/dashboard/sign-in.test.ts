/**
 * Signs in through a real OpenID Connect server in a real browser, from the click to the requested
 * page.
 */
import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import type { Browser, Page } from "../../../.ci/tools/playwright.ts";
import { freePort, freePorts, makeDirectory, type Server, startServer } from "../process.ts";
import { needsBrowser, openBrowser, openPage } from "./browser.ts";

const directory = makeDirectory();
let issuer: ChildProcess;
let browser: Browser;
let server: Server;

before(async () => {
  if (needsBrowser.skip) return;
  const port = await freePort();
  const ports = await freePorts();
  const program = fileURLToPath(new URL("issuer-child.mjs", import.meta.url));
  issuer = spawn(process.execPath, [program, String(port), `http://127.0.0.1:${ports.http}/`], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const file = join(directory.path, "issuers.json");
  const signIn = {
    clientId: "dashboard",
    clientSecret: "a secret & more",
    scope: "openid groups",
    label: "Acme",
  };
  const entry = {
    issuer: `http://127.0.0.1:${port}`,
    audience: "dashboard",
    rolesClaim: "groups",
    roleNames: { boss: "admin" },
    clockSkewSeconds: 0,
    signIn,
  };
  writeFileSync(file, JSON.stringify([entry]));
  chmodSync(file, 0o600);
  [browser, server] = await Promise.all([
    openBrowser(),
    startServer(join(directory.path, "data"), { QUORUMQ_AUTH_ISSUERS_FILE: file }, ports),
    once(issuer.stdout as NodeJS.ReadableStream, "data"),
  ]);
});

after(async () => {
  issuer?.kill();
  await browser?.close();
  server?.signal("SIGKILL");
  await server?.ended;
  directory.remove();
});

/** Signs in on the issuer's pages. */
async function passIssuer(page: Page, login: string): Promise<void> {
  await page.locator("[name=login]").fill(login);
  await page.locator("[name=password]").fill("x");
  await page.locator("[type=submit]").click();
  await page.locator("[type=submit]").click();
}

test("a user signs in with the issuer, stays signed in, and signs out", needsBrowser, async () => {
  const { page, errors, asked } = await openPage(browser, `${server.url}/#/queues/mail`);
  await page.getByRole("button", { name: "Sign in with Acme" }).click();
  await passIssuer(page, "boss");
  await page.getByRole("heading", { name: "mail" }).waitFor();
  assert.equal(page.url(), `${server.url}/#/queues/mail`);
  const renewed = page.waitForResponse(/\/sign-in\/renew$/u);

  // The issuer has a session already, so another tab needs no click.
  const other = await page.context().newPage();
  await other.goto(`${server.url}/#/limits`);
  await other.getByRole("heading", { name: "Limits" }).waitFor();
  await other.close();

  // The first token expires while the page is open.
  assert.equal((await renewed).status(), 200);
  const response = page.waitForResponse(/\/v1\/limits/u);
  await page.getByRole("link", { name: "Limits" }).click();
  assert.equal((await response).status(), 200);
  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByRole("link", { name: "Sign out of Acme, too" }).waitFor();
  assert.equal(await page.evaluate("sessionStorage.length + localStorage.length"), 0);
  assert.deepEqual(errors, []);
  assert.deepEqual(
    asked.filter((url) => /token/u.test(url)),
    [],
  );
});

test("a user without a role is told what to change", needsBrowser, async () => {
  const { page } = await openPage(browser, server.url);
  await page.getByRole("button", { name: "Sign in with Acme" }).click();
  await passIssuer(page, "guest");
  await page.getByRole("heading", { name: "You have no role here" }).waitFor();
  await page.getByText("guest").waitFor();
  // The callback URL of somebody else's sign-in must not sign anyone in.
  await page.goto(`${server.url}/?code=stolen&state=other`);
  await page.getByRole("button", { name: "Sign out" }).click();
  await page.goto(`${server.url}/?code=stolen&state=other`);
  await page.getByText("was started in another tab").waitFor();
  assert.equal(page.url(), `${server.url}/`);
});
