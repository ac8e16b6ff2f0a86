import assert from "node:assert/strict";
import { test } from "node:test";
import type { CommandResult } from "../../../../src/engine/queue/registry.ts";
import { StorageError } from "../../../../src/engine/storage/kv.ts";
import { Waiter } from "../../../../src/server/router/claims/waiter.ts";
import { Waiters } from "../../../../src/server/router/claims/waiters.ts";
import type { ClaimOutcome, ClaimRequest } from "../../../../src/server/router/router.ts";

test("a claim gets a response when its replica is replaced before the payloads are read", async () => {
  const waiters = new Waiters({} as ConstructorParameters<typeof Waiters>[0]);
  // A replica that is closed already ignores the failure.
  const source = {
    grant: () => Promise.reject(new StorageError("closed", "the store is closed")),
    fail: () => undefined,
  };
  const outcome = await new Promise<ClaimOutcome>((resolve) => {
    const waiter = new Waiter(waiters, { count: 1 } as ClaimRequest, resolve);
    Object.assign(waiter, { source, queue: { openTotal: 0 }, state: "claiming" });
    waiter.callback.done({ kind: "claimed", count: 1, grants: [{}] } as unknown as CommandResult);
  });
  assert.equal(outcome.kind === "failed" && outcome.error.code, "unknown_outcome");
});
