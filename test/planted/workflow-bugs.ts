/** Bugs in workflows: tasks that never run, run early, or lose their dependencies. */
import type { Planted } from "./planted.ts";

const test = "test/unit/engine/queue/workflow.test.ts";

export const workflowBugs: readonly Planted[] = [
  {
    test,
    id: "W1",
    what: "a task whose last lease expires neither releases nor cancels its dependents",
    file: "src/engine/queue/transition.ts",
    find: "{ from, to, count, isFinish }",
    put: "{ from, to, count, isFinish: isFinish && operation !== operations.leaseExpiry }",
  },
  {
    id: "W2",
    what: "a task is released when only one of its dependencies has finished",
    file: "src/server/features/workflows/state.ts",
    find: 'this.waitingFor[i] === 0 ? "release"',
    put: 'this.waitingFor[i] === 0 || (this.members[i]?.after.length ?? 0) > 1 ? "release"',
  },
  {
    test,
    id: "W3",
    what: "a purge forgets that the task had been completed",
    file: "src/server/features/workflows/advance.ts",
    find: "return before === 0 ? taskState.canceled : before;",
    put: "return taskState.canceled;",
  },
  {
    test,
    id: "W4",
    what: "retention removes finished tasks before their workflow has finished",
    file: "src/server/features/workflows/owners.ts",
    find: "    retains: () => true,\n",
    put: "",
  },
  {
    id: "W5",
    what: "a failure cancels a task that should run regardless",
    file: "src/server/features/workflows/state.ts",
    find: 'if (onFailure !== "run") this.dependents',
    put: "this.dependents",
  },
  {
    test: "test/unit/engine/queue/workflow-admin.test.ts",
    id: "W6",
    what: "a task that has started waits its delay again after its predecessor was rerun",
    file: "src/server/features/workflows/advance.ts",
    find: "if (block.hasStarted(member.offset)) return true;",
    put: "if (block.hasStarted(member.offset) && member.after.length === 0) return true;",
  },
];
