/**
 * Sends the requests of codeQ's Go clients and load scripts, over TLS and with signed tokens, to a node that has
 * only codeQ's settings. The requests have no fields of our own.
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { request } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import * as grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import { makeKey, sign } from "../unit/server/auth/issuer.ts";
import { launchServer, makeDirectory, runQuorumq, type Server } from "./process.ts";

interface Reply {
  readonly status: number;
  readonly body: Readonly<Record<string, unknown>>;
}

const directory = makeDirectory();
const certs = join(directory.path, "certs");
const key = await makeKey("one", "RS256");
const endSeconds = Math.floor(Date.now() / 1000) + 600;
const claims = { tid: "acme", eventTypes: ["*"] };
const producer = await sign(key, endSeconds, { ...claims, aud: "make", role: "ADMIN" });
const scope = "codeq:claim codeq:heartbeat codeq:abandon codeq:nack codeq:result codeq:subscribe";
const worker = await sign(key, endSeconds, { ...claims, aud: "work", scope });
const issuer = createServer((_, response) =>
  response.end(JSON.stringify({ keys: [key.published] })),
);
let server: Server;
let ca: Buffer;

before(async () => {
  assert.equal((await runQuorumq(["certs", "--out", certs, "node"])).code, 0);
  ca = readFileSync(join(certs, "ca.pem"));
  await new Promise<void>((resolve) => issuer.listen(0, "127.0.0.1", resolve));
  const jwksUrl = `http://127.0.0.1:${(issuer.address() as AddressInfo).port}/keys`;
  const configOf = (audience: string) =>
    JSON.stringify({ jwksUrl, issuer: "https://issuer", audience });
  server = await launchServer(join(directory.path, "data"), {
    QUORUMQ_TLS_CERT: join(certs, "node.pem"),
    QUORUMQ_TLS_KEY: join(certs, "node-key.pem"),
    PRODUCER_AUTH_PROVIDER: "jwks",
    PRODUCER_AUTH_CONFIG: configOf("make"),
    WORKER_AUTH_PROVIDER: "jwks",
    WORKER_AUTH_CONFIG: configOf("work"),
  });
  const until = performance.now() + 20_000;
  while ((await sendRequest("GET", "/readyz", "").catch(() => null))?.status !== 200) {
    assert.ok(performance.now() < until, "the node serves");
    await new Promise(setImmediate);
  }
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  issuer.close();
  directory.remove();
});

function sendRequest(method: string, path: string, token: string, body?: object): Promise<Reply> {
  return new Promise((resolve, reject) => {
    const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
    const call = request(`https://127.0.0.1:${server.ports.http}${path}`, { method, ca, headers });
    call.on("error", reject);
    call.on("response", (response) => {
      let text = "";
      response.setEncoding("utf8").on("data", (part: string) => {
        text += part;
      });
      response.on("end", () => {
        resolve({ status: response.statusCode ?? 0, body: text === "" ? {} : JSON.parse(text) });
      });
    });
    call.end(body && JSON.stringify(body));
  });
}

test("load scripts create, claim, complete and count over HTTP", async () => {
  const task = { command: "SCRIPT", payload: { k6: { vu: 1 } }, priority: 0 };
  const created = await sendRequest("POST", "/v1/codeq/tasks", producer, task);
  assert.equal(created.status, 202);
  const asked = { commands: ["SCRIPT"], leaseSeconds: 60, waitSeconds: 0 };
  const claimed = await sendRequest("POST", "/v1/codeq/tasks/claim", worker, asked);
  assert.deepEqual([claimed.status, claimed.body["id"]], [200, created.body["id"]]);
  const result = { status: "COMPLETED", result: { ok: true } };
  const path = `/v1/codeq/tasks/${claimed.body["id"]}/result`;
  assert.equal((await sendRequest("POST", path, worker, result)).status, 200);
  const queue = await sendRequest("GET", "/v1/codeq/admin/queues/SCRIPT", producer);
  assert.deepEqual([queue.status, queue.body["ready"], queue.body["inProgress"]], [200, 0, 0]);
});

type Message = Readonly<Record<string, unknown>>;
type Assignment = { readonly task: { readonly task: { readonly id: string } } };
type Call = grpc.ClientDuplexStream<object, Message>;

/** Opens a stream, and sends each event after the response to the previous one. */
async function exchange(kind: "producer" | "worker", events: readonly object[]) {
  const name = kind === "worker" ? "WorkerStream" : "ProducerStream";
  const includeDirs = [fileURLToPath(new URL("../../proto/", import.meta.url))];
  const definition = loadSync(`${kind}pb.proto`, { includeDirs, keepCase: true, longs: String });
  const packages = grpc.loadPackageDefinition(definition) as unknown as Readonly<
    Record<string, Readonly<Record<string, grpc.ServiceClientConstructor>>>
  >;
  const Client = packages[`${kind}pb`]?.[name] as grpc.ServiceClientConstructor;
  const client = new Client(`127.0.0.1:${server.ports.grpc}`, grpc.credentials.createSsl(ca), {
    "grpc.ssl_target_name_override": "localhost",
  });
  const call = client["Stream"]?.() as unknown as Call;
  const responses: Message[] = [];
  await new Promise<void>((resolve, reject) => {
    call.on("error", reject);
    call.on("data", (reply: Message) => {
      responses.push(reply);
      const next = events[responses.length];
      if (next === undefined) resolve();
      else call.write(next);
    });
    call.write(events[0] as object);
  });
  call.on("error", () => undefined);
  call.cancel();
  client.close();
  return responses;
}

test("the Go clients' streams create a task and work on it", async () => {
  const create = { seq: 1, command: "STREAM", payload: Buffer.from('{"n":1}') };
  const made = await exchange("producer", [{ hello: { token: producer } }, { create }]);
  const [, created] = made as [Message, { create_ack: { ok: boolean; task_id: string } }];
  const { ok, task_id: id } = created.create_ack;
  assert.equal(ok, true);
  const ready = { commands: ["STREAM"], lease_seconds: 60, count: 1 };
  const result = { task_id: id, status: "COMPLETED", result_json: Buffer.from('{"ok":true}') };
  const hello = { token: worker };
  const worked = await exchange("worker", [{ hello }, { ready }, { result }]);
  const [, given, ack] = worked as [Message, Assignment, { result_ack: object }];
  assert.equal(given.task.task.id, id);
  assert.deepEqual({ ...ack.result_ack }, { ...ack.result_ack, task_id: id, ok: true });
  const task = await sendRequest("GET", `/v1/codeq/tasks/${id}`, producer);
  assert.deepEqual([task.body["status"], task.body["tenantId"]], ["COMPLETED", "acme"]);
});
