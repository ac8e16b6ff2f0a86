/** Bugs that let a wrong clock do lasting damage. */
import type { Planted } from "./planted.ts";

export const clockBugs: readonly Planted[] = [
  {
    id: "WC1",
    what: "wall time never steps back: after one start with the clock ahead it stays ahead",
    file: "src/engine/shard/timekeeper.ts",
    find: "    return Math.min(Math.max(wallMs, earliestMs), latestMs) - wallMs;\n",
    put: "    return Math.max(0, Math.min(Math.max(wallMs, earliestMs), latestMs) - wallMs);\n",
  },
  {
    id: "WC2",
    what: "schedules follow the leader's own clock, so its jump silences them",
    file: "src/engine/shard/timekeeper.ts",
    find: "    return isTolerable(ownMs - sharedMs) ? ownMs : sharedMs;\n",
    put: "    return Math.max(ownMs, sharedMs);\n",
  },
  {
    test: "test/unit/engine/shard/wall-clocks.test.ts",
    id: "WC3",
    what: "a leader believes its own clock, although no majority confirms it",
    file: "src/engine/shard/wall-clocks.ts",
    find: "[times[times.length - majority], times[majority - 1]];",
    put: "[times.find((ms) => ms === ownMs), ownMs];",
  },
  {
    id: "WC4",
    what: "a schedule stays in the future when the clock is set back",
    file: "src/server/features/schedules/rewind.ts",
    find: "  schedule.lastMs = Math.min(schedule.lastMs, nowMs);\n",
    put: "",
  },
  {
    test: "test/unit/server/node/wrong-clock.test.ts",
    id: "WC5",
    what: "a schedule runs the times again that it ran while the clock was ahead",
    file: "src/server/features/schedules/rewind.ts",
    find: "covered.filter(({ untilMs }) => untilMs > nowMs);",
    put: "covered.filter(({ untilMs }) => untilMs < 0);",
  },
];
