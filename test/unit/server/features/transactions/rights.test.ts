/** The rights of each operation of a transaction. random.test.ts names the tasks of other queues. */
import { deepEqual, equal, match } from "node:assert/strict";
import { after, before, test } from "node:test";
import { binaryFormat } from "../../../../../src/clients/typescript/transactions/binary-format.ts";
import { binaryMediaType } from "../../../../../src/common/api/binary/format.ts";
import type { TransactionResponseRecord } from "../../../../../src/common/api/generated/types.ts";
import { sha256OfToken, type TokenEntry } from "../../../../../src/server/auth/token-entries.ts";
import { closeAll, type Harness, startHttp } from "../../edge/http/harness.ts";

function entry(token: string, more: Pick<TokenEntry, "roles"> & Partial<TokenEntry>): TokenEntry {
  const all = { scopes: null, queues: null };
  return { sha256: sha256OfToken(token), subject: token, tenant: "acme", ...all, ...more };
}

const task = { externalId: "a" };
const operations = [
  { op: "create", ...task, payload: 1 },
  { op: "remove", ...task },
  { op: "reschedule", ...task },
  { op: "rank", ...task, rank: 1 },
  { op: "retry", ...task },
  { op: "complete", ...task },
  { op: "fail", ...task, error: "" },
  { op: "nack", ...task, error: "" },
  { op: "release", ...task },
  { op: "extend", ...task, leaseSeconds: 1 },
  { op: "update", ...task },
  { op: "log", ...task },
  { op: "put", key: "k", value: "" },
  { op: "delete", key: "k" },
  { op: "increment", key: "k", by: 1 },
  { op: "publish", data: {} },
  { op: "trimEvents", keep: 0 },
  { op: "defer", ...task, payload: 1, holds: { key: "k", value: "a" } },
  { op: "repeat", externalId: "repeat:a", payload: 1, value: "{}", timing: { atMs: 0 } },
  { op: "throttle", delaySeconds: 1 },
];
const ofProducers = ["create", "remove", "reschedule", "rank", "retry", "defer", "repeat"];
const ofWorkers = ["complete", "fail", "nack", "release", "extend", "claim"];
let http: Harness;

before(async () => {
  http = await startHttp({
    tokens: [
      entry("producer", { roles: ["producer"] }),
      entry("worker", { roles: ["worker"] }),
      entry("admin", { roles: ["admin"] }),
      entry("scoped", { roles: ["worker"], scopes: ["codeq:result", "codeq:claim"] }),
      entry("mixed", { roles: ["producer"], queues: ["other"] }),
      entry("mixed", { roles: ["worker"], queues: ["q"] }),
    ],
  });
});
after(closeAll);

const post = (who: string, path: string, body: object) =>
  http.post(`/v1/queues/${path}`, body, { authorization: `Bearer ${who}` });

const postBinary = (who: string, queue: string, body: object) =>
  fetch(`http://127.0.0.1:${http.port}/v1/queues/${queue}/transactions`, {
    method: "POST",
    headers: { authorization: `Bearer ${who}`, "content-type": binaryMediaType },
    body: binaryFormat.part(body),
  });

async function deniedTo(who: string): Promise<string[]> {
  const transactions = operations.map((one) => ({ operations: [one] }));
  const request = { transactions, claim: { count: 1, leaseSeconds: 1 } };
  const { body, status, text } = await post(who, "q/transactions", request);
  equal(status, 200, text);
  const denied = deniedIn(body as unknown as TransactionResponseRecord);
  const bytes = await (await postBinary(who, "q", request)).arrayBuffer();
  deepEqual(deniedIn(binaryFormat.response(new Uint8Array(bytes))), denied);
  return denied;
}

function deniedIn({ results, claim }: TransactionResponseRecord): string[] {
  const names = [...operations.map(({ op }) => op), "claim"];
  return names.filter((_, i) => (results[i] ?? claim)?.code === "permission_denied");
}

test("each operation needs its role and scope, and fails alone without them", async () => {
  deepEqual(await deniedTo("producer"), ofWorkers);
  deepEqual(await deniedTo("worker"), ofProducers);
  deepEqual(new Set(await deniedTo("admin")), new Set([...ofProducers, ...ofWorkers]));
  const unscoped = ["nack", "release", "extend"];
  deepEqual(new Set(await deniedTo("scoped")), new Set([...ofProducers, ...unscoped]));
});

test("only an admin lets a queue's rate limit forget its starts", async () => {
  const transactions = [{ operations: [{ op: "throttle", delaySeconds: 0, resetStarts: true }] }];
  match((await post("producer", "q/transactions", { transactions })).text, /no role admin/u);
  match((await post("admin", "q/transactions", { transactions })).text, /"results":\[\{\}\]/u);
});

test("a webhook needs its right, before anything else is checked", async () => {
  const operation = { ...operations[0], webhook: "https://example.org/" };
  const body = { transactions: [{ operations: [operation] }] };
  const { text } = await post("worker", "q/transactions", body);
  match(text, /"permission_denied".*"field":"transactions\[0\].operations\[0\].webhook"/u);
  match((await post("admin", "q/check", body)).text, /no role producer for the queue q/u);
});

test("a role for one queue does not count for another", async () => {
  deepEqual(await deniedTo("mixed"), ofProducers);
  equal((await postBinary("mixed", "third", { transactions: [] })).status, 403);
  for (const route of ["transactions", "read", "declare"]) {
    const body = route === "transactions" ? { transactions: [] } : {};
    equal((await post("mixed", `third/${route}`, body)).status, 403);
  }
});

test("declaring a queue that has settings needs the role admin", async () => {
  const statuses: number[] = [];
  for (const who of ["producer", "worker", "admin"])
    statuses.push((await post(who, "q/declare", {})).status);
  deepEqual(statuses, [403, 403, 200]);
});
