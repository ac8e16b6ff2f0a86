/**
 * `npm -C bench run power-cut`: simulates a power failure while tasks are being created, and counts
 * how many acknowledged tasks survive. Requires root. Systems that are not installed are skipped.
 *
 *   npm -C bench run power-cut -- [cuts, default 3] [seconds of load before each cut, default 5]
 *                                [--only <start of a system's title>]
 *
 * Exits with code 1 if QuorumQ lost a task, its payload or its idempotency key.
 */
import { spawnSync } from "node:child_process";
import { parseArgs } from "node:util";
import { sleep } from "./measure/sleep.ts";
import { type Candidate, candidates } from "./peers/power-cut-systems.ts";
import { PowerDisk } from "./peers/power-disk.ts";

/** Number of concurrent creates. */
const inFlight = 64;
const programs: Readonly<Record<string, string>> = {
  BullMQ: "redis-server",
  beanstalkd: "beanstalkd",
};

interface Cut {
  readonly acknowledged: number;
  readonly lost: number;
  /** How long before the cut the first lost task had been acknowledged. */
  readonly lostSeconds: number;
}

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { only: { type: "string", default: "" } },
});
const [cuts = 3, seconds = 5] = positionals.map(Number);
const chosen = candidates.filter(({ title }) => title.startsWith(values.only));
if (chosen.length === 0) {
  console.error(`--only: must start one of ${candidates.map(({ title }) => title).join("; ")}`);
  process.exit(64);
}
for (const candidate of chosen) {
  const program = programs[candidate.title.split(",")[0] ?? ""];
  if (program !== undefined && spawnSync(program, ["-v"]).error !== undefined) {
    console.log(`SKIPPED ${candidate.title}: ${program} is not installed`);
    continue;
  }
  const all: Cut[] = [];
  for (let i = 0; i < cuts; i++) all.push(await cutOnce(candidate));
  const acknowledged = all.reduce((sum, cut) => sum + cut.acknowledged, 0);
  const lost = all.reduce((sum, cut) => sum + cut.lost, 0);
  const longest = Math.max(...all.map((cut) => cut.lostSeconds)).toFixed(2);
  const since = lost === 0 ? "" : `: the last ${longest} s at worst`;
  console.log(`${candidate.title}: ${lost} of ${acknowledged} lost in ${cuts} cuts${since}`);
  if ((lost > 0 || acknowledged === 0) && program === undefined) process.exitCode = 1;
}
// Connections to the killed servers would keep the process alive.
process.exit();

async function cutOnce({ create }: Candidate): Promise<Cut> {
  const disk = new PowerDisk("/var/tmp");
  const system = create(disk.path);
  try {
    await system.start();
    const cut = await disk.arm();
    const ackedAt: number[] = [];
    let next = 0;
    let isOn = true;
    const produce = async () => {
      while (isOn) {
        const number = next++;
        await system.create(number);
        if (isOn) ackedAt[number] = performance.now();
      }
    };
    // Creates that are in flight during the cut never complete.
    for (let i = 0; i < inFlight; i++) produce().catch(() => undefined);
    await sleep(seconds * 1000 + Math.random() * 1000);
    isOn = false;
    const cutAt = performance.now();
    await cut();
    await system.kill();
    disk.restart();
    await system.start();
    const storedTasks = await system.storedTasks();
    let acknowledged = 0;
    const lost: number[] = [];
    for (const [number, at] of ackedAt.entries()) {
      if (at === undefined) continue;
      acknowledged++;
      if (!storedTasks.has(number)) lost.push(at);
    }
    const lostSeconds =
      lost.length === 0 ? 0 : (cutAt - lost.reduce((a, b) => Math.min(a, b))) / 1000;
    return { acknowledged, lost: lost.length, lostSeconds };
  } finally {
    await system.kill();
    disk.remove();
  }
}
