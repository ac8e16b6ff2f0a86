/** Commands in a hostile environment: each reports what is wrong and what to do, without a stack. */
import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { optional, requires } from "../../prerequisites.ts";
import { entry, freePorts, makeDirectory, portsEnv, type Server, startServer } from "../process.ts";
import { reaching, runCli } from "./run.ts";

const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(join(directory.path, "data"));
  const made = await runCli(["backup", join(directory.path, "backup")], { env: reaching(server) });
  assert.equal(made.code, 0, made.stderr);
  writeFileSync(join(directory.path, "file"), "");
  symlinkSync("loop", join(directory.path, "loop"));
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

/** Runs a shell script in which `q` is the program. */
async function shell(script: string): Promise<{ code: unknown; stderr: string }> {
  const env = { PATH: process.env["PATH"], ...portsEnv(await freePorts()), ...reaching(server) };
  const args = ["-c", `q() { "$0" "${entry}" "$@"; }; ${script}`, process.execPath];
  return new Promise((resolve) => {
    execFile("/bin/sh", args, { cwd: directory.path, env }, (error, _stdout, stderr) =>
      resolve({ code: error?.code ?? 0, stderr }),
    );
  });
}

const inDeleted = "mkdir gone; cd gone; rmdir ../gone;";

for (const [what, script, code, advice] of [
  ["an unusable temporary folder", "TMPDIR=$PWD/file q backup verify backup", 78, /TMPDIR/u],
  ["a deleted working directory", `${inDeleted} q doctor`, 78, /change to another/u],
  ["a path below a file", "q certs --out file/certs n1", 66, /correct the path/u],
  [
    "a folder of time-zone rules",
    "q serve --schedules.zonesFile .",
    78,
    /zonesFile: .*regular file/u,
  ],
  [
    "missing time-zone rules",
    "q doctor --schedules.zonesFile no >&2",
    78,
    /zonesFile: no: no such/u,
  ],
  [
    "a missing certificate",
    "q doctor --tls.cert no --tls.key no >&2",
    78,
    /tls\.cert: no: no such/u,
  ],
  ["a loop of links", "q backup loop", 66, /remove the loop/u],
  ["a file that cannot grow", "ulimit -f 0; q backup small", 74, /ulimit -f/u],
  ["a client's output on a full disk", "q --help >/dev/full", 74, /free some space/u],
  ["a server command's output on a full disk", "q config >/dev/full", 74, /free some space/u],
  ["an unusable home", "HOME=$PWD/file q profile set a --url http://a", 78, /QUORUMQ_PROFILES/u],
  [
    "an address of another machine",
    "q serve --dev --storage.path other --insecure --tls.mode off --metrics.addr 192.0.2.1:9091",
    78,
    /choose an address of this machine/u,
  ],
] as const) {
  test(`${what} is reported with a next step`, async () => {
    const ended = await shell(script);
    assert.match(ended.stderr, advice);
    assert.doesNotMatch(ended.stderr, /^\s+at |\\u000a/mu);
    assert.equal(ended.code, code, ended.stderr);
  });
}

const mountProbe = ["-rm", "mount", "-t", "tmpfs", "none", directory.path];
const mounts = optional("mount namespaces", spawnSync("unshare", mountProbe).status === 0);

test("a read-only file system is not reported as a missing folder", requires(mounts), async () => {
  const mount = "mkdir -p ro && mount -t tmpfs -o ro none ro";
  for (const command of ["certs --out ro/a/b n1", "profile set a --url http://a"]) {
    const script = `${mount} && HOME=$PWD/ro "$0" "$1" ${command}`;
    const { stderr } = await shell(`unshare -rm sh -c '${script}' "$0" "${entry}"`);
    assert.match(stderr, /EROFS.*writable file system/u);
  }
});
