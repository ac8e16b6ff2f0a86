/** `quorumq recover`: repairs a data directory from which no node can start. */

import { resolve } from "node:path";
import { createClock, createRandom } from "../../../common/platform/system.ts";
import type { ModuleRegistry } from "../../../engine/queue/registry.ts";
import { createStorageEngine } from "../../../engine/storage/default-engine.ts";
import { createNodeFiles } from "../../../engine/storage/node-files.ts";
import { parseConfig } from "../../config/config.ts";
import { exitCodes, reportError } from "../../config/exit-code.ts";
import { createSystemFiles } from "../../config/system-files.ts";
import { withRelease } from "../release-file.ts";
import { recoverDirectory } from "./recover.ts";

const usage = `quorumq recover --accept-loss | --force-new-cluster [--yes] [--config <file>] [--<key> <value> ...]

The node must be stopped. Takes the same file, environment and flags as serve.

  --accept-loss         repair the damaged store of a standalone node: keep the intact data,
                        move the rest aside and truncate the log at the first gap
  --force-new-cluster   after a permanent loss of quorum, make this node a new single-node
                        cluster that others can join; add --accept-loss if its store is damaged
  --yes                 apply the changes; without it, the command prints the plan and the data loss,
                        changes nothing and exits with ${exitCodes.planned}
`;

const switches = ["--accept-loss", "--force-new-cluster", "--yes"];

export async function runRecover(argv: readonly string[], registry: ModuleRegistry): Promise<void> {
  if (argv.includes("--help") || argv.includes("-h")) {
    process.stdout.write(usage);
    return;
  }
  const has = (name: string) => argv.includes(name);
  const [acceptLoss, forceNewCluster] = [has("--accept-loss"), has("--force-new-cluster")];
  if (!acceptLoss && !forceNewCluster) {
    process.stderr.write(usage);
    process.exitCode = exitCodes.usage;
    return;
  }
  const rest = argv.filter((argument) => !switches.includes(argument));
  const files = createNodeFiles();
  let root = "";
  const print = (line: string) => void process.stdout.write(`${line}\n`);
  try {
    const parsed = parseConfig({ argv: rest, env: process.env, files: createSystemFiles() });
    const { storage } = parsed.config;
    const config = { ...parsed.config, storage: { ...storage, path: resolve(storage.path) } };
    root = config.storage.path;
    const deps = {
      files,
      engine: createStorageEngine(files),
      registry,
      random: createRandom(),
      clock: createClock(),
      print,
    };
    const choice = { acceptLoss, forceNewCluster, yes: has("--yes") };
    const outcome = await recoverDirectory(deps, config, choice);
    process.exitCode = outcome === "planned" ? exitCodes.planned : exitCodes.ok;
  } catch (error) {
    const named = withRelease(files, root, error);
    process.exitCode = reportError(named, false);
  }
}
