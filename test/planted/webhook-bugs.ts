/** Bugs that lose or duplicate webhook deliveries and dead letters. */
import type { Planted } from "./planted.ts";

const test = "test/unit/engine/queue/webhooks.test.ts";
const deadLetterTest = "test/unit/engine/queue/dead-letters.test.ts";

export const webhookBugs: readonly Planted[] = [
  {
    test,
    id: "H1",
    what: "a task whose last lease expires triggers no webhook",
    file: "src/engine/queue/transition.ts",
    find: "    if (!operation.isImport) onTaskFinished(state, block, offset);\n",
    put: "    if (!operation.isImport && operation !== operations.leaseExpiry) onTaskFinished(state, block, offset);\n",
  },
  {
    test,
    id: "H2",
    what: "tasks that finished earlier are reported again",
    file: "src/server/features/webhooks/commands.ts",
    find: "state.finishedTasks.splice(0)",
    put: "state.finishedTasks",
  },
  {
    test,
    id: "H3",
    what: "webhook deliveries of one command overwrite each other",
    file: "src/engine/queue/commands/create.ts",
    find: "counters.derivedBlocks++",
    put: "counters.derivedBlocks",
  },
  {
    test: deadLetterTest,
    id: "H4",
    what: "a retried task is still forwarded as a dead letter",
    file: "src/engine/queue/commands/dead-letters.ts",
    find: "block?.get(col.STATE, offset) === taskState.failed",
    put: "block?.get(col.STATE, offset) !== taskState.removed",
  },
  {
    test: deadLetterTest,
    id: "H5",
    what: "a restart loses dead letters that were not yet forwarded",
    file: "src/engine/queue/state/on-finish.ts",
    find: "  state.overlay.replace(deadLetterPrefix + key, Buffer.from(offsets));\n",
    put: "",
  },
  {
    id: "H6",
    what: "a canceled task triggers no webhook",
    file: "src/engine/queue/transition.ts",
    find: "    if (!operation.isImport) onTaskFinished(state, block, offset);\n",
    put: "    if (!operation.isImport && to !== canceled) onTaskFinished(state, block, offset);\n",
    world: "node",
  },
  {
    id: "H7",
    what: "a task that expires before it starts triggers two webhooks",
    file: "src/engine/queue/transition.ts",
    find: "    if (!operation.isImport) onTaskFinished(state, block, offset);\n",
    put: "    if (!operation.isImport) onTaskFinished(state, block, offset);\n    if (to === expired) onTaskFinished(state, block, offset);\n",
    world: "node",
  },
];
