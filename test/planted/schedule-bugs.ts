/** Bugs in schedules. */
import type { Planted } from "./planted.ts";

export const scheduleBugs: readonly Planted[] = [
  {
    id: "S1",
    what: "only the first runs of a schedule are stored: a restart repeats the later ones",
    file: "src/server/features/schedules/state.ts",
    find: "  state.overlay.replace(schedule.progressKey, encodeRunProgress(schedule));\n",
    put: "  if (schedule.runCount < 2) state.overlay.replace(schedule.progressKey, encodeRunProgress(schedule));\n",
  },
  {
    id: "S2",
    what: "every second occurrence is skipped",
    file: "src/server/features/schedules/plan.ts",
    find: "computedMax ? yield* this.after(this.lastMs) : unplanned;\n",
    put: "computedMax ? yield* this.after(yield* this.after(this.lastMs)) : unplanned;\n",
  },
];
