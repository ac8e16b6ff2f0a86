/**
 * Measures what a journal in front of LevelDB can save: the latency and CPU time of one small
 * durable write, using three methods.
 *
 *   npx tsx bench/micro/log-write.ts [folder on a real disk]
 */
import { constants, mkdtempSync, rmSync, writeSync } from "node:fs";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { createLevelKv } from "../../src/engine/storage/level/level-kv.ts";
import { median } from "../measurement.ts";

const rounds = 9;
const writes = 500;
const entry = Buffer.alloc(200, 1);

const folder = mkdtempSync(join(process.argv[2] ?? "/var/tmp", "quorumq-bench-"));
const kv = await createLevelKv(join(folder, "store"), { createIfMissing: true });
const log = await open(
  join(folder, "log"),
  constants.O_CREAT | constants.O_RDWR | constants.O_DSYNC,
);
// Preallocate the file, so that a write changes neither its length nor its extents.
await log.write(Buffer.alloc(writes * entry.length));

const methods: Readonly<Record<string, (number: number) => unknown>> = {
  "synced LevelDB batch": (number) => {
    const batch = kv.batch();
    batch.put(Buffer.from(`${number}`), entry);
    return batch.write();
  },
  "preallocated file, from the thread pool": (number) =>
    log.write(entry, 0, entry.length, number * entry.length),
  "preallocated file, blocking the event loop": (number) =>
    writeSync(log.fd, entry, 0, entry.length, number * entry.length),
};

const results = Object.entries(methods).map(([name, write]) => ({
  name,
  write,
  us: [] as number[],
  cpuUs: [] as number[],
}));
for (let round = 0; round < rounds; round++) {
  for (const { write, us, cpuUs } of results) {
    const [fromMs, before] = [performance.now(), process.cpuUsage()];
    for (let number = 0; number < writes; number++) await write(number);
    const { user, system } = process.cpuUsage(before);
    us.push(((performance.now() - fromMs) * 1000) / writes);
    cpuUs.push((user + system) / writes);
  }
}
for (const { name, us, cpuUs } of results) {
  console.log(`${name}: ${median(us).toFixed()} µs, CPU ${median(cpuUs).toFixed()} µs`);
}
await kv.close();
await log.close();
rmSync(folder, { recursive: true });
