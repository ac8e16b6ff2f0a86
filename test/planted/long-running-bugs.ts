/** Bugs in steps and batches: lost or repeated work, and tasks or batches that wait forever. */
import type { Planted } from "./planted.ts";

export const longRunningBugs: readonly Planted[] = [
  {
    id: "ST1",
    what: "an old lease can store a step",
    file: "src/server/features/steps/commands.ts",
    find: "isHeld && block.get(col.TOKEN, offset) === token",
    put: "isHeld && block.get(col.TOKEN, offset) >= token",
  },
  {
    world: "spec",
    id: "ST2",
    what: "a task is suspended although its wait has just ended",
    file: "src/server/features/steps/suspension.ts",
    find: "let dueMs = steps.resumeDue();",
    put: "let dueMs = steps.resumeDue() || timeMs + constants.stepTentativeMs;",
  },
  {
    world: "moving",
    id: "ST3",
    what: "a repeated signal counts twice",
    file: "src/server/features/steps/inbox.ts",
    find: 'return id !== "" && steps.part(',
    put: 'return id === "" && steps.part(',
  },
  {
    world: "spec",
    id: "ST4",
    what: "a retry keeps the failed steps",
    file: "src/server/features/steps/state.ts",
    find: "if (!isOpen && entry.state !== entryState.waiting)",
    put: "if (entry.state !== entryState.waiting)",
  },
  {
    world: "spec",
    id: "ST5",
    what: "a purged parent leaves its children running",
    file: "src/server/features/steps/hooks.ts",
    find: "&& (to === taskState.canceled || to === taskState.removed)",
    put: "&& to === taskState.canceled",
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
    world: "moving",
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
