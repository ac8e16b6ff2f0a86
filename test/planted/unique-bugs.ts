/** Bugs in unique tasks: keys that are held too long or released too early. */
import type { Planted } from "./planted.ts";

export const uniqueBugs: readonly Planted[] = [
  {
    id: "K1",
    what: "a finished task still holds its key",
    file: "src/server/features/unique/commands.ts",
    find: "? !isFinished(current) :",
    put: "? true :",
  },
  {
    id: "K2",
    what: "the removal of an old task frees the key that a new one holds",
    file: "src/server/features/unique/commands.ts",
    find: "if (state.loadedRow(key) && !readHolder(readerOf(state), key)) state",
    put: "if (state.loadedRow(key)) state",
  },
  {
    id: "K3",
    what: "a task can be debounced forever",
    file: "src/server/features/unique/commands.ts",
    find: "Math.min(due, firstMs + maxDelayMs)",
    put: "Math.max(due, firstMs)",
  },
];
