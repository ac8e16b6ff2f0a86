/** Data directories that this release does not read: every command must refuse them. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";
import { newestFeatureLevel } from "../../../src/common/base/feature-level.ts";
import { stateKey } from "../../../src/engine/shard/checkpoint.ts";
import { createLevelKv } from "../../../src/engine/storage/level/level-kv.ts";
import { createNodeFiles } from "../../../src/engine/storage/node-files.ts";
import { writeSealedFile } from "../../../src/engine/storage/sealed-file.ts";
import { makeDirectory, runQuorumq, startServer } from "../process.ts";

const directory = makeDirectory();
after(() => directory.remove());

/** Returns the modification time and the content of everything below a directory. */
function contentOf(root: string) {
  const names = readdirSync(root, { recursive: true, encoding: "utf8" });
  return ["", ...names.sort()].map((name) => {
    const stat = statSync(join(root, name));
    return [name, stat.mtimeMs, stat.isFile() && readFileSync(join(root, name), "hex")];
  });
}

test("a directory of another format is refused with advice, and not changed", async () => {
  const [path, target] = [join(directory.path, "format-1"), join(directory.path, "target")];
  const archive = fileURLToPath(new URL("../../fixtures/stores/format-1.tgz", import.meta.url));
  mkdirSync(path);
  execFileSync("tar", ["-C", path, "-xzf", archive]);
  const before = contentOf(path);
  const rejoining = {
    RAFT_ENABLED: "true",
    RAFT_SELF_ID: "n1",
    RAFT_BIND_ADDR: "127.0.0.1:1",
    RAFT_PEERS: "n1=127.0.0.1:1,n2=127.0.0.1:2",
    QUORUMQ_REJOIN: "true",
  };
  const runs = [
    [["serve"], {}],
    [["serve"], rejoining],
    [["recover", "--accept-loss", "--yes"], {}],
    [["doctor"], {}],
    [["restore", path], { QUORUMQ_STORAGE_PATH: target }],
  ] as const;
  for (const [args, more] of runs) {
    const env = { QUORUMQ_STORAGE_PATH: path, QUORUMQ_DEV: "true", ...more };
    const { code, stdout, stderr } = await runQuorumq(args, env);
    assert.equal(code, 78, `${args[0]}: ${stdout}${stderr}`);
    assert.match(stdout + stderr, /format version 1, supported: 2: .* an empty data directory/);
    assert.deepEqual(contentOf(path), before, args[0]);
  }
  assert.equal(existsSync(join(target, "shard-0")), false);
});

test("a directory whose feature level the next release has raised is refused, and not changed", async () => {
  const path = join(directory.path, "raised");
  const nextRelease = new URL("../cluster/next-release.mjs", import.meta.url);
  const server = await startServer(path, { NODE_OPTIONS: `--import=${nextRelease}` });
  server.signal("SIGTERM");
  assert.equal((await server.ended).code, 0);
  const before = contentOf(path);
  const env = { QUORUMQ_STORAGE_PATH: path, QUORUMQ_DEV: "true" };
  for (const args of [["serve"], ["recover", "--accept-loss", "--yes"], ["doctor"]]) {
    const { code, stdout, stderr } = await runQuorumq(args, env);
    assert.equal(code, 78, `${args[0]}: ${stdout}${stderr}`);
    assert.match(stdout + stderr, /feature level 2: a later release wrote it/);
    assert.deepEqual(contentOf(path), before, args[0]);
  }
});

test("a store of a later feature level is refused without its level file, naming the release that can read it", async () => {
  const path = join(directory.path, "later");
  const server = await startServer(path);
  server.signal("SIGTERM");
  assert.equal((await server.ended).code, 0);
  const kv = await createLevelKv(`${path}/shard-0/db-1`, { createIfMissing: false });
  const row = (await kv.get(stateKey)) as Buffer;
  assert.equal(row[0], newestFeatureLevel);
  row[0] = 99;
  const batch = kv.batch();
  batch.put(stateKey, row);
  await batch.write();
  await kv.close();
  writeSealedFile(createNodeFiles(), path, "release", 1, { release: "9.8.7" });
  const env = { QUORUMQ_STORAGE_PATH: path, QUORUMQ_DEV: "true" };
  for (const args of [["serve"], ["recover", "--accept-loss", "--yes"]]) {
    const { code, stdout, stderr } = await runQuorumq(args, env);
    assert.equal(code, 78, stderr);
    const text = `${stdout}${stderr}`;
    assert.match(text, /level 99: a later release wrote it: start this node with that release or/);
    assert.match(text, /QuorumQ 9\.8\.7 served from/);
  }
});
