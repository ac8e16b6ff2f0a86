/** The error codes that the SDK derives from the status of a stream. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { createClient } from "../../../../../src/clients/typescript/index.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { startServer } from "./harness.ts";

for (const code of ["issuer_unavailable", "overloaded", "draining"] as const) {
  test(`the SDK distinguishes ${code} from the other errors with the status UNAVAILABLE`, async (t) => {
    const server = await startServer();
    server.authenticator.prepare = () => Promise.reject(new QueueError(code, "not now"));
    const connect = { grpc: server.address, token: "worker" };
    const worker = createClient(connect).createWorker({
      queues: ["mail"],
      handler: () => undefined,
    });
    t.after(() => worker.stop().then(() => server.stop()));
    const reported = await new Promise((resolve) => {
      worker.on("error", ({ error }) => error.message.includes("not now") && resolve(error.code));
      worker.start().catch(resolve);
    });
    assert.equal(reported, code);
  });
}
