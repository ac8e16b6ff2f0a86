/**
 * Checks the files in deploy/. Every YAML file parses. The environments for Compose, Kubernetes and
 * systemd are valid and bootstrap a cluster. Their health checks succeed, and nginx (if installed)
 * routes clients to the cluster.
 */
import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { parseAllDocuments } from "yaml";
import { createClient } from "../../src/clients/typescript/index.ts";
import { isNightly, program, requires, variants } from "../prerequisites.ts";
import { Cluster, type ClusterNode } from "./cluster/cluster.ts";
import {
  byName,
  type Container,
  composeServices,
  deployFiles,
  imageEnv,
  type Port,
  podEnv,
  read,
  root,
  serviceVariables,
  unitOf,
} from "./deploy.ts";
import { assertAcceptsTasks, ipv6, runHealthCheck } from "./deploy-cluster.ts";
import {
  type Env,
  freePort,
  freePorts,
  makeDirectory,
  runQuorumq,
  startServer,
} from "./process.ts";

const directory = makeDirectory();
const secret = "0123456789abcdef".repeat(4);
after(() => directory.remove());

/**
 * Returns the configuration that `quorumq config` prints for an environment.
 * @throws AssertionError if it is rejected
 */
async function configOf(env: Env): Promise<Readonly<Record<string, unknown>>> {
  const { code, stdout, stderr } = await runQuorumq(["config", "--json"], env);
  assert.equal(code, 0, stderr);
  return JSON.parse(stdout) as Record<string, unknown>;
}

/** Node's own flags in the package's `start` script. */
const flagsOfStart: readonly string[] =
  /^node (.*) dist\/main\.cjs serve$/
    .exec((JSON.parse(read("package.json")) as { scripts: { start: string } }).scripts.start)?.[1]
    ?.split(" ") ?? [];

test("a node has the same Node flags in every deployment", () => {
  assert.ok(flagsOfStart.some((flag) => flag.startsWith("--max-semi-space-size=")));
  const listed = flagsOfStart.map((flag) => `"${flag}"`).join(", ");
  assert.ok(read("deploy/Dockerfile").includes(`["node", ${listed}, "dist/main.cjs"]`));
  const unit = read("deploy/systemd/quorumq.service");
  assert.ok(
    unit.includes(
      `node ${flagsOfStart.join(" ")} /opt/quorumq/node_modules/quorumq-server/dist/main.cjs serve`,
    ),
  );
});

test("every YAML file parses without a warning", () => {
  const paths = [...deployFiles(".yaml"), ...deployFiles(".yml")];
  assert.ok(paths.length >= 6);
  for (const path of paths) {
    for (const document of parseAllDocuments(read(path), { merge: true })) {
      if (!("errors" in document)) continue;
      assert.deepEqual([document.errors, document.warnings], [[], []], path);
      assert.notEqual(document.toJS(), null, path);
    }
  }
});

describe("the image", () => {
  const dockerfile = read("deploy/Dockerfile");

  test("copies only files that are in the repository and not ignored", () => {
    const ignored = read(".dockerignore").split("\n");
    const copies = [...dockerfile.matchAll(/^COPY (?!--from)(.+) \S+$/gm)];
    const paths = copies.flatMap((match) => (match[1] ?? "").split(" "));
    assert.ok(paths.length > 5);
    for (const path of paths) {
      assert.ok(existsSync(join(root, path)), path);
      assert.ok(!ignored.includes(path), `${path} is ignored`);
    }
  });

  test("has a health check that detects a node that does not serve", async () => {
    const server = await startServer(join(directory.path, "image"));
    assert.equal(runHealthCheck(server.ports.http), 0);
    server.signal("SIGTERM");
    await server.ended;
    assert.equal(runHealthCheck(server.ports.http), 1);
  });
});

