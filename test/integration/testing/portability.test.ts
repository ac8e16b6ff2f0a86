/** The parts for development must not need what only Linux has. */
import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { cpSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { mountPermission, requires } from "../../prerequisites.ts";
import { installPackages } from "../installed-packages.ts";
import { makeDirectory } from "../process.ts";

const hide = "mount -t tmpfs none /sys && mount -t tmpfs none /proc";
const canHide = spawnSync("unshare", ["--mount", "sh", "-c", hide]).status === 0;

test(
  "the SDK, the test kit and quorumq dev work without /proc, /sys and other programs",
  requires(mountPermission(canHide)),
  async (t) => {
    const project = makeDirectory();
    t.after(project.remove);
    installPackages(project.path);
    const program = join(project.path, "portability-child.mjs");
    cpSync(new URL("portability-child.mjs", import.meta.url), program);
    // Without any PATH, programs would be found in the default folders.
    const empty = join(project.path, "empty");
    mkdirSync(empty);
    const command = ["env", "-i", `PATH=${empty}`, process.execPath, program];
    // The dynamic linker needs this link to find the libraries of a Node.js that is not linked statically.
    const link = `mkdir /proc/self && ln -s '${process.execPath}' /proc/self/exe`;
    const args = ["--mount", "sh", "-c", `${hide} && ${link} && exec "$@"`, "sh", ...command];
    const { stdout } = await promisify(execFile)("unshare", args, { timeout: 300_000 });
    assert.equal(stdout, "the test kit works\nthe SDK works\nquorumq dev works\n");
  },
);
