/**
 * Packs the built repository as two npm packages:
 *
 *   quorumq          the SDK and the BullMQ backend, without a native addon
 *   quorumq-server   the server, the CLI and the test kit
 *
 *   node deploy/build/packages.mjs [folder]              writes both tarballs, by default to dist/packages
 *   node deploy/build/packages.mjs --unpacked <folder>   writes a folder for each package instead
 *
 * The repository's package.json lists the files and dependencies of both. Each package gets its
 * part of dist/, and both get the documentation.
 */
import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { dependencies, manifest, root, stampFile } from "./layout.mjs";

const { version, license, type, engines } = manifest;
const { main, types, typesVersions, exports, sideEffects } = manifest;
const isClientBuild = (path) => path.startsWith("dist/client/");
const isBuild = (path) => path.startsWith("dist/");
const testKitTypes = "./dist/testing/types/index.d.ts";

const packages = [
  {
    name: "quorumq",
    description: "The SDK and the BullMQ backend for QuorumQ, a durable task queue",
    peer: "bullmq",
    includes: (path) => isClientBuild(path) || !isBuild(path),
    fields: { main, types, typesVersions, exports, sideEffects },
  },
  {
    name: "quorumq-server",
    description: manifest.description,
    // The test kit uses the application's copy of the SDK.
    peer: "quorumq",
    includes: (path) => !isClientBuild(path),
    fields: {
      bin: { quorumq: "dist/main.cjs" },
      typesVersions: { "*": { testing: [testKitTypes] } },
      exports: {
        "./testing": {
          types: testKitTypes,
          module: "./dist/testing/index.js",
          default: "./dist/testing/index.cjs",
        },
        "./package.json": "./package.json",
      },
    },
  },
];

function npmPack(args) {
  const options = { cwd: root, encoding: "utf8", stdio: ["ignore", "pipe", "inherit"] };
  return execFileSync("npm", ["pack", "--ignore-scripts", "--loglevel=warn", ...args], options);
}

/** Writes each package to a folder of its name, and returns these folders. */
function writeFolders(parent) {
  const [{ files }] = Object.values(JSON.parse(npmPack(["--dry-run", "--json"])));
  // The repository's executable only locates the build in a clone.
  const leftOut = [manifest.bin.quorumq, stampFile];
  const paths = files.map(({ path }) => path).filter((path) => !leftOut.includes(path));
  return packages.map(({ name, description, peer, includes, fields }) => {
    const folder = join(parent, name);
    for (const path of paths.filter(includes)) cpSync(join(root, path), join(folder, path));
    const own = {
      ...{ name, version, description, license, type, engines },
      ...fields,
      dependencies: dependencies[name],
      // Any version is accepted, because npm refuses to install beside a peer outside the range,
      // even if the peer is optional and the application does not use the part that needs it.
      peerDependencies: { [peer]: "*" },
      peerDependenciesMeta: { [peer]: { optional: true } },
    };
    writeFileSync(join(folder, "package.json"), `${JSON.stringify(own, null, 2)}\n`);
    return folder;
  });
}

function writeTarballs(destination) {
  const scratch = mkdtempSync(join(tmpdir(), "quorumq-packages-"));
  try {
    const folders = writeFolders(scratch);
    mkdirSync(destination, { recursive: true });
    const names = npmPack(["--pack-destination", destination, ...folders]);
    for (const name of names.trim().split("\n")) console.log(join(destination, name));
  } finally {
    rmSync(scratch, { recursive: true });
  }
}

const options = { unpacked: { type: "string" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (values.unpacked !== undefined) writeFolders(resolve(values.unpacked));
else writeTarballs(resolve(positionals[0] ?? join(root, "dist/packages")));