describe("compose", () => {
  const services = composeServices("deploy/compose.yaml", { QUORUMQ_RAFT_SECRET: secret });
  const names = Object.keys(services);

  test("needs a secret, and gives every node a valid configuration", async () => {
    assert.throws(() => composeServices("deploy/compose.yaml"), /QUORUMQ_RAFT_SECRET/);
    assert.deepEqual(names, ["n1", "n2", "n3"]);
    const single = composeServices("deploy/compose.single.yaml");
    for (const { environment } of [...Object.values(services), ...Object.values(single)]) {
      await configOf({ ...imageEnv(), ...environment });
    }
  });

  test("publishes the addresses that the nodes give to clients", () => {
    const [first] = Object.values(services);
    const http = byName(first?.environment["RAFT_PEER_HTTP_ADDRS"]);
    const grpc = byName(first?.environment["RAFT_PEER_GRPC_ADDRS"]);
    for (const [name, { ports }] of Object.entries(services)) {
      const published = [http.get(name)?.replace("http://", ""), grpc.get(name)];
      assert.deepEqual(ports, [`${published[0]}:8080`, `${published[1]}:9092`]);
    }
  });

  // CI starts the same file with its TLS overlay.
  if (isNightly) {
    test("bootstraps a cluster that accepts tasks through any node", async () => {
      const environments = names.map(
        (name) => [name, { ...imageEnv(), ...services[name]?.environment }] as const,
      );
      await assertAcceptsTasks({
        directory: directory.path,
        environments: Object.fromEntries(environments),
      });
    });
  }

  test("builds the image once, and leaves the health check to it", () => {
    const all = { ...services, ...composeServices("deploy/compose.single.yaml") };
    const built = Object.keys(all).filter((name) => all[name]?.build !== undefined);
    assert.deepEqual(built, ["n1", "quorumq"]);
    for (const service of Object.values(all)) assert.ok(!("healthcheck" in service));
  });
});

describe("compose with TLS and tokens", () => {
  const certs = join(directory.path, "certs");
  const token = "t".repeat(32);
  const variables = {
    QUORUMQ_RAFT_SECRET: secret,
    QUORUMQ_INSECURE: "false",
    PRODUCER_AUTH_CONFIG: JSON.stringify({ token, subject: "producer" }),
    WORKER_AUTH_CONFIG: JSON.stringify({ token: "w".repeat(32), subject: "worker" }),
    CERTS_GROUP: "1000",
  };
  before(() => runQuorumq(["certs", "--out", certs, "n1", "n2", "n3", "quorumq"]));

  /** Merges a file with its TLS overlay, and replaces the mount point with the folder. */
  function deploymentOf(file: string, more: Env = {}) {
    const overlay = composeServices(`deploy/${file}.tls.yaml`, variables);
    const services = Object.entries(composeServices(`deploy/${file}.yaml`, variables));
    const environments = services.map(([name, { environment }]) => {
      const { environment: added, volumes = [] } = overlay[name] ?? assert.fail(name);
      const [, mountPoint = ""] = volumes[0]?.split(":") ?? [];
      const env = JSON.stringify({ ...imageEnv(), ...environment, ...added, ...more });
      return [name, JSON.parse(env.replaceAll(mountPoint, certs)) as Env] as const;
    });
    const pem = (name: string) => readFileSync(join(certs, `${name}.pem`), "utf8");
    const tls = { ca: pem("ca"), cert: pem("quorumq"), key: pem("quorumq-key") };
    return {
      directory: directory.path,
      environments: Object.fromEntries(environments),
      token,
      tls,
    };
  }

  test("gives every node a valid configuration with the file's own addresses", async () => {
    for (const env of Object.values(deploymentOf("compose").environments)) await configOf(env);
  });

  test("bootstraps a cluster on IPv6", requires(ipv6), async () => {
    await assertAcceptsTasks({ ...deploymentOf("compose"), host: "[::1]" });
  });

  for (const [, clients] of variants({ strict: "required", lax: "ignored" })) {
    test(`passes the image's health check if client certificates are ${clients}`, async () => {
      const deployment = deploymentOf("compose.single", { QUORUMQ_TLS_CLIENTS: clients });
      await assertAcceptsTasks(deployment, async ([server]) => {
        assert.equal(runHealthCheck(server?.ports.http ?? 0), 0);
      });
    });
  }
});

interface Manifest {
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly spec: Readonly<Record<string, unknown>>;
}

