/**
 * Follows src/docs/operations/membership.md as it is written: one node grows to three, and one of these moves to another
 * machine. The document's addresses stand for some of the loopback network.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { entry, launchServer, makeDirectory, type Server, untilReady } from "./process.ts";

const net = `127.${20 + Math.floor(Math.random() * 200)}.${Math.floor(Math.random() * 250)}.`;
const document = readFileSync(
  fileURLToPath(new URL("../../src/docs/operations/membership.md", import.meta.url)),
  "utf8",
).replaceAll("10.0.0.", net);
const directory = makeDirectory();
const servers = new Map<string, Server>();

after(async () => {
  for (const server of servers.values()) server.signal("SIGTERM");
  await Promise.all([...servers.values()].map(({ ended }) => ended));
  directory.remove();
});

/** Returns the only code block that contains the string, without its indentation. */
function block(holds: string): string {
  const blocks = [...document.matchAll(/^( *)```(?:sh|yaml)\n([\s\S]*?)^ *```$/gmu)]
    .map(([, indent = "", text = ""]) => text.replaceAll(new RegExp(`^${indent}`, "gmu"), ""))
    .filter((text) => text.includes(holds));
  assert.equal(blocks.length, 1, `one block with "${holds}"`);
  return blocks[0] ?? "";
}

const hostOf = (name: string) => net + name.slice(-1);
const urlOf = (name: string) => `http://${hostOf(name)}:8080`;

/** Starts a node in its directory. @param settings - "" = without Raft */
async function start(name: string, settings: string): Promise<void> {
  const config = join(directory.path, `${name}.yaml`);
  writeFileSync(config, settings || "{}");
  const host = hostOf(name);
  const server = await launchServer(join(directory.path, name), {
    QUORUMQ_CONFIG: config,
    HOST: host,
    PORT: "8080",
    PRODUCER_STREAM_ADDR: `${host}:9092`,
    METRICS_ADDR: `${host}:9091`,
  });
  servers.set(name, server);
}

const ready = (name: string) => untilReady({ ...(servers.get(name) as Server), url: urlOf(name) });

async function stop(name: string): Promise<void> {
  const server = servers.get(name);
  server?.signal("SIGTERM");
  assert.equal((await server?.ended)?.code, 0);
  servers.delete(name);
}

/** Runs lines of the guide in a shell. */
async function run(script: string, at: string): Promise<string> {
  const text = script.replaceAll(/^quorumq/gmu, `"${process.execPath}" "${entry}"`);
  const env = { PATH: process.env["PATH"] ?? "", QUORUMQ_URL: urlOf(at) };
  return (await promisify(execFile)("bash", ["-euc", text], { env })).stdout;
}

async function votersAre(at: string, names: string): Promise<void> {
  const until = performance.now() + 20_000;
  while (!(await run("quorumq member list", at)).includes(`${names}\n`)) {
    assert.ok(performance.now() < until, `the voters become ${names}`);
  }
}

test("one node grows to three, and a node moves, with all tasks", async () => {
  await start("node1", "");
  await ready("node1");
  const created = await run(
    `curl -sf ${urlOf("node1")}/v1/tasks \
    -H 'content-type: application/json' -d '{"queue": "mail", "payload": 1}'`,
    "node1",
  );
  const { id } = JSON.parse(created) as { readonly id: string };
  await stop("node1");

  await start("node1", block(`peers: node1=${net}1:7000\n`));
  await ready("node1");
  const second = block("selfId: node2");
  const settingsOf = (name: string) =>
    second.replaceAll("node2", name).replaceAll(`${net}2`, hostOf(name));
  await start("node2", second);
  await start("node3", settingsOf("node3"));
  await run(block("member add node2"), "node1");
  await votersAre("node1", "node1 node2 node3");

  const members = [1, 2, 3].map((n) => `node${n}=${net}${n}:7000`).join();
  const known = `node1=${net}1:7000,`;
  await start("node4", settingsOf("node4").replace(known, `${members},`));
  await run(block("member add node4"), "node2");
  await votersAre("node2", "node2 node3 node4");
  await stop("node1");
  await Promise.all(["node2", "node3", "node4"].map(ready));
  assert.match(await run(`quorumq task get ${id}`, "node4"), /ready/u);
});
