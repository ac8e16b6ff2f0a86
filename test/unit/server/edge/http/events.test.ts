/** Server-Sent Events and task links. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { sha256OfToken } from "../../../../../src/server/auth/token-entries.ts";
import { queueView } from "./fakes/admin.ts";
import { idText, taskView } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

let http: Harness;
const token = "a token of 32 bytes or more, really";
const headers = { authorization: `Bearer ${encodeURIComponent(token)}` };
before(async () => {
  const sha256 = sha256OfToken(encodeURIComponent(token));
  const entry = { sha256, subject: "ada", tenant: "acme", scopes: null, queues: null };
  http = await startHttp({ tokens: [{ ...entry, roles: ["admin"] }] });
});
after(closeAll);

const path = `/v1/tasks/${idText(1)}`;

test("a task's events carry its state, its progress and an ID to resume from", async () => {
  http.live.begin = ({ tenant, after: from, send: tell }) => {
    assert.deepEqual([tenant, from], ["acme", "0"]);
    const progress = { share: 0.5, text: "half", atMs: 0 };
    tell({ kind: "task", task: taskView(), history: { progress, attempts: [], log: null } }, "1.a");
    tell({ kind: "gone" }, "");
  };
  const response = await http.get(`${path}/events?seconds=0`, { ...headers, "last-event-id": "0" });
  assert.equal(response.headers.get("content-type"), "text/event-stream; charset=utf-8");
  const [retry, task = "", gone] = response.text.trim().split("\n\n");
  assert.deepEqual([retry, gone], ["retry: 1000", "event: gone\nid: \ndata: {}"]);
  const [event, id, data = ""] = task.split("\n");
  assert.deepEqual([event, id], ["event: task", "id: 1.a"]);
  const { progress, progressText, queue, payload } = JSON.parse(data.slice(6));
  assert.deepEqual([progress, progressText, queue, payload], [0.5, "half", "mail", undefined]);
  assert.equal(http.live.listeners.size, 0);
});

test("queue events require an admin and can be filtered by queue", async () => {
  http.live.begin = ({ queue, send: tell }) => {
    tell({ kind: "lost" }, "e-1");
    tell({ kind: "queue", queue: queueView(queue ?? "all") }, "e-2");
  };
  const { text } = await http.get("/v1/admin/events?seconds=0&queue=mail", headers);
  assert.match(
    text,
    /event: lost\nid: e-1\ndata: \{\}\n\nevent: queue\nid: e-2\ndata: \{"queue":"mail"/u,
  );
  for (const [query, field] of [
    ["queue=a/b", "queue"],
    ["after=%0A", "after"],
    ["seconds=-1", "seconds"],
    ["colour=1", "colour"],
  ]) {
    const rejected = await http.get(`/v1/admin/events?${query}`, headers);
    assertRejected(rejected, 400, "invalid_argument", field);
  }
});

test("a link grants access to its task, or only to its progress, until it expires", async () => {
  http.live.begin = () => undefined;
  const linkTo = async (body: object) => {
    const response = await http.post(`${path}/link`, body, headers);
    assert.equal(response.status, 201, response.text);
    return String(response.body["link"]);
  };
  const [whole, progress] = [await linkTo({}), await linkTo({ seconds: 60, scope: "progress" })];
  const send = (route: string, link: string) => http.get(`/v1/tasks/${route}link=${link}`);
  const statuses = async (link: string) => [
    (await send(`${idText(1)}?`, link)).status,
    (await send(`${idText(1)}/log?`, link)).status,
    (await send(`${idText(1)}/events?seconds=0&`, link)).status,
    (await send(`${idText(2)}?`, link)).status,
    (await send(`${idText(1)}/result?`, link)).status,
  ];
  assert.deepEqual(await statuses(whole), [200, 200, 200, 403, 200]);
  assert.deepEqual(await statuses(progress), [403, 403, 200, 403, 403]);
  assertRejected(await send(`${idText(1)}?`, `${whole.slice(0, -4)}AAAA`), 401, "unauthenticated");
  http.aheadMs = 61_000;
  assertRejected(await send(`${idText(1)}/events?seconds=0&`, progress), 401, "unauthenticated");
  http.aheadMs = 0;
  const lines = http.debugLines().filter((line) => line["action"] === "link task");
  assert.deepEqual(
    lines.map(({ subject, task }) => [subject, task]),
    [
      ["ada", idText(1)],
      ["ada", idText(1)],
    ],
  );
  assert.ok(!http.logLines.join("").includes(whole), "no link is logged");
});
