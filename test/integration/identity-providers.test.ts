/**
 * Runs the recipes of src/docs/operations/identity-providers.md with their own host names. A proxy
 * sends every connection to one local server, which answers as each provider does. The tokens and
 * documents have the shapes that the providers document.
 */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import type { RequestListener } from "node:http";
import { createServer } from "node:https";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { SignJWT } from "jose";
import { parse } from "yaml";
import { createClient } from "../../src/clients/typescript/index.ts";
import { ForwardProxy, listenLocally } from "../forward-proxy.ts";
import { httpClient } from "../http-client.ts";
import { makeKey, type TestKey } from "../unit/server/auth/issuer.ts";
import { runCli } from "./cli/run.ts";
import { Cluster, type ClusterNode } from "./cluster/cluster.ts";
import { DocumentBlocks } from "./document-blocks.ts";
import { canary, makeDirectory, runQuorumq } from "./process.ts";

const blocks = new DocumentBlocks("src/docs/operations/identity-providers.md");
const directory = makeDirectory();
const pathOf = (name: string) => join(directory.path, name);
const save = (name: string, text: string): string => {
  writeFileSync(pathOf(name), text, { mode: 0o600 });
  return pathOf(name);
};

const entraTenant = "aaaabbbb-0000-cccc-1111-dddd2222eeee";
const entraClient = "00001111-aaaa-2222-bbbb-3333cccc4444";
const entraBase = `https://login.microsoftonline.com/${entraTenant}`;
const cognito = "https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_Example12";
const entra = `${entraBase}/v2.0`;
const keycloak = "https://login.example.com/realms/shop";
const auth0 = "https://example.eu.auth0.com/";
const kubernetes = "https://kubernetes.default.svc.cluster.local";
const staging = "https://kubernetes.staging.example.com";

const key = await makeKey("one", "RS256");
const published = { ...key.published, use: "sig" };
const documents = new Map<string, object>();
const keysUrls = {
  [cognito]: `${cognito}/.well-known/jwks.json`,
  [entra]: `${entraBase}/discovery/v2.0/keys`,
  [keycloak]: `${keycloak}/protocol/openid-connect/certs`,
  [auth0]: `${auth0}.well-known/jwks.json`,
};
const entraEndpoints = {
  authorization_endpoint: `${entraBase}/oauth2/v2.0/authorize`,
  token_endpoint: `${entraBase}/oauth2/v2.0/token`,
};
for (const [issuer, url] of Object.entries(keysUrls)) {
  const discovery = { issuer, jwks_uri: url, ...(issuer === entra && entraEndpoints) };
  documents.set(`${issuer.replace(/\/$/u, "")}/.well-known/openid-configuration`, discovery);
  // Entra ID's keys name no algorithm, and Keycloak also publishes a key for encryption.
  const own = issuer === entra ? { ...published, alg: undefined, issuer } : published;
  const forEncryption = { ...published, kid: "two", use: "enc", alg: "RSA-OAEP" };
  documents.set(url, { keys: issuer === keycloak ? [forEncryption, own] : [own] });
}

/** The token that the API server currently accepts from a node. */
let nodeToken = `${canary}-first`;

const answer: RequestListener = (request, response) => {
  const url = `https://${request.headers.host}${request.url}`;
  const send = (status: number, body: unknown) =>
    void response
      .writeHead(status, { "content-type": "application/json" })
      .end(JSON.stringify(body));
  request.resume();
  if (url !== "https://kubernetes.default.svc/openid/v1/jwks") {
    return send(documents.has(url) ? 200 : 404, documents.get(url));
  }
  const isKnown = request.headers.authorization === `Bearer ${nodeToken}`;
  return isKnown ? send(200, { keys: [published] }) : send(401, { reason: "Unauthorized" });
};

const server = createServer(answer);
let proxy: ForwardProxy;
let cluster: Cluster;