describe("Kubernetes", () => {
  const manifests = parseAllDocuments(read("deploy/kubernetes/quorumq.yaml")).map(
    (document) => document.toJS() as Manifest,
  );
  const ofKind = (kind: string) => manifests.filter((manifest) => manifest.kind === kind);
  const { spec } = ofKind("StatefulSet")[0] as unknown as {
    readonly spec: {
      readonly replicas: number;
      readonly serviceName: string;
      readonly template: {
        readonly metadata: { readonly labels: Env };
        readonly spec: { readonly containers: readonly [Container] };
      };
    };
  };
  const [container] = spec.template.spec.containers;
  const pods = Array.from({ length: spec.replicas }, (_, i) => `quorumq-${i}`);

  test("gives every pod a valid configuration that lists the pod among the peers", async () => {
    const tokens = join(directory.path, "tokens.yaml");
    writeFileSync(tokens, `- {token: ${secret}, subject: a, roles: [producer, worker, admin]}\n`);
    chmodSync(tokens, 0o440);
    for (const pod of pods) {
      const env = podEnv(container, pod, { "raft-secret": secret });
      assert.deepEqual([...byName(env["RAFT_PEERS"]).keys()], pods);
      for (const place of ["RAFT_PEERS", "RAFT_PEER_HTTP_ADDRS", "RAFT_PEER_GRPC_ADDRS"]) {
        const namespace = place === "RAFT_PEERS" ? "" : ".queues.svc";
        assert.match(
          byName(env[place]).get(pod) ?? "",
          new RegExp(`\\b${pod}.${spec.serviceName}${namespace}:`),
        );
      }
      await configOf({ ...env, AUTH_TOKENS_FILE: tokens });
    }
  });

  test("bootstraps a cluster of pods that have service link variables", async () => {
    const tokens = join(directory.path, "tokens.yaml");
    // the variables of pods that do not switch them off, as in older manifests and Helm charts
    const links = serviceVariables(
      ofKind("Service").map(({ metadata, spec: service }) => {
        return { name: metadata.name, ports: service["ports"] as Port[] };
      }),
    );
    assert.ok("QUORUMQ_PORT" in links);
    const environments = pods.map((pod) => {
      const env = podEnv(container, pod, { "raft-secret": secret });
      const isFounder = pod.endsWith("-0") && { RAFT_BOOTSTRAP: "true" };
      return [
        pod,
        { ...imageEnv(), ...links, ...env, ...isFounder, AUTH_TOKENS_FILE: tokens },
      ] as const;
    });
    await assertAcceptsTasks({
      directory: directory.path,
      environments: Object.fromEntries(environments),
      token: secret,
    });
  });

  test("starts exactly one pod with the bootstrap flag", () => {
    // a program in place of the node that only prints its arguments
    const bin = join(directory.path, "bin");
    mkdirSync(bin);
    writeFileSync(join(bin, "node"), '#!/bin/sh\necho "$RAFT_BOOTSTRAP $*"\n', { mode: 0o755 });
    const [shell = "", ...flags] = container.command;
    const started = pods.map((pod) =>
      execFileSync(shell, [...flags, ...container.args], {
        env: { PATH: `${bin}:${process.env["PATH"]}`, RAFT_SELF_ID: pod },
        encoding: "utf8",
      }).trim(),
    );
    const command = `${flagsOfStart.join(" ")} dist/main.cjs serve`;
    assert.deepEqual(started, [`true ${command}`, command, command]);
  });

  test("routes services and health checks to container ports that respond", async () => {
    const { labels } = spec.template.metadata;
    const open = new Map(container.ports.map(({ name, containerPort }) => [name, containerPort]));
    for (const { spec: service } of ofKind("Service")) {
      assert.deepEqual(service["selector"], labels);
      for (const { name, port } of service["ports"] as Port[]) {
        assert.equal(open.get(name), port);
      }
    }
    const server = await startServer(join(directory.path, "probes"));
    for (const probe of ["livenessProbe", "readinessProbe", "startupProbe"] as const) {
      const { path, port } = container[probe].httpGet;
      assert.equal(port, "http");
      assert.equal((await fetch(server.url + path)).status, 200);
    }
    server.signal("SIGTERM");
    await server.ended;
  });
});

describe("systemd", () => {
  const unit = unitOf("deploy/systemd/quorumq.service");

  test("starts a node, reloads its tokens and stops it", async () => {
    const config = join(directory.path, "quorumq.yaml");
    const ports = await freePorts();
    writeFileSync(config, `http: { port: ${ports.http} }\n`);
    const command = (unit.get("ExecStart") ?? "")
      .replace("/usr/bin/node", process.execPath)
      .replace("/opt/quorumq/node_modules/quorumq-server", root)
      .replace("/etc/quorumq/quorumq.yaml", config);
    const [program = "", ...args] = command.split(" ");
    const own = `QUORUMQ_STORAGE_PATH=${join(directory.path, "unit")}`;
    const given = (unit.get("Environment") ?? "").replace(/QUORUMQ_STORAGE_PATH=\S+/, own);
    const env = Object.fromEntries(given.split(" ").map((pair) => pair.split("=", 2)));
    const rest = { PRODUCER_STREAM_ADDR: `127.0.0.1:${ports.grpc}`, METRICS_ADDR: "off" };
    const child = spawn(program, args, { env: { ...env, ...rest, QUORUMQ_DEV: "true" } });
    let log = "";
    const ended = new Promise<number | null>((resolve) => child.once("exit", resolve));
    child.stdout.setEncoding("utf8").on("data", (text: string) => {
      log += text;
    });
    const untilLogged = (text: string) =>
      new Promise<void>((resolve) => {
        const checkLog = () => log.includes(text) && resolve();
        child.stdout.on("data", checkLog);
        checkLog();
      });
    await untilLogged("node serves");
    assert.equal(unit.get("ExecReload"), "/bin/kill -HUP $MAINPID");
    child.kill("SIGHUP");
    await untilLogged("tokens reloaded");
    child.kill("SIGTERM");
    assert.equal(await ended, 0);
  });

  test("does not restart after errors that a restart cannot fix, and waits for running work", () => {
    const rows = [
      ...read("src/docs/operations/running.md").matchAll(/^\| (\d\d) \| [^|]+ \| (no|once)\b/gm),
    ];
    const final = rows.map((match) => match[1]);
    assert.equal(unit.get("RestartPreventExitStatus"), final.join(" "));
    assert.ok(Number(unit.get("TimeoutStopSec")) > 30);
  });

  test("is a unit that systemd accepts", requires(program("systemd-analyze")), () => {
    const path = join(directory.path, "quorumq.service");
    const text = read("deploy/systemd/quorumq.service")
      .replaceAll("/usr/bin/node", process.execPath)
      .replaceAll(/^(User|Group)=.*$/gm, "$1=root");
    writeFileSync(path, text);
    const { status, stderr } = spawnSync("systemd-analyze", ["verify", path], { encoding: "utf8" });
    const ours = stderr.split("\n").filter((line) => line.includes("quorumq.service"));
    assert.deepEqual([status, ours], [0, []], stderr);
  });
});

