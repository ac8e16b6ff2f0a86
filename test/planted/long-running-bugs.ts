/** Bugs in steps and batches: lost or repeated work, and tasks or batches that wait forever. */
import type { Planted } from "./planted.ts";

export const longRunningBugs: readonly Planted[] = [
  {
    id: "ST1",
    what: "an old lease can store a step",
    file: "src/server/features/steps/commands.ts",
    find: "isLeased && block.get(col.TOKEN, offset) === token",
    put: "isLeased && block.get(col.TOKEN, offset) >= token",
  },
  {
    world: "spec",
    id: "ST2",
    what: "a task is suspended although its wait has just ended",
    file: "src/server/features/steps/changes.ts",
    find: "hasEnded ||= step.state !== entryState.waiting;",
    put: "hasEnded &&= step.state !== entryState.waiting;",
  },
  {
    id: "ST3",
    what: "a repeated signal counts twice",
    file: "src/server/features/steps/commands.ts",
    find: "steps.select(isRepeat).length > 0",
    put: "steps.select(isRepeat).length > 1",
  },
  {
    world: "spec",
    id: "ST4",
    what: "a retry keeps the failed steps",
    file: "src/server/features/steps/directory.ts",
    find: "this.update(isFailedAt, () => false);",
    put: "this.update(isFailedAt, () => true);",
  },
  {
    world: "spec",
    id: "ST5",
    what: "a purged parent leaves its children running",
    file: "src/server/features/steps/backlog.ts",
    find: "isEnd && (to === taskState.canceled || to === taskState.removed)",
    put: "isEnd && to === taskState.canceled",
  },
  {
    world: "spec",
    id: "BA1",
    what: "a batch finishes when the tasks in its home shard have",
    file: "src/server/features/batches/reconcile.ts",
    find: "if (error || parts.some(({ isIdle }) => !isIdle)) return null;",
    put: "if (error || parts.every(({ isIdle }) => !isIdle)) return null;",
  },
  {
    id: "BA2",
    what: "onFinish is created again after a retry",
    file: "src/server/features/batches/commands.ts",
    find: 'if (task === null || row[name] !== "") continue;',
    put: "if (task === null) continue;",
  },
  {
    world: "spec",
    id: "BA3",
    what: "purging a completed task makes its batch fail",
    file: "src/server/features/batches/state.ts",
    find: "if (from === taskState.completed) row.removedCompleted += count;",
    put: "",
  },
];