/** Creates a CA and a server certificate in a folder of the test's directory. */
async function certificateOf(folder: string, hosts: readonly string[]) {
  const made = await runQuorumq(["certs", "--out", pathOf(folder), `a=${hosts.join()}`]);
  assert.equal(made.code, 0, made.stderr);
  const read = (name: string) => readFileSync(pathOf(`${folder}/${name}.pem`), "utf8");
  return { cert: read("a"), key: read("a-key") };
}

before(async () => {
  const hosts = Object.keys(keysUrls).map((issuer) => new URL(issuer).host);
  server.setSecureContext(await certificateOf("public", hosts));
  const apiServer = "kubernetes.default.svc";
  server.addContext(apiServer, await certificateOf("cluster", [apiServer]));
  const tunnelPort = await listenLocally(server);
  proxy = await ForwardProxy.start({ tunnelPort, credentials: `node:${canary}` });
  const account = "/var/run/secrets/kubernetes.io/serviceaccount";
  const recipes = [cognito, entra, keycloak, auth0, kubernetes, staging]
    .map((issuer) => blocks.take("yaml", `issuer: ${issuer}`))
    .join("")
    .replace(`${account}/token`, save("token", `${nodeToken}\n`))
    .replace(`${account}/ca.crt`, pathOf("cluster/ca.pem"))
    .replace("/etc/quorumq/", `${directory.path}/`);
  cluster = await Cluster.start({
    shards: 4,
    env: {
      QUORUMQ_AUTH_ISSUERS_FILE: save("issuers.yaml", recipes),
      QUORUMQ_RAFT_SECRET: "a-cluster-secret-of-32-bytes-or-more",
      QUORUMQ_ROUTING: "forward",
      HTTPS_PROXY: `http://node:${canary}@127.0.0.1:${proxy.port}`,
      NODE_EXTRA_CA_CERTS: pathOf("public/ca.pem"),
    },
  });
});
after(async () => {
  await cluster?.stop();
  proxy?.stop();
  server.close().closeAllConnections();
  directory.remove();
});

function tokenOf(iss: string, claims: object, signer: TestKey = key): Promise<string> {
  return new SignJWT({ iss, ...claims })
    .setProtectedHeader({ alg: "RS256", typ: "JWT", kid: String(signer.published.kid) })
    .setIssuedAt()
    .setExpirationTime("1h")
    .sign(signer.privateKey);
}

const nodeAt = (i: number) => cluster.nodes[i] as ClusterNode;
const urlOf = (node: ClusterNode) => `http://127.0.0.1:${node.ports.http}`;

async function call(node: ClusterNode, path: string, init: RequestInit) {
  const response = await fetch(`${urlOf(node)}${path}`, init);
  return { ...((await response.json()) as Record<string, string>), status: response.status };
}

/** Creates a task, and returns its tenant or the rejection. Does not retry. */
async function tryCreate(token: string, node = nodeAt(0)): Promise<string> {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
  const body = '{"queue":"mail","payload":1}';
  // A node closes the connection after oversized headers, possibly before the client has read why.
  const init = { method: "POST", headers, body };
  const got: Record<string, unknown> = await call(node, "/v1/tasks", init).catch((error) => {
    return { code: "no response", error };
  });
  return got["status"] === 202 ? `tenant ${got["tenant"]}` : `${got["code"]}: ${got["error"]}`;
}

/** Repeats `tryCreate` until its outcome matches. An election or a slow fetch may come first. */
async function expectCreate(token: string, expected: RegExp, node = nodeAt(0)): Promise<void> {
  const deadline = performance.now() + 60_000;
  let outcome = await tryCreate(token, node);
  while (!expected.test(outcome) && performance.now() < deadline) {
    await delay(200);
    outcome = await tryCreate(token, node);
  }
  assert.match(outcome, expected);
}

