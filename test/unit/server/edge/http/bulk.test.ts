/** The wire format of bulk actions. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { idBytes, idText } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
before(async () => {
  http = await startHttp();
});
after(closeAll);

const change = (body: object) => http.post("/v1/tasks/change", body);

test("tasks are counted with the filters of a list", async () => {
  const filter = {
    queue: "mail",
    state: "failed",
    tag: "a",
    text: "b",
    from: "2026-01-01T00:00:00Z",
  };
  const { status, body } = await http.post("/v1/tasks/count", filter);
  assert.deepEqual([status, body], [200, { count: 7, isExact: true }]);
  assert.deepEqual(http.bulk.filters, [
    {
      queue: "mail",
      states: ["failed"],
      tag: "a",
      more: { text: "b", fromMs: Date.UTC(2026, 0, 1) },
      allowed: null,
    },
  ]);
});

test("a change continues from its cursor, and each step is audited", async () => {
  http.bulk.next = Buffer.of(1, 2);
  const first = await change({ action: "cancel", queue: "mail" });
  assert.equal(first.body["changed"], 3);
  const cursor = String(first.body["cursor"]);
  http.bulk.next = null;
  const last = await change({ action: "cancel", queue: "mail", cursor });
  assert.deepEqual(last.body, { changed: 3, more: false });
  const [one, two] = http.bulk.steps;
  assert.deepEqual(one?.filter.states, ["delayed", "waiting", "ready", "leased"]);
  assert.deepEqual([one?.after, two?.after], [null, Buffer.of(1, 2)]);
  const lines = http.debugLines().filter((line) => line["text"] === "admin action");
  assert.deepEqual(
    lines.map(({ action, queue, changed, cursor: reported }) => [action, queue, changed, reported]),
    Array(2).fill(["cancel tasks", "mail", 3, undefined]),
  );
  const other = await change({ action: "cancel", queue: "sms", cursor });
  assertRejected(other, 400, "invalid_argument", "cursor");
});

test("each action requires its own fields and rejects those of other actions", async () => {
  const runAt = "2026-12-24T18:00:00Z";
  http.bulk.steps.length = 0;
  await change({ action: "run-now", ids: [idText(1)] });
  await change({ action: "run-at", runAt, state: "ready" });
  await change({ action: "priority", priority: 9, ids: [idText(1)] });
  assert.deepEqual(
    http.bulk.steps.map(({ action, ids }) => [action, ids]),
    [
      [{ kind: "move", atMs: 0 }, [idBytes(1)]],
      [{ kind: "move", atMs: Date.UTC(2026, 11, 24, 18) }, null],
      [{ kind: "priority", priority: 9 }, [idBytes(1)]],
    ],
  );
  for (const [field, body] of [
    ["action", {}],
    ["action", { action: "explode" }],
    ["runAt", { action: "run-at", queue: "mail" }],
    ["runAt", { action: "cancel", queue: "mail", runAt }],
    ["runAt", { action: "run-at", queue: "mail", runAt: "soon" }],
    ["state", { action: "delete", queue: "mail" }],
    ["ids[0]", { action: "delete", ids: ["x"] }],
    ["queue", { action: "cancel" }],
    ["state", { action: "cancel", ids: [idText(1)], state: "delayed" }],
    ["tag", { action: "delete", ids: [idText(1)], tag: "a" }],
    ["limit", { action: "cancel", limit: 1001 }],
    ["priority", { action: "cancel", queue: "mail", priority: 1 }],
    ["priority", { action: "priority", queue: "mail" }],
    ["priority", { action: "priority", priority: 10 }],
  ] as const) {
    assertRejected(await change(body), 400, "invalid_argument", field);
  }
});
