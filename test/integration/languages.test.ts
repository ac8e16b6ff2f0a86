/**
 * The programs in proto/examples, with code that the tools of each language generate. Each program
 * creates a task, claims it and completes it, through each node of a cluster.
 *
 * The Python test installs from PyPI. The Go test, which compiles for a minute, runs nightly.
 */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, mkdirSync, readFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { isNightly, program, requires } from "../prerequisites.ts";
import { Cluster } from "./cluster/cluster.ts";
import { makeDirectory } from "./process.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const readme = readFileSync(join(root, "proto/README.md"), "utf8");
const directory = makeDirectory();
const environment = join(directory.path, "python");
const python = join(environment, "bin/python");
const files = ["producerpb.proto", "workerpb.proto"];
let cluster: Cluster;
const needsPython = requires(program("python3"));

function run(command: string, args: readonly string[], cwd = directory.path) {
  const bin = join(directory.path, "go/bin");
  const env = {
    ...process.env,
    PYTHONPATH: cwd,
    GOBIN: bin,
    PATH: [process.env["PATH"], bin].join(delimiter),
  };
  const { status, stdout, stderr } = spawnSync(command, args, { cwd, env, encoding: "utf8" });
  return { isDone: status === 0, output: `${stdout}${stderr}` };
}

function runsWell(command: string, args: readonly string[], cwd: string): string {
  const { isDone, output } = run(command, args, cwd);
  assert.ok(isDone, `${command} ${args.join(" ")}\n${output}`);
  return output;
}

/** Runs the command in proto/README.md, from the repository's root. */
function generate(options: string, cwd: string): void {
  assert.ok(readme.includes(`protoc -I proto ${options} ${files.join(" ")}`), options);
  const args = ["-m", "grpc_tools.protoc", "-I", join(root, "proto"), ...options.split(" ")];
  runsWell(python, [...args, ...files], cwd);
}

function assertCycles(command: string, args: readonly string[], cwd: string): void {
  for (const { ports } of cluster.nodes) {
    const output = runsWell(command, [...args, `127.0.0.1:${ports.grpc}`], cwd);
    const [, created, completed] = /^created (\S+)\ncompleted (\S+)\n$/.exec(output) ?? [];
    assert.ok(created !== undefined && created === completed, output);
  }
}

before(async () => {
  cluster = await Cluster.start();
  if (needsPython.skip) return;
  runsWell("python3", ["-m", "venv", environment], directory.path);
  runsWell(python, ["-m", "pip", "install", "--quiet", "grpcio-tools"], directory.path);
});

after(async () => {
  await cluster.stop();
  directory.remove();
});

test("Python", needsPython, () => {
  const cwd = join(directory.path, "cycle-python");
  mkdirSync(cwd);
  generate("--python_out=. --grpc_python_out=.", cwd);
  const program = join(root, "proto/examples/cycle.py");
  assertCycles(python, [program], cwd);
});

if (isNightly) test("Go", requires(program("python3"), program("go", "version")), runGoExample);

function runGoExample(): void {
  const cwd = join(directory.path, "cycle-go");
  cpSync(join(root, "proto/examples/go"), cwd, { recursive: true });
  for (const plugin of [
    "google.golang.org/protobuf/cmd/protoc-gen-go",
    "google.golang.org/grpc/cmd/protoc-gen-go-grpc",
  ]) {
    runsWell("go", ["install", `${plugin}@latest`], cwd);
  }
  generate("--go_out=. --go-grpc_out=.", cwd);
  runsWell("go", ["mod", "init", "example"], cwd);
  runsWell("go", ["mod", "tidy"], cwd);
  assertCycles("go", ["run", "."], cwd);
}
