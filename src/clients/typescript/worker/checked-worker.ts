/** The worker that `client.createWorker` returns, which rejects unknown events and options. */
import { checkOptions, namesOf } from "../check-options.ts";
import { checkListener } from "../emitter.ts";
import { workerEventNames } from "../events.ts";
import type { Worker } from "./options.ts";
import type { StopOptions } from "./shutdown.ts";

const stopNames = namesOf<StopOptions>()(["graceSeconds"]);

export function checkedWorker(inner: Worker): Worker {
  const listen =
    (method: "on" | "once" | "off"): Worker["on"] =>
    (event, listener) => {
      checkListener(workerEventNames, event, listener);
      inner[method](event, listener);
      return worker;
    };
  const worker: Worker = {
    on: listen("on"),
    once: listen("once"),
    off: listen("off"),
    start: () => inner.start(),
    async stop(options) {
      // The value is left to `graceMsOf`, which tolerates an invalid one.
      const hasGrace = typeof options?.graceSeconds === "string";
      checkOptions(hasGrace ? { ...options, graceSeconds: 0 } : options, stopNames);
      await inner.stop(options);
    },
  };
  return worker;
}
