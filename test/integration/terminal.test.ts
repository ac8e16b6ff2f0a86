/** What a node prints on a terminal. log.test.ts covers the log elsewhere. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { type TestContext, test } from "node:test";
import { program, requires } from "../prerequisites.ts";
import { type Env, entry, freePorts, makeDirectory, portsEnv } from "./process.ts";

const script = program("script");
const needsScript = { ...requires(script), timeout: 60_000 };

/** Runs a node in a pseudoterminal, presses Ctrl-C after the line with `last`, and returns all lines. */
async function runOnTerminal(t: TestContext, last: string, settings: Env = {}) {
  const directory = makeDirectory();
  const ports = await freePorts();
  const env = {
    PATH: process.env["PATH"] ?? "",
    ...portsEnv(ports),
    QUORUMQ_STORAGE_PATH: directory.path,
    QUORUMQ_DEV: "true",
    ...settings,
  };
  const command = `exec "${process.execPath}" "${entry}" serve`;
  const args = ["--quiet", "--return", "--command", command, "/dev/null"];
  const child = spawn(script.name, args, { env, stdio: ["pipe", "pipe", "inherit"] });
  t.after(() => {
    child.kill("SIGKILL");
    directory.remove();
  });
  const exited = once(child, "exit");
  const lines: string[] = [];
  for await (const line of createInterface(child.stdout)) {
    lines.push(line.replace("^C", ""));
    if (line.includes(last)) child.stdin.write("\x03");
  }
  assert.deepEqual(await exited, [0, null], lines.join("\n"));
  return { lines: lines.filter((line) => line !== ""), url: `http://127.0.0.1:${ports.http}` };
}

test(
  "on a terminal, a node prints a few lines with the dashboard's URL",
  needsScript,
  async (t) => {
    const { lines, url } = await runOnTerminal(t, "Ctrl-C");
    // Warnings depend on the machine.
    const summary = lines.filter((line) => !/^\S+ WARN /.test(line));
    assert.ok(summary.length <= 6 && summary.includes(`  Dashboard  ${url}`), lines.join("\n"));
  },
);

test("on a terminal, the log settings still apply", needsScript, async (t) => {
  const text = await runOnTerminal(t, "Ctrl-C", { QUORUMQ_LOG_LEVEL: "info" });
  assert.match(text.lines.join("\n"), /^\S+ INFO {2}node serves /m);
  const json = await runOnTerminal(t, "node serves", { QUORUMQ_LOG_FORMAT: "json" });
  assert.ok(json.lines.map((line) => JSON.parse(line).text).includes("stopped"));
});