test("Cognito: the listed app clients are accepted, and no other client of the pool", async () => {
  const of = (client: string, scope: string) =>
    tokenOf(cognito, { sub: client, client_id: client, token_use: "access", scope, version: 2 });
  await expectCreate(await of("1example23456789shop", "quorumq/produce"), /^tenant default$/);
  await expectCreate(await of("2example34567890mailer", "quorumq/work"), /no role producer/);
  await expectCreate(await of("3other", "quorumq/produce"), /another audience: \["3other"\]/);
});

const entraClaims = (groups: number) => ({
  aud: entraClient,
  sub: "AAAAAAAAAAAAAAAAAAAAAIkzqFVrSaSaFHy782bbtaQ",
  tid: entraTenant,
  ver: "2.0",
  scp: "access",
  roles: ["Tasks.Produce", "Tasks.Work"],
  groups: Array.from({ length: groups }, () => randomUUID()),
});

/** Returns an Entra ID token of the size, or one byte less: base64 does not have every length. */
async function entraTokenOf(bytes: number): Promise<string> {
  const claims = entraClaims(200);
  const { length } = await tokenOf(entra, { ...claims, name: "" });
  for (let padding = Math.ceil((bytes - length) * 0.75) + 1; ; padding--) {
    const token = await tokenOf(entra, { ...claims, name: "x".repeat(padding) });
    if (token.length <= bytes) return token;
  }
}

test("Entra ID: a token of 16 KiB works on every node, with the SDK and the command line", async () => {
  const token = await entraTokenOf(16_384);
  for (const node of cluster.nodes) await expectCreate(token, /^tenant default$/, node);
  const grpc = { grpc: `127.0.0.1:${nodeAt(1).ports.grpc}`, token };
  const env = { QUORUMQ_URL: urlOf(nodeAt(2)) };
  const file = save("entra-token", `${token}\n`);
  for (const source of [{ QUORUMQ_TOKEN_FILE: file }, { QUORUMQ_TOKEN_COMMAND: `cat ${file}` }]) {
    const { code, stderr } = await runCli(["enqueue", "mail", "1", "--idempotency-key", "cli"], {
      env: { ...env, ...source },
    });
    assert.equal(code, 0, stderr);
  }
  const producer = createClient(grpc);
  const worker = createClient(grpc).createWorker({ queues: ["large"], handler: () => "done" });
  try {
    const { id } = await producer.tasks.enqueue("large", 1, { idempotencyKey: "large" });
    await worker.start();
    const http = httpClient(env.QUORUMQ_URL, { token });
    const deadline = performance.now() + 60_000;
    while ((await http.tasks.get(id)).state !== "completed") {
      assert.ok(performance.now() < deadline, "the task is not completed");
      await delay(100);
    }
  } finally {
    await Promise.all([worker.stop(), producer.close()]);
  }
});

test("Entra ID: a larger token is rejected for its size", async () => {
  const token = await entraTokenOf(16_386);
  const reason = /the token is too large: it has 1638[56] bytes, over the limit of 16384/;
  await expectCreate(token, reason);
  const huge = await tokenOf(entra, entraClaims(700));
  await expectCreate(huge, /^headers_too_large: .* 16384 for a bearer token/);
  const env = {
    QUORUMQ_URL: urlOf(nodeAt(0)),
    QUORUMQ_TOKEN_FILE: save("large-token", token),
  };
  assert.match((await runCli(["enqueue", "mail", "1"], { env })).stderr, reason);
  const producer = createClient({ grpc: `127.0.0.1:${nodeAt(0).ports.grpc}`, token: huge });
  await assert.rejects(producer.tasks.enqueue("mail", 1), {
    code: "unauthenticated",
    message: /large/,
  });
  await producer.close();
});

