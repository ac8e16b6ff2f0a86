/** A definition for clock.test.ts, in a module that its sandbox can import. */
import { defineTask } from "../../../src/clients/typescript/index.ts";

export const sandboxedClock = defineTask({
  name: "sandboxed",
  sandbox: { kind: "process", module: import.meta.url },
  handler: (_, { now }) => now().toISOString(),
});
