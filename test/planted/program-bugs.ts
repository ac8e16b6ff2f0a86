/** Ways in which steps have broken their rule. Random programs must find each one. */
import type { Planted } from "./planted.ts";

const execution = "src/clients/typescript/steps/execution.ts";

const bugs: readonly Planted[] = [
  {
    id: "PG1",
    what: "a handler catches the first error of a step",
    file: "src/server/features/steps/changes.ts",
    find: "if (stored.count >= maxAttempts)",
    put: "if (stored.count >= Math.min(maxAttempts, 1))",
  },
  {
    id: "PG2",
    what: "the retry of a parent creates a new child",
    file: "src/server/features/steps/state.ts",
    find: "return !isOpen || this.reopen(entry);\n",
    put: "return !isOpen || (this.reopen(entry) && kind !== entryKind.child);\n",
  },
  {
    id: "PG3",
    what: "a branch that calls a step after other work does not end the suspension",
    file: execution,
    find: "    if (this.some(isNew) || this.loopError !== null) this.resume();\n",
    put: "    if (this.some(isNew) && this.isFollowing) this.resume();\n",
  },
  {
    id: "PG4",
    what: "no cleanup follows a cancel",
    file: "src/server/features/steps/hooks.ts",
    find: "return needsCleanup ||",
    put: "return (needsCleanup && to === taskState.failed) ||",
  },
  {
    id: "PG5",
    what: "a retry continues work that has been compensated",
    file: execution,
    find: "if (step.provisional) this.unconfirmed.push(step.name);",
    put: "",
  },
  {
    id: "PG6",
    what: "a replay delivers outcomes in the order of their calls",
    file: execution,
    find: "(first && call.order >= first.order) ||",
    put: "(first as unknown) ||",
  },
  {
    id: "PG7",
    what: "a branch of a rejected Promise.all works after its compensation",
    file: execution,
    find: 'if (kind === "run" || kind === "child") call.branch = "abandoned";',
    put: "",
  },
];

export const programBugs: readonly Planted[] = bugs.map((bug) => ({ ...bug, world: "programs" }));
