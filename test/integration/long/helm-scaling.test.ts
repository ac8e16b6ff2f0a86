/**
 * Scales the rendered chart as Helm and Kubernetes would. The pods and the hook run their own commands
 * as processes, and each pod's DNS name stands for a loopback address.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { promisify } from "node:util";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { requires } from "../../prerequisites.ts";
import { envOf, helm, render, specOf, token, writeSecrets } from "../helm.ts";
import {
  type Env,
  entry,
  launchServer,
  makeDirectory,
  type Server,
  untilReady,
} from "../process.ts";

class Release {
  readonly net = `127.${20 + Math.floor(Math.random() * 200)}.${Math.floor(Math.random() * 250)}.1`;
  readonly directory = makeDirectory();
  private readonly pods: Server[] = [];
  values: object;

  constructor(t: TestContext, values: object) {
    this.values = values;
    mkdirSync(join(this.directory.path, "bin"));
    symlinkSync(entry, join(this.directory.path, "bin", "quorumq"));
    t.after(async () => {
      for (const pod of this.pods) pod.signal("SIGKILL");
      await Promise.all(this.pods.map(({ ended }) => ended));
      this.directory.remove();
    });
  }

  private localEnv(text: string, pod: string, kind?: "Job"): Env {
    const env = JSON.stringify(envOf(this.directory.path, text, pod, kind));
    return JSON.parse(env.replaceAll(/quorumq-(\d)\.quorumq-nodes[\w.]*/gu, `${this.net}$1`));
  }

  async runHook(replicas: number): Promise<void> {
    const text = render({ ...this.values, replicas });
    const [{ command, args }] = specOf(text, "Job").template.spec.containers;
    const [shell = "", ...rest] = [...command, ...args];
    const PATH = `${join(this.directory.path, "bin")}:${process.env["PATH"]}`;
    await promisify(execFile)(shell, rest, {
      env: { ...this.localEnv(text, "hook", "Job"), PATH },
    });
  }

  /** Does what `helm upgrade --wait` does after the hook. */
  async apply(replicas: number): Promise<void> {
    const text = render({ ...this.values, replicas });
    const gone = this.pods.splice(replicas);
    for (const pod of gone) pod.signal("SIGTERM");
    for (const pod of gone) assert.equal((await pod.ended).code, 0);
    while (this.pods.length < replicas) this.pods.push(await this.start(text, this.pods.length));
    for (const [ordinal, pod] of this.pods.entries()) {
      // As the kubelet would, restart a container that has exited.
      await untilReady(pod).catch(async () => {
        assert.equal((await pod.ended).code, 78, pod.output.stdout);
        this.pods[ordinal] = await this.start(text, ordinal);
        await untilReady(this.pods[ordinal]);
      });
    }
  }

  private async start(text: string, ordinal: number): Promise<Server> {
    const [{ command, args }] = specOf(text, "StatefulSet").template.spec.containers;
    const [name, host] = [`quorumq-${ordinal}`, `${this.net}${ordinal}`];
    const env = {
      ...this.localEnv(text, name),
      HOST: host,
      PORT: "8080",
      PRODUCER_STREAM_ADDR: `${host}:9092`,
      METRICS_ADDR: `${host}:9091`,
      RAFT_BIND_ADDR: `${host}:7000`,
    };
    const shell = [...command, ...args.map((arg) => arg.replace("dist/main.cjs", entry))];
    const path = join(this.directory.path, name);
    return {
      ...(await launchServer(path, env, undefined, entry, shell)),
      url: `http://${host}:8080`,
    };
  }

  async upgrade(replicas: number): Promise<void> {
    await this.runHook(replicas);
    await this.apply(replicas);
  }
}

test(
  "the chart scales 3, 6, 3, 6 with TLS and tokens, and keeps its tasks",
  requires(helm),
  async (t) => {
    const values = { tls: { secretName: "tls", issuerRef: { name: "ca" }, clients: "required" } };
    const release = new Release(t, values);
    const { path } = release.directory;
    await writeSecrets(
      path,
      render(values),
      [0, 1, 2, 3, 4, 5].map((i) => `${release.net}${i}`),
    );
    await release.apply(3);
    const pem = (name: string) => readFileSync(join(path, "tls", name), "utf8");
    const tls = { ca: pem("ca.crt"), cert: pem("tls.crt"), key: pem("tls.key") };
    const client = createClient(`https://${release.net}0:8080`, { token, tls, transport: "http" });
    t.after(() => client.close());
    let created = 0;
    for (const replicas of [6, 3, 6]) {
      for (let i = 0; i < 24; i++)
        await client.tasks.enqueue("mail", created++, { idempotencyKey: `${created}` });
      await release.upgrade(replicas);
      let placement = await client.cluster.getPlacement();
      while (!placement.isSettled) placement = await client.cluster.getPlacement();
      const held = placement.nodes.map((node) => node.replicas);
      // Twelve shards have three replicas each, and shard 0 five if there are enough nodes.
      const expected = replicas === 3 ? [12, 12, 12] : [6, 6, 6, 6, 7, 7];
      assert.deepEqual(held.sort(), expected, JSON.stringify(placement));
      assert.equal((await client.queues.get("mail")).ready, created);
    }
  },
);

test(
  "an insecure release keeps its number of shards from one pod to three and back",
  requires(helm),
  async (t) => {
    const release = new Release(t, { insecure: true, shards: 2 });
    // Argo CD runs the hook before the first installation.
    await release.runHook(1);
    await release.apply(1);
    const client = createClient(`http://${release.net}0:8080`, { transport: "http" });
    t.after(() => client.close());
    await client.tasks.enqueue("mail", 1);
    // Without access to Kubernetes, the chart cannot know the number of shards.
    release.values = { insecure: true, forceScaleDown: true };
    await release.upgrade(3);
    await release.runHook(1);
    await release.upgrade(1);
    assert.equal((await client.cluster.getPlacement()).nodes.length, 1);
    assert.equal((await client.queues.get("mail")).ready, 1);
  },
);