describe("nginx in front of a cluster", requires(program("nginx", "-v")), () => {
  let cluster: Cluster;
  let ports: { readonly http: number; readonly grpc: number };
  let nginx: ReturnType<typeof spawn> | null = null;

  before(async () => {
    cluster = await Cluster.start({ env: { QUORUMQ_ROUTING: "forward" } });
    ports = { http: await freePort(), grpc: await freePort() };
    const path = join(directory.path, "nginx.conf");
    writeFileSync(path, nginxConf(cluster.nodes, ports));
    const args = ["-p", directory.path, "-c", path, "-e", "stderr", "-g", "daemon off;"];
    const checked = spawnSync("nginx", [...args, "-t"], { encoding: "utf8" });
    assert.equal(checked.status, 0, checked.stderr);
    nginx = spawn("nginx", args, { stdio: "ignore" });
    while (!(await isUp(`http://127.0.0.1:${ports.http}/readyz`)))
      assert.equal(nginx.exitCode, null);
  });
  after(async () => {
    nginx?.kill("SIGTERM");
    await cluster.stop();
  });

  test("accepts creates over HTTP and gRPC, also while a node is down", async () => {
    const create = async () => {
      const response = await fetch(`http://127.0.0.1:${ports.http}/v1/tasks`, {
        method: "POST",
        redirect: "manual",
        headers: { "content-type": "application/json" },
        body: '{"queue":"mail","payload":1}',
      });
      const text = await response.text();
      // An election is no fault of the proxy.
      if (text.includes('"code":"no_leader"')) return null;
      assert.equal(response.status, 202, text);
      return text;
    };
    for (let i = 0; i < 6; i++) await cluster.until("a create", create);
    const producer = createClient({ grpc: `127.0.0.1:${ports.grpc}` });
    assert.match((await producer.tasks.enqueue("mail", 2)).id, /^[0-9a-f-]{36}$/);
    await producer.close();
    const leader = await cluster.leader();
    const follower = cluster.nodes.find((node) => node !== leader) as ClusterNode;
    await follower.kill();
    for (let i = 0; i < 6; i++) await cluster.until("a create", create);
  });
});

/** Uses names and ports of this machine, and no files outside the test's directory. */
function nginxConf(
  nodes: readonly ClusterNode[],
  ports: { readonly http: number; readonly grpc: number },
): string {
  let text = read("deploy/nginx.conf");
  for (const { id, ports: own } of nodes) {
    text = text.replace(`${id}:8080`, `127.0.0.1:${own.http}`);
    text = text.replace(`${id}:9092`, `127.0.0.1:${own.grpc}`);
  }
  const bodies = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
    (kind) => `${kind}_temp_path ${join(directory.path, `nginx-${kind}`)};`,
  );
  return text
    .replace("listen 80;", `listen 127.0.0.1:${ports.http};`)
    .replace("listen 9090 http2;", `listen 127.0.0.1:${ports.grpc} http2;`)
    .replace("http {", `http {\n  access_log off;\n  ${bodies.join("\n  ")}`)
    .replace("worker_processes", `pid ${join(directory.path, "nginx.pid")};\nworker_processes`);
}

async function isUp(url: string): Promise<boolean> {
  try {
    return (await fetch(url)).ok;
  } catch {
    return false;
  }
}