test("Entra ID: a user with 200 groups signs in to the dashboard", async () => {
  const page = "https://queue.example.com/";
  const step = async (name: string, fields: object): Promise<Record<string, unknown>> => {
    const headers = { "content-type": "application/json" };
    const body = JSON.stringify({ issuer: entra, page, ...fields });
    const send = () =>
      call(nodeAt(0), `/dashboard/sign-in/${name}`, { method: "POST", headers, body });
    let got = await send();
    for (let i = 0; got.status === 503 && i < 100; i++) got = await delay(200).then(send);
    assert.equal(got.status, 200, JSON.stringify(got));
    return got;
  };
  const { state, nonce, verifier } = await step("begin", {});
  const token = await tokenOf(entra, entraClaims(200));
  assert.ok(token.length > 10_000);
  documents.set(entraEndpoints.token_endpoint, {
    token_type: "Bearer",
    access_token: token,
    id_token: await tokenOf(entra, { ...entraClaims(200), nonce }),
  });
  const signedIn = await step("finish", {
    state,
    nonce,
    verifier,
    callbackQuery: `code=c&state=${state}`,
  });
  assert.equal(signedIn["token"], token);
});

test("Keycloak: the roles of a client whose id has dots apply, and no other client's", async () => {
  const of = (client: string) =>
    tokenOf(keycloak, {
      aud: ["queue.example.com", "account"],
      sub: randomUUID(),
      typ: "Bearer",
      azp: "shop",
      client_id: "shop",
      scope: "email profile",
      resource_access: { [client]: { roles: ["producer"] }, account: { roles: ["view-profile"] } },
    });
  await expectCreate(await of("queue.example.com"), /^tenant default$/);
  await expectCreate(await of("queue"), /has no claim resource_access\.queue\.example\.com\.roles/);
});

test("Auth0: permissions grant roles, and a namespaced claim names the tenant", async () => {
  const claims = {
    aud: "https://queue.example.com",
    sub: "awZfdIir8YFdGZWkvCejDoUb7SjTDicx@clients",
    gty: "client-credentials",
    scope: "create:tasks",
    permissions: ["create:tasks"],
  };
  const named = { ...claims, "https://queue.example.com/tenant": "acme" };
  await expectCreate(await tokenOf(auth0, named), /^tenant acme$/);
  await expectCreate(await tokenOf(auth0, claims), /example\.com\/tenant is not in the token/);
});

function podToken(issuer: string, namespace: string, signer?: TestKey): Promise<string> {
  const { volumes } = parse(blocks.take("yaml", "serviceAccountToken"));
  const { audience } = volumes[0].projected.sources[0].serviceAccountToken;
  const pod = { name: "api-0", uid: randomUUID() };
  const details = { namespace, pod, serviceaccount: { name: "api", uid: randomUUID() } };
  const sub = `system:serviceaccount:${namespace}:api`;
  return tokenOf(issuer, { aud: [audience], sub, "kubernetes.io": details }, signer);
}

test("Kubernetes: keys are fetched with the cluster's CA and the current token", async () => {
  const token = await podToken(kubernetes, "shop");
  await expectCreate(token, /^tenant shop$/);
  await expectCreate(await podToken(kubernetes, "other"), /no role producer/);
  nodeToken = `${canary}-second`;
  await expectCreate(token, /^issuer_unavailable: .*status 401; see jwksTokenFile/, nodeAt(1));
  save("token", nodeToken);
  await expectCreate(token, /^tenant shop$/, nodeAt(1));
});

test("Kubernetes: keys in a file are read when it appears or changes", async () => {
  const token = await podToken(staging, "shop");
  await expectCreate(token, /^issuer_unavailable: .*\(jwksFile cannot be read: ENOENT\)/);
  save("staging-keys.json", JSON.stringify({ keys: [published] }));
  await expectCreate(token, /^tenant default$/, nodeAt(1));
  const next = await makeKey("next", "RS256");
  save("staging-keys.json", JSON.stringify({ keys: [next.published] }));
  await expectCreate(await podToken(staging, "shop", next), /^tenant default$/, nodeAt(1));
});

test("every block has a test", () => assert.deepEqual(blocks.left(), []));
