/**
 * What the chart renders, and its pods as processes with TLS and tokens on IPv6.
 * deploy/test-kubernetes.sh tries the chart on a real cluster.
 */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { get } from "node:https";
import { join } from "node:path";
import { text as textOf } from "node:stream/consumers";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { parseAllDocuments } from "yaml";
import { createHttpClient } from "../../src/client/index.ts";
import { program, requires } from "../prerequisites.ts";
import { byName, type Container, imageEnv, podEnv } from "./deploy.ts";
import { assertAcceptsTasks, ipv6 } from "./deploy-cluster.ts";
import { type Env, makeDirectory, runQuorumq } from "./process.ts";

const chart = fileURLToPath(new URL("../../deploy/helm/quorumq", import.meta.url));
// .ci/install-tools can provide Helm only through micromamba.
const helm = { ...program("helm", "version"), isOptional: !program("micromamba").isPresent };
const needsHelm = requires(helm);

/** @throws Error with helm's message */
function render(values: object): string {
  const input = JSON.stringify({ existingSecret: "own", ...values });
  const args = ["template", "quorumq", chart, "--namespace", "queues", "--values", "-"];
  const { status, stdout, stderr } = spawnSync("helm", args, { input, encoding: "utf8" });
  if (status !== 0) throw new Error(stderr);
  return stdout;
}

test("pods share a machine only on request", needsHelm, () => {
  assert.match(render({}), /requiredDuringScheduling/u);
  assert.doesNotMatch(render({ shareMachines: true }), /requiredDuringScheduling/u);
});

