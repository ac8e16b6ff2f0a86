/**
 * What the chart renders, and its pods as processes with TLS and tokens on IPv6.
 * deploy/test-kubernetes.sh tries the chart on a real cluster.
 */
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { get } from "node:https";
import { join } from "node:path";
import { text as textOf } from "node:stream/consumers";
import { test } from "node:test";
import { httpClient } from "../http-client.ts";
import { requires } from "../prerequisites.ts";
import { byName } from "./deploy.ts";
import { assertAcceptsTasks, ipv6 } from "./deploy-cluster.ts";
import { envOf, helm, render, specOf, token, writeSecrets } from "./helm.ts";
import { type Env, makeDirectory } from "./process.ts";

const needsHelm = requires(helm);

test("pods share a machine only on request", needsHelm, () => {
  assert.match(render({}), /requiredDuringScheduling/u);
  assert.doesNotMatch(render({ shareMachines: true }), /requiredDuringScheduling/u);
});

test("env replaces a setting of the chart, and keeps the digits of a number", needsHelm, () => {
  const text = render({
    env: { QUORUMQ_REJOIN: false, QUORUMQ_RETENTION_DONE_SECONDS: 2_592_000 },
  });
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

test("scaling leaves the pod template as it is", needsHelm, () => {
  const [three, six] = [3, 6].map((replicas) => specOf(render({ replicas }), "StatefulSet"));
  assert.deepEqual(six?.template, three?.template);
  assert.throws(() => render({ replicas: 0 }), /replicas: must be 1 to 128/u);
  assert.throws(() => render({ replicasPerShard: 2 }), /replicasPerShard: must be/u);
});

test("a pod may be evicted only if the shards survive its loss", needsHelm, () => {
  const budgetOf = (values: object) => /maxUnavailable: (\d+)/u.exec(render(values))?.[1];
  const setups = [{}, { replicas: 2 }, { replicasPerShard: 1 }, { replicas: 1, maxUnavailable: 1 }];
  assert.deepEqual(setups.map(budgetOf), ["1", "0", "0", "1"]);
});

test("only an explicit number of shards is imposed on existing volumes", needsHelm, () => {
  assert.doesNotMatch(render({}), /NUM_SHARDS/u);
  assert.match(render({ shards: 4 }), /NUM_SHARDS, value: "4"/u);
});

test("the hook gets the nodes' private key only if it needs a certificate", needsHelm, () => {
  const hookOf = (clients: string) =>
    JSON.stringify(specOf(render({ tls: { secretName: "tls", clients } }), "Job"));
  assert.match(hookOf("ignored"), /"items":\[\{"key":"ca.crt","path":"ca.crt"\}\]/u);
  assert.match(hookOf("required"), /tls\.key/u);
});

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

test("the pods serve with TLS and tokens on IPv6", requires(helm, ipv6), async (t) => {
  const { path: directory, remove } = makeDirectory();
  t.after(remove);
  const text = render({
    tls: { secretName: "tls", issuerRef: { name: "ca" } },
    monitoring: { enabled: true },
    scaling: [scaling],
  });
  await writeSecrets(directory, text);
  const pods = ["quorumq-0", "quorumq-1", "quorumq-2"].map((pod, i) => {
    return [pod, { ...envOf(directory, text, pod), RAFT_BOOTSTRAP: String(i === 0) }] as const;
  });
  const environments: Record<string, Env> = Object.fromEntries(pods);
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
    const http = httpClient(`https://[::1]:${ports.http}`, { token, tls });
    await http.workers.claim({ queues: ["mail"], leaseSeconds: 600 });
    assert.equal(await readTrigger(), 6, "one task is leased and five are ready");
    await http.queues.pause("mail");
    assert.equal(await readTrigger(), 1, "the ready tasks of a paused queue need no worker");
  });
});
