/** Prints the platform's wall and monotonic clock, in whole ms, for each input line. */
import { createInterface } from "node:readline";
import { createClock } from "../../../src/common/platform/system.ts";

const clock = createClock();
for await (const _ of createInterface({ input: process.stdin })) {
  console.log(`${clock.wallMs()} ${Math.round(clock.monotonicMs())}`);
}
