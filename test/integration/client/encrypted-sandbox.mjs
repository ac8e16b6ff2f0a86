/** A handler in a sandbox, which has no key. It also reports the context that an earlier task has left. */
import { AsyncLocalStorage } from "node:async_hooks";
import { defineTask } from "../../../dist/client/index.js";

const user = new AsyncLocalStorage();

export const boxed = defineTask({
  name: "boxed",
  sandbox: { kind: "thread", module: import.meta.url },
  async handler(payload, { step }) {
    const left = user.getStore();
    user.enterWith("someone");
    return { left, copy: await step.run("copy", () => payload) };
  },
});
