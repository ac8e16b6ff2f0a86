/** Members that return at other addresses, and commands that name an address where no node runs. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { afterEach, test } from "node:test";
import { promisify } from "node:util";
import { isNightly } from "../../prerequisites.ts";
import { type Env, entry, freePort } from "../process.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";

let cluster: Cluster;

afterEach(() => cluster.stop());

const local = (port: number) => `127.0.0.1:${port}`;

/** The settings of a node that believes the nodes to listen on these ports, in their order. */
function settingsAt(node: ClusterNode, ports: readonly number[]): Env {
  return {
    RAFT_BIND_ADDR: local(ports[cluster.nodes.indexOf(node)] ?? 0),
    RAFT_PEERS: cluster.nodes.map(({ id }, i) => `${id}=${local(ports[i] ?? 0)}`).join(),
  };
}

async function restartAllAt(ports: readonly number[]): Promise<void> {
  await Promise.all(cluster.nodes.map((node) => node.kill()));
  await Promise.all(cluster.nodes.map((node) => node.launch(settingsAt(node, ports))));
  await Promise.all(cluster.nodes.map((node) => node.ready()));
}

function cli(via: Pick<ClusterNode, "url">, ...args: string[]) {
  return promisify(execFile)(process.execPath, [entry, "--url", via.url, ...args], {
    timeout: 120_000,
  });
}

async function get<T>(node: ClusterNode, path: string): Promise<T> {
  return (await (await fetch(`${node.url}${path}`)).json()) as T;
}

test("all nodes move, two swap their addresses, and one moves while the others keep their settings", async () => {
  cluster = await Cluster.start({ shards: 2 });
  const [a, b, c, d] = [await freePort(), await freePort(), await freePort(), await freePort()];
  await restartAllAt([a, b, c]);
  await restartAllAt([b, a, c]);

  const [n1, n3] = [cluster.node("n1"), cluster.node("n3")];
  await n3.kill();
  const http = "http://n3.example:8080";
  await n3.start({ ...settingsAt(n3, [b, a, d]), RAFT_PEER_HTTP_ADDRS: `n3=${http}` });
  await cluster.until("the new addresses of n3", async () => {
    type Nodes = { nodes: { address: string; http: string }[] };
    const [, , moved] = (await get<Nodes>(n1, "/cluster/nodes")).nodes;
    return (moved?.address === local(d) && moved.http === http) || null;
  });
});

if (isNightly) {
  test("a node reports a member that it cannot find, and `member update` restores the majority", async () => {
    cluster = await Cluster.start();
    const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
    await Promise.all([n2.kill(), n3.kill()]);
    const port = await freePort();
    // Its raft.peers still has the old address, which it announces.
    await n2.launch({ RAFT_BIND_ADDR: local(port) });
    const warning = new RegExp(`node n1: cannot reach n2 at ${local(n2.raftPort)} .*raft\\.peers`);
    await cluster.until("a warning in the log", async () => warning.test(n1.log) || null);
    const warned = async () => JSON.stringify(await get(n1, "/health"));
    await cluster.until("the warning", async () => warning.test(await warned()) || null);

    await assert.rejects(cli(n1, "member", "update", "n9", "--raft", local(port)), { code: 4 });
    await cli(n1, "--timeout", "60", "member", "update", "n2", "--raft", local(port));
    await Promise.all([n1.ready(), n2.ready()]);
    await cluster.until(
      "the end of the warning",
      async () => !warning.test(await warned()) || null,
    );
  });
}

if (isNightly) {
  test("commands end with the reason if an address accepts connections and never responds", async () => {
    cluster = await Cluster.start({ nodes: 1 });
    const silent = createServer((socket) => socket.resume().on("error", () => undefined));
    cluster.onStop(() => silent.close());
    await once(silent.listen(0, "127.0.0.1"), "listening");
    const address = local((silent.address() as AddressInfo).port);
    const hole = { url: `http://${address}` };
    const add = ["member", "add", "n2", "--raft", address];
    await Promise.all([
      assert.rejects(cli(cluster.node("n1"), "--timeout", "60", ...add), {
        stderr: /waiting for n2 at .*n2 did not respond at/s,
      }),
      assert.rejects(cli(hole, "--timeout", "1", ...add), { code: 69 }),
      assert.rejects(cli(hole, "--timeout", "1", "backup", "-"), { code: 69 }),
    ]);
  });
}
