/** The memory that large requests and responses hold. */
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { TaskSerializer } from "../../../../../src/server/edge/http/task-json.ts";
import { fakeElections } from "./fakes/elections.ts";
import { taskView } from "./fakes/router.ts";
import { closeAll, startHttp } from "./harness.ts";

after(closeAll);

const withTimeout = { timeout: 60_000 };
const path = `/v1/tasks/${taskView().id}`;

/** Returns a function whose promises all resolve at its `count`th call. */
function barrier(count: number): () => Promise<void> {
  const waiting: (() => void)[] = [];
  return () =>
    new Promise((resolve) => {
      if (waiting.push(resolve) >= count) for (const wake of waiting) wake();
    });
}

const requests = [
  ["GET", path],
  ["GET", `${path}/result`],
  ["POST", `${path}/cancel`, {}],
  ["POST", "/v1/tasks/unique", { queue: "mail", payload: 1, uniqueKey: "u" }],
] as const;

for (const [method, url, body] of requests) {
  test(`${method} ${url} serializes only the responses that fit`, withTimeout, async (t) => {
    const http = await startHttp({ heldBodiesBytes: 400_000 });
    const payload = Buffer.from(JSON.stringify("x".repeat(99_998)));
    const serialize = t.mock.method(TaskSerializer.prototype, "payload");
    /** Returns how many of ten requests succeed, whose reads complete together. */
    const countServed = async () => {
      const arrive = barrier(10);
      http.router.stubTask = () => arrive().then(() => taskView({ payload }));
      const sent = Array.from({ length: 10 }, () => http.send(method, url, body));
      return (await Promise.all(sent)).filter(({ status }) => status < 300).length;
    };
    const served = await countServed();
    assert.ok(served >= 3 && served <= 4, `${served} responses`);
    assert.ok(serialize.mock.callCount() <= 5, `${serialize.mock.callCount()} were serialized`);
    http.router.isUnderPressure = true;
    assert.equal(await countServed(), 1);
  });
}

test("large watches that wait do not hold up their tenant's batches", withTimeout, async (t) => {
  const http = await startHttp();
  const count = constants.batchesPerTenant + 1;
  const arrive = barrier(count);
  t.mock.method(fakeElections, "watch", () => arrive().then(() => []));
  const elections = Array.from({ length: 1000 }, (_, i) => ({ election: `election-${i}` }));
  const watch = () => http.post("/v1/elections/watch", { elections, waitSeconds: 30 });
  for (const { status } of await Promise.all(Array.from({ length: count }, watch))) {
    assert.equal(status, 200);
  }
});
