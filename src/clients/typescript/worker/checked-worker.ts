/** The worker that `client.createWorker` returns, which rejects unknown events and options. */
import { checkOptions, namesOf } from "../check-options.ts";
import { checkListener } from "../emitter.ts";
import { workerEventNames } from "../events.ts";
import type { OutboxRelay } from "../outbox/relay.ts";
import type { Worker } from "./options.ts";
import type { StopOptions } from "./shutdown.ts";

const stopNames = namesOf<StopOptions>()(["graceSeconds"]);

/** @param relay - runs as long as the worker does */
export function checkedWorker(inner: Worker, relay?: OutboxRelay): Worker {
  let isStopped = false;
  const stopRelay = () => {
    isStopped = true;
    return relay?.stop();
  };
  // A reload of the application's code stops the inner worker.
  if (relay) inner.once("stopped", stopRelay);
  const startBoth = async () => {
    if (!isStopped) {
      await relay?.start().catch((error: unknown) => {
        if (!isStopped) throw error;
      });
      if (isStopped) return;
    }
    await inner.start().catch(async (error: unknown) => {
      await relay?.stop();
      throw error;
    });
  };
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
    start: relay ? startBoth : () => inner.start(),
    async stop(options) {
      // The value is left to `graceMsOf`, which tolerates an invalid one.
      const hasGrace = typeof options?.graceSeconds === "string";
      checkOptions(hasGrace ? { ...options, graceSeconds: 0 } : options, stopNames);
      await Promise.all([inner.stop(options), stopRelay()]);
    },
  };
  return worker;
}