test("env replaces a setting of the chart, and keeps the digits of a number", needsHelm, () => {
  const text = render({ env: { QUORUMQ_REJOIN: false, RETENTION_DONE_SECONDS: 2_592_000 } });
  assert.deepEqual(text.match(/QUORUMQ_REJOIN.*"/gu), ['QUORUMQ_REJOIN, value: "false"']);
  assert.match(text, /"2592000"/u);
  assert.throws(() => render({ env: { RAFT_SELF_ID: "a" } }), /the chart sets this variable/u);
});

test("resources, and addresses for clients, name the namespace", needsHelm, () => {
  const text = render({});
  assert.match(text, /=http:\/\/quorumq-2\.quorumq-nodes\.queues\.svc:8080/u);
  assert.match(text, /=quorumq-2\.quorumq-nodes\.queues\.svc:9092/u);
  assert.equal(text.match(/^ {2}namespace: "queues"/gmu)?.length, text.match(/^kind:/gmu)?.length);
});

test("rendering without a cluster produces the same secret each time, or fails", needsHelm, () => {
  const values = { existingSecret: "", insecure: true, raftSecret: "s".repeat(32) };
  assert.equal(render(values), render(values));
  assert.throws(() => render({ ...values, raftSecret: "" }), /raftSecret: set this value/u);
});

test("changing the tokens replaces the pods", needsHelm, () => {
  const [before, after] = ["a", "b"].map((token) => {
    const text = render({ existingSecret: "", raftSecret: "s", tokens: [{ token }] });
    return text.slice(text.indexOf("kind: StatefulSet"));
  });
  assert.notEqual(before, after);
});

/** The fields that the tests read, by kind. */
interface Specs {
  readonly StatefulSet: { template: { spec: { containers: [Container] } } };
  readonly Certificate: { dnsNames: string[]; ipAddresses: string[] };
  readonly PodMonitor: { podMetricsEndpoints: [{ scheme: string; tlsConfig: Env }] };
  readonly ScaledObject: { minReplicaCount: number; triggers: [{ metadata: Env }] };
}

function specOf<Kind extends keyof Specs>(text: string, kind: Kind): Specs[Kind] {
  const resources = parseAllDocuments(text).map((document) => document.toJS());
  return resources.find((resource) => resource?.kind === kind).spec;
}

const scaling = { deployment: "mailer", queue: "mail", tokenSecret: "scaler" };

test("KEDA can scale to zero, and keeps one pod by default", needsHelm, () => {
  const minimumOf = (more: object) =>
    specOf(render({ scaling: [{ ...scaling, ...more }] }), "ScaledObject").minReplicaCount;
  assert.deepEqual([minimumOf({ minPods: 0 }), minimumOf({})], [0, 1]);
});

test("a deployment that serves several queues has one trigger for each", needsHelm, () => {
  const text = render({ scaling: [{ ...scaling, queue: ["mail", "sms"] }] });
  const queues = specOf(text, "ScaledObject").triggers.map(({ metadata }) =>
    metadata["url"]?.split("/v1/").at(-1),
  );
  assert.deepEqual(queues, ["queues/mail/stats", "queues/sms/stats"]);
  assert.throws(() => render({ scaling: [scaling, scaling] }), /mailer has two entries/u);
});

test("values that cannot work are rejected by name", needsHelm, () => {
  const tls = { secretName: "tls", clients: "required" };
  assert.throws(() => render({ tls, scaling: [scaling] }), /set tls.clients to optional/u);
  assert.throws(() => render({ scaling: [{ ...scaling, tokenSecret: "" }] }), /tokenSecret/u);
  assert.throws(() => render({ tls: { issuerRef: { name: "ca" } } }), /tls.secretName/u);
  assert.throws(() => render({ tls: { mode: "off" } }), /tls.mode/u);
});

test("clients are sent to https only once the nodes require it", needsHelm, () => {
  assert.match(render({}), /QUORUMQ_TLS, value: "off"/u);
  assert.doesNotMatch(render({ tls: { secretName: "tls", mode: "optional" } }), /https:/u);
  assert.doesNotMatch(render({ tls: { secretName: "tls" } }), /http:|h2c/u);
});

const token = "t".repeat(32);

/** Writes the chart's Secrets into folders, and returns the pods' environments with those paths. */
async function preparePods(directory: string, text: string): Promise<Record<string, Env>> {
  const { dnsNames, ipAddresses } = specOf(text, "Certificate");
  const file = (name: string) => join(directory, "tls", name);
  await runQuorumq(["certs", "--out", file(""), `tls=${[...dnsNames, ...ipAddresses]}`]);
  const keys = { "tls.pem": "tls.crt", "tls-key.pem": "tls.key", "ca.pem": "ca.crt" };
  for (const [from, to] of Object.entries(keys)) renameSync(file(from), file(to));
  mkdirSync(join(directory, "tokens"));
  const tokens = JSON.stringify([{ token, subject: "a", roles: ["producer", "worker", "admin"] }]);
  writeFileSync(join(directory, "tokens", "tokens.yaml"), tokens, { mode: 0o440 });
  const [container] = specOf(text, "StatefulSet").template.spec.containers;
  const pods = ["quorumq-0", "quorumq-1", "quorumq-2"].map((pod, i) => {
    let env = JSON.stringify(podEnv(container, pod, { "raft-secret": "s".repeat(32) }));
    for (const { name, mountPath } of container.volumeMounts) {
      if (name !== "tmp") env = env.replaceAll(`"${mountPath}/`, `"${join(directory, name)}/`);
    }
    return [pod, { ...imageEnv(), ...JSON.parse(env), RAFT_BOOTSTRAP: String(i === 0) }];
  });
  return Object.fromEntries(pods);
}

test("the pods serve with TLS and tokens on IPv6", requires(helm, ipv6), async (t) => {
  const { path: directory, remove } = makeDirectory();
  t.after(remove);
  const text = render({
    tls: { secretName: "tls", issuerRef: { name: "ca" } },
    monitoring: { enabled: true },
    scaling: [scaling],
  });
  const environments = await preparePods(directory, text);
  const tls = { ca: readFileSync(join(directory, "tls", "ca.crt"), "utf8") };
  /** Requests the URL from a local port, and verifies the certificate for the URL's host. */
  async function request(url: string, port: number): Promise<string> {
    const { protocol, hostname: servername, pathname: path } = new URL(url);
    const headers = { authorization: `Bearer ${token}` };
    const call = get({ protocol, host: "::1", port, path, servername, headers, ...tls });
    const [response] = (await once(call, "response")) as [IncomingMessage];
    assert.equal(response.statusCode, 200, url);
    return textOf(response);
  }
  const deployment = { directory, environments, host: "[::1]", token, tls } as const;
  await assertAcceptsTasks(deployment, async ([server]) => {
    const { url, ports } = server ?? assert.fail();
    const [container] = specOf(text, "StatefulSet").template.spec.containers;
    for (const probe of ["livenessProbe", "readinessProbe", "startupProbe"] as const) {
      assert.equal((await fetch(url + container[probe].httpGet.path)).status, 200, probe);
    }
    const advertised = byName(environments["quorumq-0"]?.["RAFT_PEER_HTTP_ADDRS"]);
    await request(`${advertised.get("quorumq-0")}/livez`, ports.http);
    const [{ scheme, tlsConfig }] = specOf(text, "PodMonitor").podMetricsEndpoints;
    await request(`${scheme}://${tlsConfig["serverName"]}/metrics`, ports.metrics);

    const [{ metadata }] = specOf(text, "ScaledObject").triggers;
    const readTrigger = async () =>
      JSON.parse(await request(metadata["url"] ?? "", ports.http))[metadata["valueLocation"] ?? ""];
    const http = createHttpClient({ endpoints: `https://[::1]:${ports.http}`, token, tls });
    await http.claim({ queues: ["mail"], leaseSeconds: 600 });
    assert.equal(await readTrigger(), 6, "one task is leased and five are ready");
    await http.pause("mail");
    assert.equal(await readTrigger(), 1, "the ready tasks of a paused queue need no worker");
  });
});
