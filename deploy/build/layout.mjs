/** What the build reads from the repository. No name in dist/ depends on these paths. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

export const root = fileURLToPath(new URL("../..", import.meta.url));

export const manifest = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));

/** Identifies the inputs and outputs of the last build (main.mjs). It belongs to no package. */
export const stampFile = "dist/build.sha256";

export const entries = {
  main: "src/main.cts",
  sdk: "src/clients/typescript/index.ts",
  webSdk: "src/clients/typescript/web/index.ts",
  bullmq: "src/clients/bullmq/index.ts",
  examples: "src/examples/scripts",
  testKit: "src/testing/index.ts",
  testNode: "src/testing/node/test-node.ts",
};

/** The SDK's declarations import this package, which has no code. */
const sdkTypes = "@standard-schema/spec";
const { [sdkTypes]: sdkTypesVersion, ...serverDependencies } = manifest.dependencies;

/** The libraries that npm installs with each package. The build bundles all others. */
export const dependencies = {
  quorumq: { [sdkTypes]: sdkTypesVersion },
  // npm ignores the overrides of a dependency, but shares a version that the package itself requires.
  "quorumq-server": { ...serverDependencies, ...manifest.overrides },
};
