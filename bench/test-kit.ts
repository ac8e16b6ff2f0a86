/**
 * Measures how fast the test kit starts and moves through time, and compares its start with that of
 * `quorumq serve`. Each round uses new processes.
 *
 *   npm run build && npx tsx bench/test-kit.ts [path of another build's main.cjs]
 */
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { freePort } from "./free-port.ts";

const root = fileURLToPath(new URL("..", import.meta.url));
const main = process.argv[2] ?? join(root, "dist/main.cjs");
const rounds = 3;

const program = `
const times = {};
async function time(name, step) {
  const fromMs = performance.now();
  const value = await step();
  times[name] = performance.now() - fromMs;
  return value;
}
const { defineTask } = await time("import quorumq", () => import("quorumq"));
const { createTestServer } = await time("import quorumq-server/testing", () => import("./dist/testing/index.js"));
const options = { backoffPolicy: "fixed", backoffSeconds: "6h", backoffMaxSeconds: "6h" };
const mail = defineTask({ name: "mail", options, handler(_, { task }) {
  if (task.attempt < 5) throw new Error("down");
} });
const report = defineTask({ name: "report", handler() {} });
const start = () => createTestServer({ tasks: [mail, report] });
const first = await time("first createTestServer", start);
await time("four failures over a day, and a success", async () => {
  const handle = await first.client.tasks.enqueue(mail, {});
  await first.advance("1d");
  await handle.result();
  await first.close();
});
const later = await time("second createTestServer", start);
await time("an idle year", () => later.advance("365d"));
await later.client.schedules.set("daily", report.with({}), { cron: "0 2 * * *" });
await time("a year of a daily schedule", () => later.advance("365d"));
await later.close();
console.log(JSON.stringify(times));
`;

/** Returns the ms from spawning `serve` until it serves. */
async function timeServe(): Promise<number> {
  const path = mkdtempSync(join(tmpdir(), "quorumq-bench-"));
  const flags = [`--storage.path=${path}`, `--http.port=${await freePort()}`, "--dev"];
  flags.push(`--grpc.addr=127.0.0.1:${await freePort()}`, "--metrics.addr=off");
  const fromMs = performance.now();
  const child = spawn(process.execPath, [main, "serve", ...flags]);
  for await (const line of createInterface(child.stdout)) if (line.includes("node serves")) break;
  const ms = performance.now() - fromMs;
  child.kill("SIGKILL");
  await once(child, "exit");
  rmSync(path, { recursive: true });
  return ms;
}

const samples: Record<string, number>[] = [];
for (let round = 0; round < rounds; round++) {
  const args = ["--input-type=module", "--eval", program];
  const times = JSON.parse(execFileSync(process.execPath, args, { cwd: root, encoding: "utf8" }));
  samples.push({ "quorumq serve": await timeServe(), ...times });
}
for (const name of Object.keys(samples[0] ?? {})) {
  const sorted = samples.map((sample) => sample[name] ?? 0).sort((a, b) => a - b);
  console.log(`${(sorted[rounds >> 1] ?? 0).toFixed(0).padStart(6)} ms  ${name}`);
}
