/**
 * Writes the files of a release from the built repository, and publishes nothing.
 * .github/CONTRIBUTING.md lists them.
 *
 *   node deploy/build/release.mjs [--image <repository>] [folder]   by default to dist/packages
 *   node deploy/build/release.mjs --check-tools                     only checks for the tools
 */
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { parseDocument } from "yaml";
import { manifest, root } from "./layout.mjs";
import { createReleaseSbom } from "./third-party.mjs";

const { version } = manifest;

/** What each tool is needed for, and a command that succeeds if it works. */
const tools = [
  ["Python with pip, for the wheel", "python3", "-m", "pip", "--version"],
  ["Helm, for the chart", "helm", "version"],
  ["a running Docker engine, for the image", "docker", "info"],
];

class ReleaseError extends Error {}

function checkTools() {
  const missing = tools
    .filter(([, name, ...args]) => spawnSync(name, args, { stdio: "ignore" }).status !== 0)
    .map(([what, ...command]) => `\n  ${what} ("${command.join(" ")}" fails)`);
  if (missing.length > 0) throw new ReleaseError(`install what is missing:${missing.join("")}`);
}

/** Runs a command, whose output goes to standard error. */
function run(name, ...args) {
  const { status } = spawnSync(name, args, { cwd: root, stdio: ["ignore", 2, 2] });
  if (status !== 0) throw new ReleaseError(`"${name} ${args.join(" ")}" has failed`);
}

function writeChart(folder, repository) {
  const scratch = mkdtempSync(join(tmpdir(), "quorumq-chart-"));
  try {
    const chart = join(scratch, "quorumq");
    cpSync(join(root, "deploy/helm/quorumq"), chart, { recursive: true });
    const values = parseDocument(readFileSync(join(chart, "values.yaml"), "utf8"));
    values.setIn(["image", "repository"], repository);
    values.setIn(["image", "tag"], version);
    writeFileSync(join(chart, "values.yaml"), values.toString());
    // Helm gives the archive the same name as npm gives the SDK.
    run("helm", "package", chart, "--destination", scratch);
    cpSync(join(scratch, `quorumq-${version}.tgz`), join(folder, `quorumq-chart-${version}.tgz`));
  } finally {
    rmSync(scratch, { recursive: true });
  }
}

function writeImage(folder, repository) {
  const image = `${repository}:${version}`;
  const label = `org.opencontainers.image.version=${version}`;
  // With the host's network, npm in the image reaches the same registries as outside.
  const options = ["--network", "host", "--label", label, "--tag", image];
  run("docker", "build", ...options, "--file", "deploy/Dockerfile", ".");
  run("docker", "save", "--output", join(folder, `quorumq-image-${version}.tar`), image);
}

function writeRelease(folder, repository) {
  mkdirSync(folder, { recursive: true });
  if (readdirSync(folder).length > 0) throw new ReleaseError(`${folder} must be empty`);
  run(process.execPath, "deploy/build/packages.mjs", folder);
  const wheel = ["--quiet", "--no-deps", "--wheel-dir", folder, "./src/clients/python"];
  run("python3", "-m", "pip", "wheel", ...wheel);
  writeChart(folder, repository);
  writeImage(folder, repository);
  const sbom = JSON.stringify(createReleaseSbom(), null, 2);
  writeFileSync(join(folder, `quorumq-${version}.cdx.json`), `${sbom}\n`);
  // Written last, so a folder without it is incomplete.
  const sumOf = (name) => createHash("sha256").update(readFileSync(join(folder, name)));
  const names = readdirSync(folder).sort();
  const sums = names.map((name) => `${sumOf(name).digest("hex")}  ${name}\n`);
  writeFileSync(join(folder, "SHA256SUMS"), sums.join(""));
  for (const name of [...names, "SHA256SUMS"]) console.log(join(folder, name));
}

const { values, positionals } = parseArgs({
  options: { image: { type: "string", default: "quorumq" }, "check-tools": { type: "boolean" } },
  allowPositionals: true,
});
try {
  checkTools();
  if (!values["check-tools"])
    writeRelease(resolve(positionals[0] ?? join(root, "dist/packages")), values.image);
} catch (error) {
  if (!(error instanceof ReleaseError)) throw error;
  console.error(`release: ${error.message}`);
  process.exitCode = 1;
}
