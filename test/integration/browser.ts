/** A page in a real browser (Debian's chromium), for the examples that run in one. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { browserPath } from "./dashboard/browser.ts";
import { makeDirectory } from "./process.ts";

export interface Page {
  /** The page's origin, as the browser serializes it. */
  readonly origin: string;
  /** Resolves when the page has requested /begun. */
  readonly hasBegun: Promise<void>;
  /** Opens the page. @returns what it posts to /done */
  run(html: string): Promise<string>;
  close(): void;
}

export async function openPage(): Promise<Page> {
  let page = "";
  let begun: () => void = () => undefined;
  const hasBegun = new Promise<void>((resolve) => {
    begun = resolve;
  });
  let done: (text: string) => void = () => undefined;
  const server = createServer(async (request, response) => {
    if (request.url === "/begun") begun();
    if (request.url === "/done") {
      const parts: Buffer[] = [];
      for await (const part of request) parts.push(part as Buffer);
      done(Buffer.concat(parts).toString());
    }
    response.setHeader("content-type", "text/html; charset=utf-8");
    response.end(request.url === "/" ? page : "");
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return {
    origin,
    hasBegun,
    async run(html) {
      page = html;
      const directory = makeDirectory();
      const flags = ["--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run"];
      const args = [...flags, `--user-data-dir=${directory.path}`, origin];
      // The browser's child processes inherit its pipes, so "close" means that all have ended, and
      // that none writes to the directory any more.
      const child = spawn(browserPath ?? "chromium", args, { detached: true });
      child.stdout.resume();
      child.stderr.resume();
      const ended = once(child, "close").then(() => "the browser ended");
      const text = new Promise<string>((resolve) => {
        done = resolve;
      });
      const result = await Promise.race([text, ended]);
      if (child.pid && child.exitCode === null) process.kill(-child.pid, "SIGKILL");
      await ended;
      directory.remove();
      return result;
    },
    close: () => server.close(),
  };
}
