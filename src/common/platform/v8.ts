/** V8 tuning flags. */
import { setFlagsFromString } from "node:v8";

/** Heap growth allowed between full collections, as a percentage of the live size. */
const growthPercent = 100;

/**
 * By default V8 lets a busy heap grow to three or four times its live size. Most of a queue's
 * garbage was alive until its write became durable, so only a full collection frees it. With
 * 100,000 queues there were 240 MB of garbage and 110 MB of live objects. 40,000 queues took 258,
 * 275 and 295 MB with 50, 70 and 100% growth, and 383 MB with V8's default. At full load with few
 * live objects, 50% doubled the number of collections (1 to 3% of the CPU).
 */
function limitHeapGrowth(): void {
  setFlagsFromString(`--heap-growing-percent=${growthPercent}`);
}

export function tuneEngine(): void {
  // A small Buffer keeps its whole pool in memory. The memory bounds assume this size, but recent
  // versions of Node.js use 64 KiB.
  Buffer.poolSize = 8192;
  limitHeapGrowth();
}
