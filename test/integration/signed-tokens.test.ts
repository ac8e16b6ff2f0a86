/** A server that trusts an issuer of signed tokens, found by its discovery document. */
import assert from "node:assert/strict";
import { chmodSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { createClient } from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { makeKey, sign } from "../unit/server/auth/issuer.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
const key = await makeKey("one", "RS256");
let issuer = "";
let server: Server;

const login = createServer((request, response) => {
  const isDiscovery = request.url === "/.well-known/openid-configuration";
  const body = isDiscovery ? { issuer, jwks_uri: `${issuer}/keys` } : { keys: [key.published] };
  response.setHeader("content-type", "application/json");
  response.end(JSON.stringify(body));
});

const tokenOf = (subject: string, groups: readonly string[]): Promise<string> =>
  sign(key, Math.floor(Date.now() / 1000) + 60, { iss: issuer, sub: subject, groups });

before(async () => {
  await new Promise<void>((resolve) => login.listen(0, "127.0.0.1", resolve));
  issuer = `http://127.0.0.1:${(login.address() as AddressInfo).port}`;
  const file = join(directory.path, "issuers.yaml");
  writeFileSync(file, `- {issuer: "${issuer}", audience: queue, rolesClaim: groups}\n`);
  chmodSync(file, 0o600);
  server = await startServer(join(directory.path, "data"), { QUORUMQ_AUTH_ISSUERS_FILE: file });
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  login.close();
  directory.remove();
});

test("signed tokens are accepted on streams and over HTTP, and others are rejected", async () => {
  const endpoints = `127.0.0.1:${server.ports.grpc}`;
  const producer = createClient({ grpc: endpoints, token: () => tokenOf("p", ["producer"]) });
  const { id } = await producer.tasks.enqueue("mail", { to: "a" });
  let worked: (payload: unknown) => void;
  const done = new Promise<unknown>((resolve) => {
    worked = resolve;
  });
  const worker = createClient({
    grpc: endpoints,
    token: () => tokenOf("w", ["worker"]),
  }).createWorker({ queues: ["mail"], handler: (task) => worked(task.json()) });
  await worker.start();
  assert.deepEqual(await done, { to: "a" });
  await worker.stop();
  const http = httpClient(server.url, { token: () => tokenOf("r", ["producer"]) });
  assert.equal((await http.tasks.get(id)).id, id);
  await producer.close();

  const asked = async (token: string): Promise<number> => {
    const headers = { authorization: `Bearer ${token}` };
    return (await fetch(`${server.url}/v1/tasks/${id}`, { headers })).status;
  };
  assert.equal(await asked(await tokenOf("r", ["worker"])), 200);
  assert.equal(await asked(await tokenOf("r", ["others"])), 403);
  const unknownKey = await makeKey("one", "RS256");
  const forged = await sign(unknownKey, Math.floor(Date.now() / 1000) + 60, { iss: issuer });
  assert.equal(await asked(forged), 401);
});
