/** The routes of limits: what they accept and reject. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { closeAll, type Harness, startHttp } from "./harness.ts";

describe("limits", () => {
  let harness: Harness;
  before(async () => {
    harness = await startHttp();
  });
  after(closeAll);

  test("are set, shown and deleted", async () => {
    const settings = {
      concurrency: 25,
      rate: 100,
      burst: 10,
      keyRate: 5,
      keyPeriodSeconds: 60,
    };
    const set = await harness.send("PUT", "/v1/limits/stripe", settings);
    assert.deepEqual(set.body, {
      name: "stripe",
      ...settings,
      running: 0,
      waiting: 0,
      used: 0,
      full: false,
      queues: ["mail"],
      keys: [],
    });
    const page = await harness.get("/v1/limits?limit=2");
    assert.equal((page.body["limits"] as unknown[]).length, 2);
    assert.equal((await harness.send("DELETE", "/v1/limits/stripe")).status, 200);
    assert.equal((await harness.get("/v1/limits/stripe")).status, 404);
  });

  test("report which field is invalid", async () => {
    const wrong: readonly [object, string][] = [
      [{}, "concurrency"],
      [{ burst: 2 }, "burst"],
      [{ periodSeconds: 2 }, "periodSeconds"],
      [{ concurrency: -1 }, "concurrency"],
      [{ rate: 0 }, "rate"],
      [{ rate: 10_000, burst: 1 }, "burst"],
      [{ keyBurst: 2 }, "keyBurst"],
    ];
    for (const [body, field] of wrong) {
      const response = await harness.send("PUT", "/v1/limits/x", body);
      assert.equal(response.status, 400, JSON.stringify(body));
      assert.equal(response.body["field"], field, response.text);
    }
  });

  test("reject key weights that name a key twice", async () => {
    const response = await harness.send("PUT", "/v1/queues/mail", {
      keyWeights: ["ann=3", "ann=0"],
    });
    assert.equal(response.status, 400);
    assert.equal(response.body["field"], "keyWeights");
  });

  test("accept an override for one key", async () => {
    const path = "/v1/limits/api/keys/ann%40example.org";
    const set = await harness.send("PUT", path, { concurrency: 0, forSeconds: 60 });
    assert.equal(set.body["fairnessKey"], "ann@example.org");
    assert.equal(set.body["concurrency"], 0);
    assert.ok(set.body["expiresAt"]);
    assert.equal((await harness.send("DELETE", path)).body["expiresAt"], undefined);
  });
});
