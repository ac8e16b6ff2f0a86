/** A worker together with the relay of its outbox. */
import { rejects } from "node:assert/strict";
import { EventEmitter } from "node:events";
import { describe, it } from "node:test";
import { checkedWorker } from "../../../../../src/clients/typescript/worker/checked-worker.ts";
import type { Worker } from "../../../../../src/clients/typescript/worker/options.ts";

describe("a worker whose outbox is unreachable", () => {
  function createWorker(): Worker {
    const succeed = async () => undefined;
    const inner = Object.assign(new EventEmitter(), { start: succeed, stop: succeed });
    const relay = { start: () => Promise.reject(new Error("unreachable")), stop: succeed };
    return checkedWorker(inner as unknown as Worker, relay);
  }

  it("fails to start", () => rejects(createWorker().start(), /unreachable/));

  it("resolves start if it is stopped meanwhile", async () => {
    const worker = createWorker();
    await Promise.all([worker.start(), worker.stop()]);
  });
});
