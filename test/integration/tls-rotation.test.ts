/** Clients whose certificate, key and CA are replaced while they run. */
import assert from "node:assert/strict";
import { copyFileSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import {
  createClient,
  createLeaderElector,
  type TlsSource,
} from "../../src/clients/typescript/index.ts";
import { TlsLoader } from "../../src/clients/typescript/tls.ts";
import { httpClient } from "../http-client.ts";
import { runCli, startCli } from "./cli/run.ts";
import { freePorts, launchServer, makeDirectory, type Ports, runQuorumq } from "./process.ts";

const directory = makeDirectory();
const names = ["ca.pem", "app.pem", "app-key.pem"];
const pathOf = (...parts: string[]) => join(directory.path, ...parts);
const deadlineMs = 60_000;

before(async () => {
  for (const ca of ["old", "new"]) {
    const made = await runQuorumq(["certs", "--out", pathOf(ca), "n1", "app"]);
    assert.equal(made.code, 0, made.stderr);
  }
});
after(() => directory.remove());

/** Copies the client's files of one CA into a folder, and returns their paths there. */
function install(ca: string, folder: string) {
  mkdirSync(pathOf(folder), { recursive: true });
  for (const name of names) copyFileSync(pathOf(ca, name), pathOf(folder, name));
  const [caFile = "", certFile = "", keyFile = ""] = names.map((name) => pathOf(folder, name));
  return { caFile, certFile, keyFile };
}

function flagsOf({ caFile, certFile, keyFile }: ReturnType<typeof install>): string[] {
  return ["--tls-ca", caFile, "--tls-cert", certFile, "--tls-key", keyFile];
}

/** Starts a node that accepts only the clients of one CA, and returns a function that stops it. */
async function serve(ca: string, ports: Ports): Promise<() => Promise<unknown>> {
  const env = {
    QUORUMQ_TLS_CERT: pathOf(ca, "n1.pem"),
    QUORUMQ_TLS_KEY: pathOf(ca, "n1-key.pem"),
    QUORUMQ_TLS_CA: pathOf(ca, "ca.pem"),
    QUORUMQ_TLS_CLIENTS: "required",
  };
  const server = await launchServer(pathOf(`data-${ports.http}`), env, ports);
  return () => {
    server.signal("SIGKILL");
    return server.ended;
  };
}

async function until(what: string, holds: () => boolean): Promise<void> {
  const end = performance.now() + deadlineMs;
  while (!holds()) {
    if (performance.now() > end) throw new Error(`waited in vain: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

test("every kind of client follows a change of certificate, key and CA", async (t) => {
  const ports = await freePorts();
  const [url, grpc] = [`https://127.0.0.1:${ports.http}`, `127.0.0.1:${ports.grpc}`];
  const files = install("old", "live");
  const read: TlsSource = async () => ({
    ca: readFileSync(files.caFile),
    cert: readFileSync(files.certFile),
    key: readFileSync(files.keyFile),
  });
  let stopServer = await serve("old", ports);
  const timeout = { timeoutMs: deadlineMs };
  const http = httpClient(url, { tls: files, ...timeout });
  const producer = createClient({ grpc, tls: read, ...timeout });
  const worker = createClient({ clusters: [{ name: "east", url, grpc }], tls: files }).createWorker(
    { queues: ["sdk"], handler: () => "done", onError: () => undefined },
  );
  await http.cluster.getNodes();
  const cli = startCli(["--url", url, ...flagsOf(files), "work", "cli", "--exec", "echo done"]);
  const elector = createLeaderElector({ endpoints: url, tls: read, lock: "l", ttlSeconds: 5 });
  t.after(async () => {
    cli.child.kill("SIGKILL");
    await Promise.all([worker.stop(), producer.close(), elector.stop()]);
    await stopServer();
  });
  elector.start().catch(() => undefined);
  await worker.start();
  const assertWorking = async () => {
    for (const queue of ["sdk", "cli"]) {
      const { id } = await producer.tasks.enqueue(queue, 1);
      const { result } = await http.tasks.getResult(id, { waitSeconds: 30 });
      assert.equal(result?.result, "done", cli.output.stderr);
    }
    await until("the elector leads", () => elector.isLeader());
  };
  await assertWorking();

  await stopServer();
  copyFileSync(pathOf("new", "app.pem"), files.certFile);
  await cli.until("app-key.pem is not the key of");
  await until("the term ends", () => !elector.isLeader());
  install("new", "live");
  stopServer = await serve("new", ports);
  await assertWorking();
});

test("the previous settings stay in use while a rotation is incomplete", async () => {
  const files = install("old", "partial");
  const loader = TlsLoader.of(files);
  const old = await loader?.load();
  const pem = (name: string) => readFileSync(pathOf("new", name), "utf8");
  const half = (name: string) => pem(name).slice(0, 150);
  for (const [path, text, reason] of [
    [files.caFile, "", /ca\.pem is not a complete PEM certificate/u],
    [files.caFile, pem("ca.pem") + half("ca.pem"), /ca\.pem is not a complete/u],
    [files.certFile, half("app.pem"), /app\.pem is not a complete/u],
    [files.keyFile, half("app-key.pem"), /app-key\.pem is not a complete PEM key/u],
    [files.keyFile, pem("app-key.pem"), /app-key\.pem is not the key of/u],
    [files.keyFile, null, /ENOENT/u],
  ] as const) {
    if (text === null) rmSync(path);
    else writeFileSync(path, text);
    assert.equal(await loader?.load(), old);
    assert.match(loader?.explain("failed", Date.now()) ?? "", reason);
    install("old", "partial");
  }
  assert.equal(await loader?.load(), old);
  assert.equal(loader?.explain("failed", Date.now()), "failed");
  assert.match(loader?.explain("failed", Date.UTC(2200, 0)) ?? "", /certificate expired on/u);
});

test("a client that cannot connect says why", async (t) => {
  const ports = await freePorts();
  t.after(await serve("old", ports));
  const files = install("old", "why");
  const url = `https://127.0.0.1:${ports.http}`;
  await httpClient(url, { tls: files, timeoutMs: deadlineMs }).cluster.getNodes();
  const foreign = { ...install("new", "foreign"), caFile: files.caFile };
  const mismatched = { ...files, keyFile: foreign.keyFile };
  const cases = [
    [foreign, /may reject the client certificate/u],
    [{ caFile: files.caFile }, /may require a client certificate/u],
    [{ ...files, caFile: pathOf("new", "ca.pem") }, /certificate/u],
    [mismatched, /is not the key of/u],
    [() => Promise.reject(new Error("the vault is sealed")), /the vault is sealed/u],
  ] as const;
  const reports = cases.map(([tls, reason]) => {
    let said = "";
    const endpoints = `127.0.0.1:${ports.grpc}`;
    const worker = createClient({ grpc: endpoints, tls }).createWorker({
      queues: ["a"],
      handler: () => undefined,
    });
    worker.on("waiting", ({ error }) => {
      said += error.message;
    });
    worker.start().catch(() => undefined);
    t.after(() => worker.stop());
    return until(String(reason), () => reason.test(said));
  });
  await Promise.all(reports);
  const anonymous = httpClient(url, { tls: { caFile: files.caFile } });
  await assert.rejects(anonymous.cluster.getHealth(), /may require a client certificate/u);
  const { code, stderr } = await runCli(["--url", url, ...flagsOf(mismatched), "status"]);
  assert.equal(code, 78);
  assert.match(stderr, /is not the key of/u);
});
